"""`plugins list` and `plugins info`: the readable report about the plugins of an agent."""

import json
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from registry.cli.commands.plugins import _describe, cli_commands, listing
from registry.cli.commands.services import _from_files
from registry.hooks import DefinitionSource, hookimpl
from registry.plugins import collection
from registry.plugins.discovery import FoundPlugin
from registry.testing.command_line import RunCommand, Stub


def plugin(name: str, *hooks: str, **more: Any) -> dict[str, Any]:
    return {
        "Name": name,
        "Version": "",
        "Source": "entry point",
        "Configured": True,
        "Settings": None,
        "Hooks": [f"registry_{hook}" for hook in hooks],
        "Errors": [],
        "ErrorCount": 0,
        "Calls": 3,
        "TimeMs": 1.5,
        **more,
    }


HISTORY = (
    "settings", "start", "stop", "settings_changed", "change_sinks", "http_routes", "cli_commands",
)  # fmt: skip
PLUGINS = [
    plugin("builtin", "check_types"),
    plugin("history", *HISTORY, Version="0.1.0", ErrorCount=1234),
    plugin("broken"),
]


def test_hooks_are_wrapped_to_the_terminal() -> None:
    assert listing(PLUGINS, 80).splitlines() == [
        "Plugin   Version  Calls  Errors  Hooks",
        "builtin  -        3      0       check_types",
        "history  0.1.0    3      1234    settings, start, stop, settings_changed,",
        "                                 change_sinks, http_routes, cli_commands",
        "broken   -        3      0       -",
    ]


@pytest.mark.parametrize("width", [60, 80, 120])
def test_no_line_is_wider_than_the_terminal(width: int) -> None:
    assert max(map(len, listing(PLUGINS, width).splitlines())) <= width


def test_hooks_are_not_cut_on_a_very_narrow_terminal() -> None:
    assert "settings_changed" in listing(PLUGINS, 10)


def described(capsys: pytest.CaptureFixture[str], **more: Any) -> list[str]:
    _describe(plugin("mine", **more))
    return capsys.readouterr().out.splitlines()[4:]


def test_settings_are_described(capsys: pytest.CaptureFixture[str]) -> None:
    settings = {"url": "http://x", "secret": "hidden", "spare": None}
    assert described(capsys, Configured=True, Settings=settings) == [
        'Setting  url = "http://x"',
        'Setting  secret = "hidden"',
        "Setting  spare = null",
    ]


def test_a_plugin_that_waits_for_settings_is_described(capsys: pytest.CaptureFixture[str]) -> None:
    assert described(capsys, Configured=False, Settings=None) == [
        "Settings  none: it waits for plugins.settings.mine"
    ]


def test_permissions_are_described(capsys: pytest.CaptureFixture[str]) -> None:
    (line,) = described(capsys, Permissions=['acl = "write"'])
    assert line == 'Permission  acl = "write"'


def test_tasks_are_described(capsys: pytest.CaptureFixture[str]) -> None:
    tasks = [
        {"Name": "a", "State": "running", "Failures": 0, "LastError": ""},
        {"Name": "b", "State": "restarting", "Failures": 2, "LastError": "OSError: down"},
    ]
    assert described(capsys, Tasks=tasks) == [
        "Task     a: running",
        "Task     b: restarting, failures: 2, last: OSError: down",
    ]


def test_overdue_calls_and_errors_are_described(capsys: pytest.CaptureFixture[str]) -> None:
    overdue = [{"Hook": "run", "Seconds": 7.2, "Place": "db.py:3"}]
    times = ["2026-01-02T03:04:05Z"]
    assert described(capsys, Overdue=overdue, Errors=["down"], ErrorTimes=times) == [
        "Overdue  run: for 7 s, at db.py:3",
        "Error    down (at 2026-01-02T03:04:05Z)",
    ]
    assert described(capsys, Errors=["down"]) == ["Error    down"]  # from an older agent


def test_other_commands_report_a_broken_plugin_in_one_line(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def load() -> object:
        raise ModuleNotFoundError("No module named 'requests'")

    monkeypatch.setattr(
        "registry.plugins.loader.installed", lambda: [FoundPlugin("mine", "entry point", "", load)]
    )
    assert cli_commands() == {}
    (record,) = caplog.records
    assert "plugin=mine hook=load reason=ModuleNotFoundError" in record.getMessage()
    assert record.exc_info is None


def test_services_from_a_directory_with_a_plugin_format(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    class Lines:
        @hookimpl
        def registry_definition_sources(self) -> list[DefinitionSource]:
            def load(path: Path, text: str) -> dict[str, Any]:
                return {"services": [{"name": name} for name in text.split()]}

            return [DefinitionSource(suffix=".lines", load=load)]

    monkeypatch.setattr(
        "registry.plugins.loader.installed",
        lambda: [FoundPlugin("lines", "entry point", "", Lines)],
    )
    (tmp_path / "a.lines").write_text("web\napi\n")
    (tmp_path / "b.json").write_text('{"service": {"name": "db"}}')
    (tmp_path / "notes.txt").write_text("nothing")
    assert [body["Name"] for body in _from_files([str(tmp_path)])] == ["web", "api", "db"]


def test_built_in_plugins_are_listed_on_request(cli: RunCommand, stub: Stub) -> None:
    def names(*flags: str) -> list[str]:
        lines = cli("plugins", "list", *flags).out.splitlines()
        return [line.split()[0] for line in lines[1:]]

    dns, failing = plugin("dns", Source="builtin"), plugin("kv", Source="builtin", ErrorCount=1)
    stub.answer("GET /v1/agent/plugins", [dns, failing, plugin("mine")])
    assert (names(), names("-all")) == (["kv", "mine"], ["dns", "kv", "mine"])
    stub.answer("GET /v1/agent/plugins", [dns])
    assert names() == []  # scripts take each line after the first for a plugin
    assert "Add -all" in cli("plugins", "list").err


def test_a_plugin_that_failed_to_load_is_named(cli: RunCommand, stub: Stub, tmp_path: Path) -> None:
    (tmp_path / "broken.py").write_text("import no_such_library")
    with closing(collection.Plugins.load([tmp_path], builtins={})) as plugins:
        loaded = [each for each in plugins.report() if each["Name"] == "broken"]
    stub.answer("GET /v1/agent/plugins", [*loaded, plugin("flaky", "start", ErrorCount=1)])
    done = cli("plugins", "list")
    assert [line.split(None, 4)[::4] for line in done.out.splitlines()[1:]] == [
        ["broken", "(failed to load)"],
        ["flaky", "start"],
    ]
    assert "broken failed to load: ModuleNotFoundError: No module named 'no_such_" in done.err
    assert "flaky failed to load" not in done.err
    assert "State    failed to load" in cli("plugins", "info", "broken").out


def test_a_disabled_plugin_is_shown_as_disabled(cli: RunCommand, stub: Stub) -> None:
    stub.answer("GET /v1/agent/plugins", json.dumps([plugin("dns", Disabled=True)]).encode())
    assert cli("plugins", "list").out.endswith("(disabled)\n")
    assert "disabled: it is in plugins.disable" in cli("plugins", "info", "dns").out
    assert {each.path for each in stub.requests} == {"/v1/agent/plugins?disabled="}


def test_a_disabled_endpoint_is_not_a_missing_object(cli: RunCommand, stub: Stub) -> None:
    stub.headers["X-Registry-Error"] = "feature-off"
    stub.answer("GET /v1/acl/role/name/a", b"plugins.disable turns off acl", status=404)
    assert cli("acl", "role", "read", "-name=a").err.endswith("plugins.disable turns off acl\n")

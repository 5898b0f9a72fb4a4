"""Errors in a plugin are found before an agent needs it."""

from collections.abc import Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from starlette.routing import Route

from registry import builtins, hooks
from registry.errors import ConfigError, StorageError
from registry.hooks import hookimpl
from registry.plugins import Plugins
from registry.plugins.dry_run import try_out
from registry.plugins.settings import PluginSelection
from registry.storage.memory import MemoryStore


def _nothing(*arguments: Any) -> None:
    """A function of the plugin that does nothing."""


async def _later(*arguments: Any) -> None:
    """An async function of the plugin that does nothing."""


def _full_disk(directory: Path) -> None:
    raise StorageError(f"{directory.name}: no room")


def giving(hook: str, kind: str, **fields: Any) -> object:
    """A plugin with one contribution, which is created when the hook is called."""

    def give(self: object) -> list[Any]:
        return [getattr(hooks, kind)(**fields)]

    give.__name__ = hook
    return type("Plugin", (), {hook: hookimpl(give)})()


GOOD: Mapping[str, tuple[str, dict[str, Any]]] = {
    "registry_storage_engines": ("StorageEngine", {"name": "x", "open": lambda _: MemoryStore()}),
    "registry_check_types": (
        "CheckType",
        {"key": "x", "settings": str, "type_name": "x", "create": _nothing},
    ),
    "registry_definition_sources": ("DefinitionSource", {"suffix": ".x", "load": _nothing}),
    "registry_service_transforms": ("ServiceTransform", {"name": "x", "transform": _nothing}),
    "registry_service_sources": ("ServiceSource", {"name": "x", "watch": _nothing}),
    "registry_watch_handlers": ("WatchHandler", {"key": "x", "settings": str, "create": _nothing}),
    "registry_change_sinks": ("ChangeSink", {"name": "x", "deliver": _nothing}),
    "registry_kv_validators": ("KvValidator", {"name": "x", "validate": _nothing}),
    "registry_http_routes": (
        "HttpRoute",
        {"route": Route("/v1/x", _nothing)},
    ),
    "registry_log_engines": ("LogEngine", {"name": "x", "open": _nothing}),
    "registry_key_services": ("KeyService", {"name": "x", "wrap": _nothing, "unwrap": _nothing}),
    "registry_login_types": (
        "LoginType",
        {"name": "x", "value_names": _nothing, "verify": _nothing},
    ),
    "registry_discovery_providers": ("DiscoveryProvider", {"name": "x", "discover": _nothing}),
    "registry_ui_panels": ("UiPanel", {"slug": "x", "title": "x", "render": _nothing}),
    "registry_front_ends": ("FrontEnd", {"name": "x", "create": _nothing}),
    "registry_server_protocols": ("ServerProtocol", {"first_byte": 1, "serve": _nothing}),
    "registry_leader_tasks": ("LeaderTask", {"name": "x", "run": _nothing}),
    "registry_self_checks": ("SelfCheck", {"name": "x", "run": _nothing}),
    "registry_rollout_judges": ("RolloutJudge", {"name": "x", "judge": _nothing}),
    "registry_calls": ("CallHandler", {"name": "x", "request": list[str], "answer": _nothing}),
    "registry_cli_commands": (
        "CliCommand",
        {"name": "x", "help": "x", "configure": _nothing, "run": _nothing},
    ),
}


def errors_of(plugin: object) -> list[str]:
    plugins = Plugins()
    plugins.add("mine", plugin)
    try_out(plugins)
    (report,) = plugins.report()
    plugins.close()
    found: list[str] = report["Errors"]
    return found


def test_every_hook_with_contributions_is_called() -> None:
    life = {"settings", "settings_changed", "permissions", "start", "stop"}
    names = {name for name in vars(hooks) if name.startswith("registry_")}
    assert {*GOOD} == names - {f"registry_{name}" for name in life}


@pytest.mark.parametrize("hook", GOOD)
def test_a_valid_contribution_has_no_errors(hook: str) -> None:
    kind, fields = GOOD[hook]
    assert errors_of(giving(hook, kind, **fields)) == []


@pytest.mark.parametrize("hook", GOOD)
def test_every_field_is_validated(hook: str) -> None:
    kind, fields = GOOD[hook]
    for name in getattr(hooks, kind).__struct_fields__:
        (error,) = errors_of(giving(hook, kind, **{**fields, name: object()}))
        assert name.replace("_px", "") in error, error


@pytest.mark.parametrize(
    ("hook", "fields", "reason"),
    [
        ("registry_kv_validators", {"on_failure": "never"}, "KvValidator.on_failure: Invalid enum"),
        ("registry_change_sinks", {"where": "here"}, "ChangeSink.where: Invalid enum value 'here'"),
        ("registry_change_sinks", {"kinds": {"keys"}}, "ChangeSink.kinds: Invalid enum value"),
        ("registry_definition_sources", {"suffix": ".json.tmpl"}, "DefinitionSource.suffix"),
        ("registry_definition_sources", {"suffix": "x"}, "DefinitionSource.suffix: Expected `str`"),
        ("registry_http_routes", {"route": "/v1/x"}, "TypeError: HttpRoute.route: returned str"),
        ("registry_log_engines", {"name": "raft"}, "LogEngine.name: Expected `str` matching"),
        ("registry_storage_engines", {"open": _nothing}, "returned NoneType, expected a Store"),
        ("registry_storage_engines", {"open": _full_disk}, "StorageError: store: no room"),
        ("registry_check_types", {"create": lambda one: 1}, "CheckType.create: must take 2 arg"),
        ("registry_kv_validators", {"validate": lambda a, b: 1}, "KvValidator.validate: must take"),
        ("registry_login_types", {"probe": lambda: 1}, "LoginType.probe: must take 1 argument:"),
        ("registry_check_types", {"create": _later}, "CheckType.create: must be `def`"),
        ("registry_watch_handlers", {"create": _later}, "WatchHandler.create: must be `def`"),
        ("registry_definition_sources", {"load": _later}, "DefinitionSource.load: must be `def`"),
        ("registry_cli_commands", {"configure": lambda parser: parser.add("x")}, "AttributeError"),
    ],
)
def test_invalid_values_are_reported(hook: str, fields: dict[str, Any], reason: str) -> None:
    kind, good = GOOD[hook]
    (error,) = errors_of(giving(hook, kind, **{**good, **fields}))
    assert error.startswith(f"{hook}: {reason}")


@pytest.mark.parametrize("hook", ["registry_http_routes", "registry_ui_panels", "registry_calls"])
@pytest.mark.parametrize("name", ["{name}", "app/{argument}", "{node}-a", "{Node}", "{argument}"])
def test_a_placeholder_that_nothing_fills_is_refused(hook: str, name: str) -> None:
    kind, good = GOOD[hook]
    (error,) = errors_of(giving(hook, kind, **good, needs=("service", name, "read")))
    assert f"{kind}.needs: cannot fill in {name!r}" in error
    assert errors_of(giving(hook, kind, **good, needs=("service", "{node}", "read"))) == []


def test_a_forgotten_return_is_reported() -> None:
    (error,) = errors_of(SimpleNamespace(registry_check_types=hookimpl(lambda: None)))
    assert "returned None, expected a list of CheckType" in error
    assert errors_of(SimpleNamespace(registry_check_types=hookimpl(lambda: ()))) == []


# -- required plugins


def load(tmp_path: Path, text: str, **selection: Any) -> None:
    """Load and configure the plugins like an agent at its start."""
    (tmp_path / "mine.py").write_text(text)
    wanted = PluginSelection(require=("mine",), **selection)
    plugins = Plugins.load([tmp_path], wanted, builtins=builtins.load())
    plugins.narrow(wanted)
    try:
        plugins.configure({})
    finally:
        plugins.close()


HEAD = "import msgspec\nfrom registry.hooks import hookimpl\n"
SETTINGS = """
class Settings(msgspec.Struct):
    a: int

@hookimpl
def registry_settings():
    return Settings
"""


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("import nothing_of_this_name", "failed: load: ModuleNotFoundError"),
        (f"{HEAD}@hookimpl\ndef registry_kv_validators():\n    1 / 0", "failed: registry_kv_valid"),
        (HEAD + SETTINGS, "lacks settings: plugins.settings.mine"),
    ],
    ids=["import", "hook", "settings"],
)
def test_an_agent_does_not_start_if_a_required_plugin_fails(
    tmp_path: Path, text: str, reason: str
) -> None:
    with pytest.raises(ConfigError) as raised:
        load(tmp_path, text)
    assert f"plugins.require: the required plugin 'mine' {reason}" in str(raised.value)


def test_a_disabled_required_plugin_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="'mine' is not installed or is disabled"):
        load(tmp_path, "", disable=("mine",))


def test_a_working_required_plugin_is_accepted(tmp_path: Path) -> None:
    load(tmp_path, f"{HEAD}@hookimpl\ndef registry_kv_validators():\n    return []", enable=())

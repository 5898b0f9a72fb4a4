"""The setting `plugins.dirs` brings plugins of one file onto a host."""

import json
from pathlib import Path
from typing import Any

import pytest

from registry.app.validation import validate_paths
from registry.testing.process import AgentProcess, wait_until
from support.plugins.packages import PLUGINS

PLUGIN = """
from registry.hooks import CheckType, hookimpl

class Probe:
    def __init__(self, value, definition): ...
    def run(self): ...

@hookimpl
def registry_check_types():
    return [CheckType(key="probe", type_name="probe", settings=str, create=Probe)]
"""
CHECK = {"name": "probe", "interval": "1h", "probe": "x"}


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("own").mkdir()
    Path("own/team.py").write_text(PLUGIN)
    Path("link").symlink_to("own")


def problems(dirs: object, flags: list[str], file: str = "agent.json") -> list[str]:
    Path(file).write_text(json.dumps({"plugins": {"dirs": dirs}, "check": CHECK}))
    return [each.reason for each in validate_paths([file], "", flags).findings if each.reason]


@pytest.mark.parametrize("file", ["agent.json", "agent.yaml"])
@pytest.mark.parametrize("flags", [[], ["own"]], ids=["alone", "with the flag"])
@pytest.mark.parametrize("dirs", [["own"], ["own/team.py"], ["own", "./own/", "link"]], ids=str)
def test_validate_loads_the_plugin_once(
    dirs: list[str], flags: list[str], file: str, caplog: pytest.LogCaptureFixture
) -> None:
    assert problems(dirs, [*flags, str(PLUGINS / "registry-yaml")], file) == []
    assert "same name" not in caplog.text


@pytest.mark.parametrize(
    ("dirs", "error"),
    [
        (["gone"], "gone is not a directory"),
        ([""], "must not be empty"),
        (["x" * 300], "x" * 300),
        (["a\0"], "is not a directory"),
    ],
    ids=["missing", "empty", "too long", "invalid"],
)
def test_a_wrong_directory_is_named(dirs: list[str], error: str) -> None:
    [problem] = problems(dirs, ["own"])
    assert problem.startswith("plugins.dirs: ")
    assert error in problem


def test_a_hosts_directory_may_be_missing_on_the_operators_machine() -> None:
    Path("agent.json").write_text(json.dumps({"plugins": {"dirs": ["/gone"]}, "check": CHECK}))
    assert not validate_paths(["agent.json"], "", ["own"]).errors.found


@pytest.mark.slow
def test_a_server_may_restart_to_get_the_plugin_but_not_without_its_directory(
    tmp_path: Path,
) -> None:
    def objections() -> str:
        query = {"node": server.name}
        answer: Any = server.client.get("/v1/operator/ok-to-stop", query, accept=(409,)).json()
        found = [*answer["Reasons"], *answer["Warnings"]]
        return " ".join(each for each in found if "restart" in each or "next start" in each)

    def findings() -> str:
        return server.client.get("/v1/operator/findings").body.decode()

    with AgentProcess(tmp_path, arguments=("-server", "-bootstrap", "-data-dir=data")) as server:
        settings = {"plugins": {"dirs": ["own"]}}
        server.write_config("team.json", settings)
        assert "A restart is pending for: plugins.dirs" in server.run("reload")
        server.write_config("team.json", settings | {"check": CHECK | {"mistake": 1}})
        assert "would fail to restart" in objections()
        server.write_config("team.json", settings | {"check": CHECK})
        server.run("reload", status=1)
        assert "would" not in objections()
        wait_until(lambda: "which only a restart can apply" in findings(), findings)
        assert "mistake" not in findings()

        server.stop()
        server.start()
        assert "probe" in server.client.get("/v1/agent/checks").json()
        assert objections() == ""
        Path("own").rename("moved")
        assert "would fail to restart, because of plugins.dirs" in objections()

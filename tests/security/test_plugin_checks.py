"""A plugin's check counts as a script, unless it comes from a file or its type says otherwise."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from registry.app.validation import validate_paths
from registry.config.validation_report import KeyStatus
from registry.errors import CommandRefused
from registry.hooks import CheckResult, CheckType, ServiceTransform, hookimpl
from registry.plugin_api import Rule
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.access.guarded import ACL, AS_ROOT, guarded_agent
from support.plugins.acting_plugin import ActingPlugin

CHECK = {"Name": "c", "nagios": ["id"], "Interval": "1s"}
REGISTRATIONS: list[tuple[str, dict[str, Any]]] = [
    ("check", CHECK),
    ("check", {"Name": "c", "NAGIOS": ["id"], "Interval": "1s", "TCP": "localhost:1"}),
    ("service", {"Name": "web", "Check": CHECK}),
    ("service", {"Name": "web", "Checks": [{"TTL": "1h"}, CHECK]}),
    ("service", {"Name": "web", "Tags": ["monitored"]}),
]
SERVER = ("-server", "-bootstrap")
PLUGIN = """
from registry.hooks import CheckResult, CheckType, hookimpl

class Runner:
    async def run(self):
        return CheckResult("passing", "ran")

class Declared(CheckType, frozen=True):
    allows_any_caller = True

@hookimpl
def registry_check_types():
    return [{}(key="nagios", type_name="nagios", settings=list[str], create=lambda *_: Runner())]
"""


class Declared(CheckType[Any], frozen=True):
    allows_any_caller = True


class Nagios:
    """The check type "nagios", and a transform that adds it to services with a tag."""

    def __init__(self, kind: type[CheckType[Any]] = CheckType) -> None:
        self._kind = kind
        self.commands: list[list[str]] = []

    def create(self, command: list[str], definition: object) -> Nagios:
        self.commands.append(command)
        return self

    async def run(self) -> CheckResult:
        return CheckResult("passing", "ran")

    @hookimpl
    def registry_check_types(self) -> list[CheckType[Any]]:
        return [self._kind(key="nagios", type_name="n", settings=list[str], create=self.create)]

    @hookimpl
    def registry_service_transforms(self) -> list[ServiceTransform]:
        def transform(service: dict[str, Any], source: str) -> dict[str, Any]:
            return service | {"Checks": [CHECK]} if service.get("Tags") else service

        return [ServiceTransform(name="monitor", transform=transform)]


@pytest.mark.parametrize(
    ("kind", "config", "status"),
    [
        (CheckType, {}, 500),
        (CheckType, {"enable_local_script_checks": True}, 500),
        (CheckType, {"enable_script_checks": True}, 200),
        (Declared, {}, 200),
    ],
    ids=["default", "local scripts", "scripts", "declared"],
)
async def test_over_http(kind: Any, config: dict[str, bool], status: int) -> None:
    plugin = Nagios(kind)
    async with agent_in_process({"nagios": plugin}, config=config) as agent:
        for what, body in REGISTRATIONS:
            answer = await agent.http.put(f"/v1/agent/{what}/register", json=body)
            assert answer.status_code == status, body
            assert ("allows_any_caller" in answer.text) == (status == 500)
    assert bool(plugin.commands) == (status == 200)


async def test_from_a_file_it_needs_no_setting() -> None:
    async with agent_in_process({"nagios": Nagios()}, config={"check": CHECK}) as agent:
        await wait_for_output(agent, "ran")


async def test_another_plugin_is_a_caller_too() -> None:
    acting = ActingPlugin(Rule("service", "write", "web"))
    async with agent_in_process({"nagios": Nagios(), "acting": acting}):
        api = await acting.api()
        with pytest.raises(CommandRefused, match="counts as a script"):
            await api.agent.register({"Name": "web", "Check": CHECK})


@pytest.mark.parametrize(("kind", "status"), [(CheckType, 403), (Declared, 200)])
async def test_observe_mode_does_not_open_it(kind: Any, status: int) -> None:
    config: dict[str, Any] = {"acl": ACL | {"mode": "observe"}, "enable_script_checks": True}
    async with guarded_agent({"nagios": Nagios(kind)}, **config) as agent:
        for what, body in REGISTRATIONS:
            path = f"/v1/agent/{what}/register"
            assert (await agent.http.put(path, json=body)).status_code == status, body
            assert (await agent.http.put(path, json=body, headers=AS_ROOT)).status_code == 200


async def wait_for_output(agent: InProcessAgent, text: str) -> None:
    index = "0"
    async with asyncio.timeout(30):
        while True:
            answer = await agent.http.get("/v1/health/state/any", params={"index": index})
            if any(text in check["Output"] for check in answer.json()):
                return
            index = answer.headers["X-Consul-Index"]


async def test_validate_names_the_stored_check_that_a_restart_makes_critical(
    tmp_path: Path,
) -> None:
    data = tmp_path / "data"
    file = tmp_path / "agent.json"
    plugin = tmp_path / "nagios.py"
    flags = (*SERVER, f"-plugin-dir={tmp_path}")

    def verdicts(*plugin_dirs: Path, **settings: object) -> list[KeyStatus]:
        file.write_text(json.dumps({"data_dir": str(data), "bind_addr": "127.0.0.1", **settings}))
        found = validate_paths([file], "", [*map(str, plugin_dirs)])
        named = [each.verdict for each in found.findings if '"service:web"' in each.reason]
        assert bool(found.errors.found) == (KeyStatus.FAILS in named)
        return named

    plugin.write_text(PLUGIN.format("Declared"))
    async with agent_in_process(arguments=flags, data_dir=data) as agent:
        await agent.http.put("/v1/agent/service/register", json={"Name": "web", "Check": CHECK})
        assert verdicts(tmp_path) == []
        assert verdicts() == [KeyStatus.WARNING]
        plugin.write_text(PLUGIN.format("CheckType"))
        assert verdicts(tmp_path) == [KeyStatus.FAILS]
        assert verdicts(tmp_path, enable_script_checks=True) == []
        assert verdicts(tmp_path, service={"name": "web", "check": CHECK}) == []

    async with agent_in_process(arguments=flags, data_dir=data) as agent:
        await wait_for_output(agent, "counts as a script")

    plugin.write_text(PLUGIN.format("Declared"))
    async with agent_in_process(arguments=flags, data_dir=data) as agent:
        await wait_for_output(agent, "ran")

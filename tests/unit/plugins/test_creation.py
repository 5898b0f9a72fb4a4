"""How long a plugin takes to create a check or a watch handler does not change the outcome."""

import asyncio
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx
import pytest

from registry.errors import ConfigError
from registry.hooks import CheckResult
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.plugins.kinds import Kinds

CHECK = {"name": "c", "interval": "1h", "mine": {}}
SERVICE = {"name": "web", "check": CHECK}
WATCH = {"type": "nodes", "mine": {}}


class SlowFollower:
    def __init__(self, definition: object) -> None:
        time.sleep(0.1)

    async def run(self) -> CheckResult:
        return CheckResult("warning", "run")

    async def follow(self, report: Callable[[CheckResult], None]) -> None:
        report(CheckResult("passing", "follow"))
        await asyncio.Event().wait()


def refuse_slowly(definition: object) -> None:
    time.sleep(0.1)
    raise ValueError("a port is needed")


async def try_register(agent: InProcessAgent, kind: str, body: object) -> httpx.Response:
    return await agent.http.put(f"/v1/agent/{kind}/register", json=body)


async def first_output(agent: InProcessAgent) -> str:
    """Wait until the catalog has a result of the plugin's check."""
    index = "0"
    while True:
        response = await agent.http.get("/v1/health/state/any", params={"index": index})
        for check in response.json():
            if check["Type"] == "mine" and check["Output"]:
                return str(check["Output"])
        index = response.headers["X-Consul-Index"]


@pytest.mark.parametrize(("kind", "body"), [("check", CHECK), ("service", SERVICE)])
async def test_a_slowly_created_check_follows(kind: str, body: object) -> None:
    async with agent_in_process({"mine": Kinds(SlowFollower)}) as agent:
        assert (await try_register(agent, kind, body)).status_code == 200
        assert await first_output(agent) == "follow"


async def test_a_slowly_created_check_from_a_file_follows() -> None:
    async with agent_in_process({"mine": Kinds(SlowFollower)}, config={"check": CHECK}) as agent:
        assert await first_output(agent) == "follow"


async def test_a_slowly_created_check_follows_after_a_restart(tmp_path: Path) -> None:
    followed = threading.Event()

    class Restored(SlowFollower):
        async def follow(self, report: Callable[[CheckResult], None]) -> None:
            followed.set()
            await super().follow(report)

    stored: dict[str, Any] = {"arguments": ("-server", "-bootstrap"), "data_dir": tmp_path}
    async with agent_in_process({"mine": Kinds(SlowFollower)}, **stored) as agent:
        assert (await try_register(agent, "check", CHECK)).status_code == 200
    async with agent_in_process({"mine": Kinds(Restored)}, **stored):
        assert await asyncio.to_thread(followed.wait, 10)


async def test_a_slow_refusal_reaches_the_client() -> None:
    async with agent_in_process({"mine": Kinds(refuse_slowly)}) as agent:
        response = await try_register(agent, "check", CHECK)
        assert response.is_error
        assert "a port is needed" in response.text
        assert (await agent.http.get("/v1/agent/checks")).json() == {}
        assert agent.report("mine")["Errors"] == []


@pytest.mark.parametrize("config", [{"check": CHECK}, {"watches": [WATCH]}], ids=["check", "watch"])
async def test_a_slow_refusal_fails_a_start_and_a_reload(config: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match="a port is needed"):
        async with agent_in_process({"mine": Kinds(refuse_slowly)}, config=config):
            pass
    async with agent_in_process({"mine": Kinds(refuse_slowly)}) as agent:
        agent.write_config("new.json", config)
        assert "a port is needed" in (await agent.http.put("/v1/agent/reload")).text


async def test_other_registrations_do_not_wait_for_the_plugin() -> None:
    has_begun = threading.Event()
    go_on = threading.Event()

    def create(definition: object) -> SlowFollower:
        has_begun.set()
        go_on.wait()
        return SlowFollower(definition)

    async with agent_in_process({"mine": Kinds(create)}) as agent, asyncio.TaskGroup() as group:
        slow = group.create_task(try_register(agent, "check", CHECK))
        await asyncio.to_thread(has_begun.wait, 10)
        assert (
            await try_register(agent, "check", {"name": "other", "ttl": "1h"})
        ).status_code == 200
        assert not slow.done()
        go_on.set()
    assert slow.result().status_code == 200


async def test_a_creation_that_hangs_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.plugins.instances.CREATE_LIMIT_S", 0.01)
    go_on = threading.Event()
    async with agent_in_process({"mine": Kinds(lambda definition: go_on.wait())}) as agent:
        response = await try_register(agent, "check", CHECK)
        go_on.set()
        assert response.is_error
        assert "plugin mine failed in registry_check_types" in response.text
        assert "took longer than 0.01 s" in response.text

"""`ok-to-stop`, `/v1/status/ready` and the default of `min_quorum` on whole agents."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from registry.testing.in_process import InProcessAgent, agent_in_process
from support.access.secure_agents import member
from support.timing.waiting import until

SETTINGS = "/v1/operator/autopilot/configuration"


@asynccontextmanager
async def agents(root: Path, **keys: Any) -> AsyncIterator[list[InProcessAgent]]:
    """The servers a, b and c, and the client d."""
    client = {"performance": {"raft_multiplier": 1, "rpc_hold_timeout": "30s"}}
    server = client | {"server": True, "bootstrap_expect": 3} | keys
    started: list[InProcessAgent] = []
    async with AsyncExitStack() as stack:
        for name in "abcd":
            agent = member(
                root / name, client if name == "d" else server, next(iter(started), None)
            )
            started.append(await stack.enter_async_context(agent))
        assert (await started[-1].http.put("/v1/kv/a", timeout=60)).text == "true"
        yield started


async def ask(agent: InProcessAgent, node: str) -> tuple[int, str]:
    response = await agent.http.get("/v1/operator/ok-to-stop", params={"node": node}, timeout=60)
    return response.status_code, response.text


async def readiness(agent: InProcessAgent) -> tuple[int, str]:
    response = await agent.http.get("/v1/status/ready", timeout=60)
    return response.status_code, response.text


async def until_readiness(agent: InProcessAgent, status: int, text: str) -> None:
    async with asyncio.timeout(60):
        while await readiness(agent) != (status, text):  # noqa: ASYNC110
            await asyncio.sleep(0.05)


async def test_a_server_is_ready_only_with_a_vote(tmp_path: Path) -> None:
    first = {"server": True, "bootstrap": True, "autopilot": {"server_stabilization_time": "1h"}}
    async with (
        member(tmp_path / "a", first, None) as voter,
        member(tmp_path / "b", {"server": True}, voter) as learner,
        member(tmp_path / "c", {}, voter) as client,
    ):
        await until_readiness(voter, 200, "This agent is ready.")
        await until_readiness(client, 200, "This agent is ready.")
        await until_readiness(learner, 503, "This agent has no vote.")


async def test_only_one_of_three_servers_may_stop(tmp_path: Path) -> None:
    async with agents(tmp_path) as (_, b, c, client):
        async with asyncio.timeout(60):
            while (await ask(client, "B"))[0] != 200:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        status, text = await ask(client, "d")
        assert (status, "start again was not tested" in text) == (200, True)
        assert (await ask(client, "e"))[0] == 404
        c.node.stop("terminated")
        await until(c.node._left.is_set)
        for node in ("b", b.node.node_id):
            status, text = await ask(client, node)
            assert (status, '"OK":false' in text, "c does not answer" in text) == (409, True, True)


async def test_without_a_leader_the_answer_is_no(tmp_path: Path) -> None:
    keys = {"server": True, "bootstrap_expect": 3, "performance": {"rpc_hold_timeout": "10ms"}}
    async with member(tmp_path / "a", keys, None) as alone:
        status, text = await ask(alone, "a")
        assert (status, "No cluster leader" in text) == (409, True)
        assert await readiness(alone) == (503, "This agent cannot reach a leader.")


async def test_min_quorum_follows_bootstrap_expect_until_it_is_set(tmp_path: Path) -> None:
    async with agents(tmp_path) as (*_, client):

        async def after(body: dict[str, Any] | None) -> tuple[int, bool]:
            if body is not None:
                assert (await client.http.put(SETTINGS, json=body)).json() is True
            response = await client.http.get(SETTINGS)
            return response.json()["MinQuorum"], "x-registry-default" in response.headers

        assert await after(None) == (3, True)
        assert await after({"MinQuorum": 0}) == (0, False)
        assert await after({"MinQuorum": 2}) == (2, False)
        assert await after({"MaxTrailingLogs": 9}) == (3, True)  # without `MinQuorum`


async def test_a_min_quorum_of_0_in_a_file_wins(tmp_path: Path) -> None:
    async with agents(tmp_path, autopilot={"min_quorum": 0}) as (*_, client):
        assert (await client.http.get(SETTINGS)).json()["MinQuorum"] == 0


async def test_a_reload_sets_and_removes_min_quorum() -> None:
    async with agent_in_process() as agent:
        for keys in ({"min_quorum": 5}, {"min_quorum": 3}, {}):
            agent.write_config("autopilot.json", {"autopilot": keys})
            report = await agent.http.put("/v1/agent/reload")  # empty after the automatic one
            assert not (report.text and report.json()["PendingRestart"])
            assert (await agent.http.get(SETTINGS)).json()["MinQuorum"] == keys.get("min_quorum", 0)

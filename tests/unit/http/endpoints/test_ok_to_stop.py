"""`ok-to-stop`, `/v1/status/ready` and the default of `min_quorum` on whole agents."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from registry.testing.in_process import InProcessAgent, agent_in_process
from support.access.guarded import ACL, Guarded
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


RETIRED = "A host that is being retired may stop anyway."
SERVER = {"server": True, "bootstrap": True, "acl": ACL}


@pytest.mark.parametrize(
    "content",
    [
        pytest.param('{"service": {"name": "web", "port": 80,}}', id="trailing-comma"),
        pytest.param({"log_level": "loud"}, id="invalid-setting"),
        pytest.param({"k" * 300: 1}, id="long-key"),
        pytest.param({"ca_file": "/missing.pem"}, id="missing-file"),
    ],
)
async def test_a_client_that_would_not_start_again_must_not_stop(
    tmp_path: Path, content: object
) -> None:
    async with (
        member(tmp_path / "a", SERVER, None) as first,
        member(tmp_path / "b", {"acl": ACL}, first) as client,
        member(tmp_path / "c", {"acl": ACL}, first),
    ):
        server = Guarded(first)
        question = "operator/ok-to-stop?node="
        await server.until(f"{question}b")
        for number in range(40):  # more than a report has room for, and none stops a start
            client.write_config(f"{number}.json", {"service": {"name": "db", "port": "none"}})
        await server.until("operator/findings", lambda it: "is not applied" in str(it))
        assert (await server.ok(f"GET {question}b"))["OK"]

        client.write_config("web.json", content)
        await Guarded(client).send("PUT agent/reload")
        await server.until("operator/findings", lambda it: "next start" in str(it))
        for asked, node in ((server, "B"), (Guarded(client), client.node.node_id)):
            answer = await asked.send(f"GET {question}{node}")
            reason, retired, *_ = answer.json()["Reasons"]
            assert (answer.status_code, retired) == (409, RETIRED)
            assert reason.startswith("b would fail to restart")
        hidden = await server.send(f"GET {question}b", await server.token(operator="read"))
        assert (hidden.status_code, "web.json" in hidden.text) == (409, False)
        await server.until(f"{question}c")

        (client.config_dir / "web.json").unlink()
        await server.until(f"{question}b")


async def test_a_server_may_be_retired_only_if_the_cluster_can_spare_it(tmp_path: Path) -> None:
    keys = {"server": True, "bootstrap": True, "autopilot": {"server_stabilization_time": "1h"}}
    async with (
        member(tmp_path / "a", keys, None) as voter,
        member(tmp_path / "b", {"server": True}, voter) as learner,
    ):
        await Guarded(voter).until("operator/raft/configuration", lambda it: it["Servers"][1:])
        for agent, name, may_retire in ((voter, "a", False), (learner, "b", True)):
            agent.write_config("web.json", "{,}")
            status, text = await ask(voter, name)
            assert (status, "would fail to restart" in text) == (409, True)
            assert (RETIRED in text) is may_retire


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

"""The freeze: nothing changes the state, and after the hand-over only stale reads are answered."""

import asyncio
from pathlib import Path

import httpx
import pytest

from registry.errors import NoLeader
from registry.hooks import LeaderTask, hookimpl
from registry.raft.messages import Entry, EntryKind
from registry.state.freeze import FROZEN, SetFreeze
from registry.state.kv import KvSet, get_entry
from registry.state.machine import StateMachine, encode_command
from registry.storage.memory import MemoryStore
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.agents.servers import LocalCluster

FREEZE = "/v1/operator/freeze"


async def set_stage(agent: InProcessAgent, stage: str) -> int:
    answer = await agent.http.put(FREEZE, params={"stage": stage})
    return int(answer.raise_for_status().json()["ModifyIndex"])


def is_retried(answer: httpx.Response) -> bool:
    return answer.status_code == 500 and answer.text.startswith("No cluster leader")


def test_a_write_behind_the_freeze_in_one_batch_is_not_applied() -> None:
    machine = StateMachine(MemoryStore(), report=lambda failure: pytest.fail(str(failure)))
    early, late, thawed = (KvSet(key=key, value=b"") for key in (b"a", b"b", b"c"))
    commands = early, SetFreeze(stage="frozen"), late, SetFreeze(stage="none"), thawed
    results = machine.apply(
        [Entry(at, 1, EntryKind.COMMAND, encode_command(it)) for at, it in enumerate(commands, 1)]
    )
    assert results[2] is FROZEN
    assert [key for key in (b"a", b"b", b"c") if get_entry(machine.reader, key)] == [b"a", b"c"]


async def test_each_stage_refuses_more_and_a_restart_keeps_it(tmp_path: Path) -> None:
    server = ("-server", "-bootstrap")
    hasty = {"performance": {"raft_multiplier": 1, "rpc_hold_timeout": "200ms"}}
    async with (
        agent_in_process(arguments=server, data_dir=tmp_path, config=hasty) as agent,
        asyncio.TaskGroup() as group,
    ):
        http = agent.http
        while not (await http.get("/v1/catalog/services")).is_success:
            pass  # each try waits for the election
        await http.put("/v1/catalog/register", json={"Node": "n", "Address": "10.0.0.1"})
        created = await http.put(
            "/v1/session/create", json={"Node": "n", "Checks": [], "TTL": "1m"}
        )
        renewal = f"/v1/session/renew/{created.json()['ID']}"
        await http.put("/v1/kv/a", content="1")
        index = await set_stage(agent, "frozen")
        next_stage = group.create_task(http.get(f"{FREEZE}?index={index}"))
        watch = group.create_task(http.get(f"/v1/kv/a?index={index}"))
        assert is_retried(await http.put("/v1/kv/a", content="2"))
        assert is_retried(await http.put(renewal))
        assert is_retried(await http.put("/v1/operator/compare"))
        for mode in ("", "", "&consistent"):  # the second one is cached
            assert (await http.get(f"/v1/kv/a?raw{mode}")).text == "1"
        assert (await http.put(f"{FREEZE}?stage=none&cas={index - 1}")).status_code == 409

        await set_stage(agent, "handed-over")
        assert is_retried(await watch)
        assert (await next_stage).json()["Stage"] == "handed-over"
        assert (await http.get("/v1/kv/a?raw&stale")).text == "1"
        for mode in ("", "&consistent"):
            assert is_retried(await http.get(f"/v1/kv/a?raw{mode}"))
        saved = (await http.get("/v1/snapshot")).content
        assert is_retried(await http.put("/v1/snapshot", content=saved))

    async with agent_in_process(arguments=server, data_dir=tmp_path) as agent:
        http = agent.http
        assert is_retried(await http.put("/v1/kv/a", content="2"))
        for path in ("kv/a?stale", "health/service/consul?stale", "health/service/consul?cached"):
            assert is_retried(await http.get(f"/v1/{path}"))
        assert "handed over" in (await http.get("/v1/operator/findings")).text
        await set_stage(agent, "none")
        assert (await http.put(renewal)).is_success
        assert (await http.put("/v1/snapshot", content=saved)).is_success
        assert (await http.put("/v1/kv/a", content="2")).is_success


async def test_a_leader_with_another_configured_token_can_thaw(tmp_path: Path) -> None:
    for configured, stage in ("first", "handed-over"), ("second", "none"):
        acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": configured}}
        async with agent_in_process(
            arguments=("-server", "-bootstrap"), config={"acl": acl}, data_dir=tmp_path
        ) as agent:
            agent.http.headers["X-Consul-Token"] = "first"
            await set_stage(agent, stage)
            answer = await agent.http.get(FREEZE, headers={"X-Consul-Token": configured})
            assert answer.json()["Stage"] == stage


async def test_a_write_waits_for_the_end_of_a_short_freeze() -> None:
    patient = {"performance": {"raft_multiplier": 1, "rpc_hold_timeout": "1m"}}
    async with agent_in_process(config=patient) as agent, asyncio.TaskGroup() as group:
        await set_stage(agent, "frozen")
        write = group.create_task(agent.http.put("/v1/kv/a"))
        assert (await agent.http.get("/v1/kv/a?consistent")).status_code == 404
        await set_stage(agent, "none")
        assert (await write).is_success


async def test_the_freeze_outlasts_an_election(cluster: LocalCluster) -> None:
    first = await cluster.leader()
    await first.server.write(SetFreeze(stage="handed-over"))
    await cluster.kill(first)
    follower = (await cluster.follower()).server
    with pytest.raises(NoLeader, match="frozen"):
        await follower.write(KvSet(key=b"a", value=b""))
    await follower.write(SetFreeze(stage="none"))
    assert await (await cluster.leader()).server.write(KvSet(key=b"a", value=b""))


async def test_the_tasks_of_the_leader_pause_and_start_again() -> None:
    events = asyncio.Queue[str]()

    async def task(*_: object) -> None:
        events.put_nowait("started")
        try:
            await asyncio.Event().wait()
        finally:
            events.put_nowait("ended")

    class Plugin:
        @hookimpl
        def registry_leader_tasks(self) -> list[LeaderTask]:
            return [LeaderTask(name="task", run=task)]

    async with agent_in_process({"mine": Plugin()}) as agent, asyncio.timeout(30):
        assert await events.get() == "started"
        await set_stage(agent, "frozen")
        assert await events.get() == "ended"
        await set_stage(agent, "none")
        assert await events.get() == "started"

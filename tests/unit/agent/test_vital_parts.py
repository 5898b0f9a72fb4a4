"""What ends an agent, and with which cause. `simulation/test_supervision.py` has the other side."""

import asyncio
from pkgutil import resolve_name
from unittest.mock import patch

import msgspec
import pytest

from registry.agent.checks.ttl import TtlRunner
from registry.agent.gossip import events
from registry.errors import Corrupt, NoLeader
from registry.hooks import LeaderTask, PluginContext, hookimpl
from registry.plugins import supervisor
from registry.server import corruption
from registry.testing.in_process import agent_in_process
from support.timing.waiting import until

COMPARISON = "registry.server.digests.comparer.Comparer.lead"


def plant(monkeypatch: pytest.MonkeyPatch, method: str, error: Exception) -> asyncio.Event:
    """Let a long-running method raise `error` once the returned event is set."""
    original = resolve_name(method)
    trigger = asyncio.Event()

    async def failing(part: object) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(original(part))
            await trigger.wait()
            raise error

    monkeypatch.setattr(method, failing)
    return trigger


@pytest.mark.parametrize(
    ("method", "error"),
    [
        ("registry.raft.shell.loop.RaftLoop.run", KeyError()),
        ("registry.rpc.server.RpcServer.run", KeyError()),
        ("registry.membership.shell.pool.GossipPool.run", KeyError()),
        ("registry.http.server.HttpServer.run", KeyError()),
        ("registry.features.dns.server.DnsServer.run", KeyError()),
        (COMPARISON, Corrupt("a block is damaged")),
        ("registry.agent.telemetry.slow_collector.SlowCollector.run", Corrupt("a bad checksum")),
    ],
)
async def test_the_agent_ends_with_the_true_cause(
    monkeypatch: pytest.MonkeyPatch, method: str, error: Exception
) -> None:
    trigger = plant(monkeypatch, method, error)
    reported: list[Exception] = []

    async def run() -> None:
        async with agent_in_process() as agent:
            agent.node.failed.subscribe(reported.append)
            await agent.http.put("/v1/kv/a")
            trigger.set()
            await asyncio.sleep(30)  # the agent's end cancels this

    with pytest.raises(ExceptionGroup):
        await run()
    assert reported == [error]


async def test_a_decoding_error_does_not_stop_a_large_and_sound_server(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(corruption, "SEARCH_S", -1.0)
    plant(monkeypatch, COMPARISON, msgspec.DecodeError("planted")).set()
    async with agent_in_process() as agent:
        await until(agent.node._facade.process.failing_tasks)
        assert (await agent.http.put("/v1/kv/a")).json() is True


@pytest.mark.slow
async def test_an_event_that_hits_a_bug_costs_only_that_event() -> None:
    async def names() -> list[str]:
        return [each["Name"] for each in (await agent.http.get("/v1/event/list")).json()]

    async with agent_in_process() as agent:
        with patch.object(events, "RETURN_S", 0):
            with patch.object(events, "decode_event", side_effect=KeyError("planted")):
                await agent.http.put("/v1/event/fire/first")
                await until(agent.node._facade.process.failing_tasks)
            await agent.http.put("/v1/event/fire/second")
        await until(names)
        assert await names() == ["second"]


async def test_a_bug_in_a_ttl_check_is_named_and_fails_the_check() -> None:
    check = {"Name": "c", "TTL": "1h", "Status": "passing"}
    with patch.object(TtlRunner, "follow", side_effect=KeyError("planted")):
        async with agent_in_process() as agent:
            await agent.http.put("/v1/agent/check/register", json=check)
            await until(agent.node._facade.process.failing_tasks)
            assert (await agent.http.get("/v1/agent/checks")).json()["c"]["Status"] == "critical"


@pytest.mark.parametrize(("error", "is_named"), [(KeyError(), True), (NoLeader(), False)])
async def test_a_plugin_is_named_while_its_task_keeps_failing(
    monkeypatch: pytest.MonkeyPatch, error: Exception, is_named: bool
) -> None:
    monkeypatch.setattr(supervisor, "PAUSE_S_FIRST", 0.01)
    monkeypatch.setattr(supervisor, "PAUSE_S_MAX", 0.01)
    terms: list[int] = []

    async def lead(context: PluginContext, term: int) -> None:
        terms.append(term)
        if supervisor.RECOVERY_S:
            raise error
        await asyncio.Event().wait()

    class Plugin:
        @hookimpl
        def registry_leader_tasks(self) -> list[LeaderTask]:
            return [LeaderTask(name="lead", run=lead)]

    async with agent_in_process({"mine": Plugin()}) as agent:
        await until(lambda: len(terms) > 2)
        findings = await agent.http.get("/v1/operator/findings")
        assert ("plugin mine (" in findings.text) == is_named
        monkeypatch.setattr(supervisor, "RECOVERY_S", 0)  # this also ends the failures
        await until(lambda: not agent.node._facade.process.failing_tasks())

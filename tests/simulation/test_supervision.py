"""A background task that fails starts again, is named by `status`, and leaves no stale answer."""

import asyncio
import json
import socket
from collections.abc import Awaitable, Callable
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest

from registry.agent.local.anti_entropy import AntiEntropy
from registry.hooks import ChangeSink
from registry.plugins import Plugins
from registry.runtime.supervisor import Supervisor
from registry.server.digests.comparer import Comparer
from registry.server.expiry import SessionTimers
from simulation.checks.logs import Logs
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.world.process import current_process
from simulation.world.sockets import Socket
from support.fixtures.simulated import Simulator

pytestmark = [pytest.mark.slow, pytest.mark.simulated_cluster(engine="raft")]

BUG = LookupError("planted")
WEB = json.dumps({"Name": "web", "Check": {"TTL": "20s", "Status": "passing"}})
PASSING = "/v1/health/service/web?passing"


class Tasks:
    """Finds all supervised tasks as they start, and makes them raise wherever they are waiting."""

    def __init__(self) -> None:
        self.running: dict[asyncio.Timeout, tuple[str, Any]] = {}
        #: Tasks with these names raise as soon as they start.
        self.broken: set[str] = set()
        call = Supervisor._call

        async def interruptible(supervisor: Supervisor, task: Any) -> None:
            if task.name in self.broken:
                raise BUG
            try:
                async with asyncio.timeout(None) as limit:
                    self.running[limit] = task.name, current_process()
                    await call(supervisor, task)
            except TimeoutError:
                if limit.expired():
                    raise BUG from None
                raise
            finally:
                del self.running[limit]

        patch.object(Supervisor, "_call", interruptible).start()

    def names(self) -> set[str]:
        return {name for name, _ in self.running.values()}

    def fail_once(self, name: str) -> None:
        assert name in self.names(), f"{name} does not run"
        for limit, (found, process) in self.running.items():
            if found == name:
                process.call_soon(limit.reschedule, 0)


def expect_bug(cluster: Cluster) -> None:
    """Keep only the check of logs, and let it accept the planted error."""
    logged = Logs.logged

    def unless_planted(check: Logs, host: str, record: Any) -> None:
        if not (record.exc_info and record.exc_info[1] is BUG):
            logged(check, host, record)

    cluster.checks[:] = [each for each in cluster.checks if isinstance(each, Logs)]
    patch.object(Logs, "logged", unless_planted).start()
    patch.object(Comparer, "_pause_s", return_value=60).start()  # some seeds compare more often


async def restart_with_tasks(cluster: Cluster, **keys: object) -> Tasks:
    expect_bug(cluster)
    tasks = Tasks()
    for agent in cluster.agents:
        agent.crash(loses_power=False)
        agent.keys |= keys
        agent.start()
    await asyncio.sleep(30)
    return tasks


async def call(agent: Agent, method: str, path: str, body: str = "") -> Any:
    reply = await agent.cluster.http(agent, method, path, body)
    assert reply.status == 200, (path, reply)
    return reply.json() if reply.body else None


async def named(cluster: Cluster) -> str:
    found = await call(cluster.servers[0], "GET", "/v1/operator/findings")
    return " ".join(each["Text"] for each in found if each["Check"] == "tasks")


def acl(down_policy: str) -> dict[str, object]:
    tokens = dict.fromkeys(("initial_management", "agent", "default"), "root")
    return {"enabled": True, "default_policy": "deny", "down_policy": down_policy, "tokens": tokens}


async def assert_work_is_done(cluster: Cluster) -> None:
    """A check expires, the catalog and a view follow it, and the states are compared."""
    client = cluster.clients[0]
    await call(client, "PUT", "/v1/agent/check/pass/service:web")
    await asyncio.sleep(0.5)
    assert await call(client, "GET", f"{PASSING}&cached")
    await asyncio.sleep(1)
    assert not await call(client, "GET", f"{PASSING}&cached")
    compared = await call(client, "PUT", "/v1/operator/compare")
    assert {each["Status"] for each in compared["Servers"]} == {"equal"}


async def each_task_raises_once(cluster: Cluster) -> None:
    tasks = await restart_with_tasks(cluster, acl=acl("deny"), external_check_cidrs=["10.9.0.0/16"])
    await call(cluster.clients[0], "PUT", "/v1/agent/service/register", WEB.replace("20s", "1s"))
    names = tasks.names()
    assert len(names) > 50, names
    for name in sorted(names):
        cluster.note("a task raises", name)
        leader = cluster.leader()
        assert leader is not None
        term = leader.driver.term
        tasks.fail_once(name)
        await asyncio.sleep(2)
        assert name in await named(cluster) or leader.driver.term > term, name
        await assert_work_is_done(cluster)
        assert not names - tasks.names(), (name, names - tasks.names())
    await cluster.put("/v1/session/create", '{"TTL": "10s"}')
    await asyncio.sleep(25)
    assert not await call(cluster.clients[0], "GET", "/v1/session/list")
    assert not await named(cluster)


async def watches_sinks_and_statsd_resume(cluster: Cluster) -> None:
    """After each failure, a write reaches a watch's handler and two sinks, and metrics arrive."""
    delivered = (AsyncMock(), AsyncMock())
    sinks = [
        ChangeSink(name="one", deliver=delivered[0], where="leader"),
        ChangeSink(name="each", deliver=delivered[1], where="server"),
    ]
    patch.object(Plugins, "change_sinks", return_value=sinks).start()
    statsd = Socket(current_process(), socket.SOCK_DGRAM)
    statsd.bind(("", 8125))
    client = cluster.clients[0]
    handler = {"path": f"http://{cluster.servers[0].ip}:8500/v1/kv/copy", "method": "PUT"}
    watch = {"type": "keyprefix", "prefix": "watched/", "http_handler_config": handler}
    client.keys["watches"] = [watch]
    client.keys["telemetry"] = {"statsd_address": f"{statsd.getsockname()[0]}:8125"}
    tasks = await restart_with_tasks(cluster)
    for name in (
        "agent.watches.manager.follow",
        "agent.watches.manager.run",
        "server.change_feed.serve",
        "server.change_feed.run",
        "server.change_feed.lead",
        "agent.telemetry.statsd.run",
        "agent.telemetry.metric_tasks.report",
    ):
        tasks.fail_once(name)
        await cluster.put(f"/v1/kv/watched/{name}", "")
        await asyncio.sleep(3)
        assert name in await named(cluster), name
        statsd.waiting.clear()
        await asyncio.sleep(15)
        assert name in str(await call(client, "GET", "/v1/kv/copy?raw")), name
        assert all(f"watched/{name}" in str(each.await_args_list) for each in delivered), name
        assert statsd.waiting, name
    assert not await named(cluster)


async def a_periodic_task_is_named_until_it_works(cluster: Cluster) -> None:
    expect_bug(cluster)
    leader = cluster.leader()
    with patch.object(Comparer, "_compare", side_effect=BUG):
        reply = await cluster.http(cluster.clients[0], "PUT", "/v1/operator/compare")
        assert b"the comparison failed" in reply.body
        await asyncio.sleep(65)
        for _ in range(15):
            assert "comparer.lead (LookupError)" in await named(cluster)
            await asyncio.sleep(7)
    await asyncio.sleep(10)
    await call(cluster.clients[0], "PUT", "/v1/operator/compare")
    assert not await named(cluster)
    assert cluster.leader() is leader


async def a_leader_that_cannot_expire_sessions_steps_down(cluster: Cluster) -> None:
    expect_bug(cluster)
    leader = cluster.leader()
    assert leader is not None
    with patch.object(leader.server.sessions.timers, "destroy", side_effect=BUG):
        await call(leader, "PUT", "/v1/session/create", '{"TTL": "10s"}')
        await asyncio.sleep(40)
        assert not await call(leader, "GET", "/v1/session/list")
    # If no server can do it, the cluster still keeps a leader.
    term = leader.driver.term
    with patch.object(SessionTimers, "_take_due", side_effect=BUG):
        await cluster.put("/v1/session/create", '{"TTL": "10s"}')
        await asyncio.sleep(30)
        assert leader.driver.term <= term + 3
        assert "server.expiry.run" in await named(cluster)


async def no_instance_stays_healthy(cluster: Cluster) -> None:
    tasks = await restart_with_tasks(cluster)
    client = cluster.clients[0]
    await call(client, "PUT", "/v1/agent/service/register", WEB)
    for name in (
        "agent.checks.scheduler.run_check",
        "agent.local.anti_entropy.run",
        "agent.views.remote.run",
        "server.views.subscriptions.run",
    ):
        await call(client, "PUT", "/v1/agent/check/pass/service:web")
        await asyncio.sleep(1)
        assert await call(client, "GET", f"{PASSING}&cached"), name
        tasks.broken.add(name)
        tasks.fail_once(name)
        await asyncio.sleep(45)
        assert not await call(client, "GET", f"{PASSING}&cached"), name
        assert name in await named(cluster)
        tasks.broken.clear()
        await asyncio.sleep(25)
        assert not await named(cluster)


async def one_failed_sync_ends_no_session(cluster: Cluster) -> None:
    expect_bug(cluster)
    client = cluster.clients[0]
    await call(client, "PUT", "/v1/agent/service/register", WEB)
    await call(client, "PUT", "/v1/session/create")
    await asyncio.sleep(10)
    with patch.object(AntiEntropy, "sync_changes", side_effect=BUG) as failing:
        await asyncio.sleep(20)
    assert failing.called
    assert not await call(client, "GET", PASSING)
    assert await call(client, "GET", "/v1/session/list")


async def tokens_follow_the_down_policy(cluster: Cluster) -> None:
    for policy, is_withdrawn in (("deny", True), ("extend-cache", False)):
        await restart_with_tasks(cluster, acl=acl(policy))
        client = cluster.clients[0]
        following = client.process.spawn(follow_without_lookups(client))
        await asyncio.sleep(10)
        assert following.result() == is_withdrawn, policy


async def follow_without_lookups(agent: Agent) -> bool:
    """Return whether a stream would lose its permissions."""
    resolver = agent.node._facade.acl.resolver
    assert resolver is not None
    permissions = await resolver.permissions("root")
    changed = asyncio.Event()
    with (
        patch.object(resolver, "_look_up", side_effect=BUG),
        resolver.following("root", permissions, changed.set),
    ):
        await asyncio.sleep(2)
    return changed.is_set()


@pytest.mark.parametrize(
    "script",
    [
        each_task_raises_once,
        watches_sinks_and_statsd_resume,
        a_periodic_task_is_named_until_it_works,
        a_leader_that_cannot_expire_sessions_steps_down,
        no_instance_stays_healthy,
        one_failed_sync_ends_no_session,
        tokens_follow_the_down_policy,
    ],
)
def test_agents_serve_on(
    simulated_cluster: Simulator, script: Callable[[Cluster], Awaitable[None]]
) -> None:
    simulated_cluster.play(script)


async def a_task_fails_unexpectedly(cluster: Cluster) -> None:
    with patch.object(Comparer, "_compare", side_effect=BUG):
        await cluster.http(cluster.servers[0], "PUT", "/v1/operator/compare")


def test_the_simulator_notices_a_failed_task(simulated_cluster: Simulator) -> None:
    with pytest.raises(AssertionError, match="a background task failed"):
        simulated_cluster.play(a_task_fails_unexpectedly)

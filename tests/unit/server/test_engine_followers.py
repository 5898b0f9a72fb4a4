"""Servers that cannot use their log engine, or must not answer."""

import asyncio
from typing import Any

import pytest

from registry.calls.cluster import AutopilotCall
from registry.errors import NotServing
from registry.hooks import EngineDescription
from registry.raft.membership import ChangeRejected
from registry.raft.messages import AppendRequest, HeartbeatRequest
from registry.server.consensus import log_status
from registry.state.base import ReadOptions
from registry.state.kv import KvGet, KvSet
from registry.testing.memory_engine import LogInMemory, MemoryEngine
from support.agents.servers import LONG_HOLD_S, LocalCluster, LocalServer, client_of
from support.timing.waiting import until

KEY = KvGet(key=b"a")
STALE = ReadOptions(mode="stale")


class Access:
    """One server's way to the shared engine."""

    def __init__(self, engine: MemoryEngine) -> None:
        self._engine = engine
        self.is_denied = False

    def open(self, name: str) -> Any:
        access = self
        log = self._engine.open(name)

        class Log:
            def __getattr__(self, method: str) -> Any:
                if access.is_denied:
                    raise PermissionError("wrong password")
                return getattr(log, method)

        return Log()


async def give_each_its_access(cluster: LocalCluster) -> None:
    for member in cluster.members:
        member.engines = {"one": Access(cluster.engines["one"])}
    await write(cluster, b"first")


pytestmark = pytest.mark.cluster(
    engine="one", hold_timeout_s=LONG_HOLD_S, prepare=give_each_its_access
)


async def write(cluster: LocalCluster, value: bytes) -> None:
    """Write a value, and wait until all running servers have it."""
    leader = await cluster.leader()
    await leader.server.write(KvSet(key=b"a", value=value))
    index = leader.driver.applied_index
    await until(lambda: all(each.driver.applied_index >= index for each in cluster.alive))


async def stale_value(member: LocalServer) -> bytes:
    return (await member.server.read(KEY, STALE)).value.value


async def test_a_server_that_stops_serving_answers_nothing(cluster: LocalCluster) -> None:
    member = await cluster.follower()
    server = member.server
    health = member.driver.engine_health
    forever = ReadOptions(mode="stale", min_index=server.machine.index, wait_ms=600_000)

    async def stop_serving() -> None:
        await until(lambda: server.reads.blocking)
        health.stop_serving("one", "the first reason")
        health.stop_serving("two", "the second reason")
        health.resume_serving("one")

    blocked = asyncio.gather(server.read(KEY, forever), stop_serving())
    for request in (blocked, stale_value(member), server.write(KvSet(key=b"a"))):
        with pytest.raises(NotServing):
            await request
    assert not server.subscriptions.leader_contact()[0]
    status = log_status(member.driver)
    assert (status.serving, status.problem) == (False, "the second reason")

    async with client_of(cluster.addresses) as client:
        while client.servers.current != member.address:
            client.server_failed(client.servers.current)
        assert (await client.read(KEY, STALE)).value.value == b"first"

    health.resume_serving("two")
    assert await stale_value(member) == b"first"


def log_of(cluster: LocalCluster) -> LogInMemory:
    return cluster.engines["one"].logs[cluster.alive[0].driver.configuration.log_generation.name]


async def follower_without_engine(cluster: LocalCluster) -> LocalServer:
    member = await cluster.follower()
    member.engines["one"].is_denied = True
    await write(cluster, b"relayed")
    await until(lambda: member.driver.engine_health.error)
    return member


async def test_a_follower_without_the_engine_is_current_but_unhealthy(
    cluster: LocalCluster,
) -> None:
    member = await follower_without_engine(cluster)
    leader = await cluster.leader()
    await asyncio.gather(*(leader.driver.barrier() for _ in range(600)))  # several batches
    await write(cluster, b"last")
    assert await stale_value(member) == b"last"

    report = await member.server.ask(AutopilotCall(with_readiness=True))
    health = {each.id: each for each in report.servers}
    assert not health[member.id].healthy
    assert report.failure_tolerance <= 1
    assert health[member.id].condition.problem == "PermissionError: wrong password"
    with pytest.raises(ChangeRejected, match="cannot use the log engine"):
        await leader.driver.transfer(member.id)

    member.engines["one"].is_denied = False
    await until(lambda: not any(each.condition.problem for each in followers(cluster)))
    await write(cluster, b"from the engine")


def followers(cluster: LocalCluster) -> list[Any]:
    return [view for each in cluster.alive for view in each.driver.followers().values()]


@pytest.mark.slow
async def test_the_leader_learns_the_condition_of_idle_followers(cluster: LocalCluster) -> None:
    log_of(cluster).description = EngineDescription(warnings=("no standby",))
    await until(
        lambda: {each.condition.warnings for each in followers(cluster)} == {("no standby",)}
    )
    (await cluster.follower()).engines["one"].is_denied = True
    await until(lambda: any(each.condition.problem for each in followers(cluster)))


@pytest.mark.slow
@pytest.mark.parametrize("cut", ["entries", "leader"])
async def test_a_server_that_is_left_behind_stops_answering(
    cluster: LocalCluster, cut: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A leader of an older version sends no entries. Without a leader, the other follower tells."""
    member = await follower_without_engine(cluster)
    leader = await cluster.leader()
    inbox = member.driver._inbox
    receive = inbox.receive
    lost = AppendRequest if cut == "entries" else AppendRequest | HeartbeatRequest

    def filtered(message: Any) -> None:
        if not isinstance(message, lost) and (cut == "entries" or message.sender != leader.id):
            receive(message)

    monkeypatch.setattr(inbox, "receive", filtered)
    await leader.server.write(KvSet(key=b"a", value=b"missed"))
    await until(lambda: member.driver.is_refusing)
    with pytest.raises(NotServing):
        await stale_value(member)
    assert "wrong password" in log_status(member.driver).problem

    monkeypatch.undo()
    index = leader.driver.applied_index
    await until(lambda: member.driver.applied_index >= index and not member.driver.is_refusing)
    await cluster.contact(member)
    assert await stale_value(member) == b"missed"

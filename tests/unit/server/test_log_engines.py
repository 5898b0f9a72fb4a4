"""Servers on a log engine, and migrations. The simulation adds faults at random."""

import asyncio
from collections.abc import Sequence
from unittest.mock import AsyncMock, patch

import pytest

from registry.errors import EngineUnavailable, NoLeader, OutcomeUnknown
from registry.raft.messages import AnyMessage
from registry.raft.shell.engine.calls import EngineCalls
from registry.raft.shell.settings import RaftSettings
from registry.server.peers.raft_transport import RpcTransport
from registry.state.base import ReadOptions
from registry.state.kv import KvCas, KvGet, KvSet
from registry.testing.memory_engine import LogInMemory, MemoryEngine
from support.agents.servers import LocalCluster, LocalServer, cluster_of
from support.timing.waiting import until

SHORT_LOG = RaftSettings(
    election_timeout_ms=300,
    compaction_threshold_entries=4,
    trailing_entries=2,
    compaction_interval_ms=20,
)

pytestmark = pytest.mark.cluster(
    engine="one", raft=SHORT_LOG, hold_timeout_s=2, prepare=lambda cluster: write(cluster, b"first")
)


def log_of(cluster: LocalCluster) -> LogInMemory:
    log_generation = cluster.alive[0].driver.configuration.log_generation
    return cluster.engines[log_generation.engine].logs[log_generation.name]


async def write(cluster: LocalCluster, value: bytes) -> None:
    """Write a value, and wait until all running servers have it."""
    leader = await cluster.leader()
    await leader.server.write(KvSet(key=b"a", value=value))
    index = leader.driver.applied_index
    await until(lambda: all(each.driver.applied_index >= index for each in cluster.alive))


async def read(member: LocalServer, mode: str = "default") -> bytes:
    return (await member.server.read(KvGet(key=b"a"), ReadOptions(mode=mode))).value.value


async def migrate(cluster: LocalCluster, engine: str) -> None:
    driver = (await cluster.leader()).driver
    await driver.change_configuration(await driver.prepare_seal(engine))


async def test_one_server_of_three_is_enough(cluster: LocalCluster) -> None:
    for value in (b"second", b"third"):
        await cluster.kill(await cluster.leader())
        await write(cluster, value)
        assert await read(cluster.alive[0], "consistent") == value
        assert any(value in entry for entry in log_of(cluster).entries)


async def test_an_append_whose_answer_is_lost_counts_once(cluster: LocalCluster) -> None:
    log = log_of(cluster)
    server = (await cluster.leader()).server

    async def append(epoch: int, first: int, entries: Sequence[bytes]) -> None:
        await LogInMemory.append(log, epoch, first, entries)
        raise ConnectionError

    with patch.object(log, "append", append):
        assert await server.write(KvCas(key=b"once", index=0)) is True
    assert sum(b"once" in entry for entry in log.entries) == 1


async def test_heartbeats_make_up_for_lost_notifications(cluster: LocalCluster) -> None:
    with patch.object(log_of(cluster), "wait", lambda after: asyncio.Future()):
        for value in (b"1", b"2"):
            await write(cluster, value)


async def test_without_the_engine_only_stale_reads_work(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    down = AsyncMock(side_effect=ConnectionError)
    with patch.multiple(log_of(cluster), claim=down, read=down, append=down):
        with pytest.raises(OutcomeUnknown, match="the log engine one is unavailable"):
            await leader.server.write(KvSet(key=b"a"))
        with pytest.raises(NoLeader, match="the log engine one is unavailable"):
            await read(leader)
        assert {await read(each, "stale") for each in cluster.alive} == {b"first"}
    await write(cluster, b"again")


async def test_a_server_behind_the_trimmed_log_gets_a_snapshot(cluster: LocalCluster) -> None:
    await cluster.kill(absent := await cluster.follower())
    for value in (b"1", b"2"):
        await write(cluster, value)
    await log_of(cluster).trim(log_of(cluster).end - 1)
    cluster.restart(absent)
    await write(cluster, b"3")


async def test_a_server_with_another_database_never_leads() -> None:
    async with cluster_of(3) as cluster:
        leader = await cluster.leader()
        odd = await cluster.follower()
        odd.engines = {"one": MemoryEngine()}
        await write(cluster, b"1")
        seal = await leader.driver.prepare_seal("one")
        with pytest.raises(EngineUnavailable, match="the same database"):
            await odd.driver.validate_seal(seal)
        await leader.driver.change_configuration(seal)
        await until(lambda: "the same database" in odd.driver.engine_health.error)
        assert not odd.engines["one"].logs[seal.name].epoch


@pytest.mark.parametrize("direction", ["receiver", pytest.param("sender", marks=pytest.mark.slow)])
async def test_a_leader_that_is_cut_off_resigns(cluster: LocalCluster, direction: str) -> None:
    leader = await cluster.leader()
    others = [each for each in cluster.alive if each is not leader]
    send = RpcTransport.send

    def filtered(transport: RpcTransport, messages: Sequence[AnyMessage]) -> None:
        send(transport, [each for each in messages if getattr(each, direction) != leader.id])

    with patch.object(RpcTransport, "send", filtered):
        await until(lambda: not leader.driver.can_detect_failures.is_set())
        await until(lambda: any(each.driver.is_leader for each in others))


async def test_a_transfer(cluster: LocalCluster) -> None:
    target = await cluster.follower()
    await (await cluster.leader()).driver.transfer(target.id)
    assert await cluster.leader() is target


@pytest.mark.parametrize("count", [1, 3])
async def test_migrations_fail_no_write(count: int) -> None:
    async with cluster_of(count) as cluster:
        for number, engine in enumerate(("one", "two", "", "one", ""), 1):
            await write(cluster, b"%d" % number)
            writes = [
                each.server.write(KvCas(key=f"{number}/{each.name}".encode(), index=0))
                for each in cluster.alive
            ]
            assert all((await asyncio.gather(migrate(cluster, engine), *writes))[1:])
            assert {await read(each) for each in cluster.alive} == {b"%d" % number}
            log_generation = (await cluster.leader()).driver.configuration.log_generation
            assert (log_generation.number, log_generation.engine) == (number, engine)


async def test_late_reports_of_an_engine_do_not_outlast_it() -> None:
    """Else a server on Raft would never again answer, end a session or mark an agent as failed."""
    run = EngineCalls.run
    ended = asyncio.Event()

    async def run_with_a_last_report(calls: EngineCalls) -> None:
        try:
            await run(calls)
        finally:
            calls._parts.can_detect_failures.clear()
            calls._health.failed(EngineUnavailable("one", "too late"))
            calls._health.stop_serving("binding", "an older disk")
            ended.set()

    with patch.object(EngineCalls, "run", run_with_a_last_report):
        async with cluster_of(1, engine="one") as cluster:
            await write(cluster, b"1")
            ended.clear()
            await migrate(cluster, "")
            await ended.wait()
            driver = (await cluster.leader()).driver
            await until(driver.can_detect_failures.is_set)
            assert not driver.engine_health.condition.problem


@pytest.mark.parametrize("engines", [("one",), ("one", ""), ("one", "two")])
async def test_a_server_that_missed_migrations_catches_up(engines: tuple[str, ...]) -> None:
    async with cluster_of(3) as cluster:
        await write(cluster, b"before")
        await cluster.kill(absent := await cluster.follower())
        for engine in engines:
            await migrate(cluster, engine)
            await write(cluster, engine.encode())
        cluster.restart(absent)
        await write(cluster, b"after")
        await cluster.kill(await cluster.leader())
        await write(cluster, b"with its help")

"""Engines that lose acknowledged entries, and former primaries that return."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock, patch

import pytest
from msgspec.structs import replace

from registry.errors import NotServing, Rejected
from registry.hooks import EngineDescription, Item
from registry.raft.messages import AppendRequest
from registry.raft.shell.engine import records
from registry.raft.shell.engine.snapshots.items import MANIFEST_KEY
from registry.raft.shell.settings import RaftSettings
from registry.state.base import ReadOptions
from registry.state.kv import KvGet, KvSet
from registry.testing.memory_engine import LogInMemory, MemoryEngine
from support.agents.servers import LONG_HOLD_S, LocalCluster, LocalServer, cluster_of
from support.timing.snapshots import delayed_snapshots
from support.timing.waiting import until

FAST = RaftSettings(election_timeout_ms=200)
SHORT_LOG = replace(
    FAST, compaction_threshold_entries=4, trailing_entries=2, compaction_interval_ms=20
)


class Database(MemoryEngine):
    def __init__(self, host: str, generation: int) -> None:
        super().__init__()
        self.description = EngineDescription(host=host, generation=generation)

    def open(self, name: str) -> LogInMemory:
        log = super().open(name)
        log.description = self.description
        return log

    def copy(self, host: str, generation: int) -> Database:
        other = Database(host, generation)
        for name, log in self.logs.items():
            copied = other.open(name)
            copied.entries = list(log.entries)
            copied.trimmed = log.trimmed
            copied.items = dict[str, Item](log.items)
            copied.puts = log.puts
            copied.epoch = log.epoch
        return other

    def become(self, other: Database) -> None:
        """Replace the content under the running servers."""
        self.description = other.description
        for name, log in self.logs.items():
            vars(log).update(vars(other.open(name)), _appended=log._appended)


class Scene:
    def __init__(self, cluster: LocalCluster, database: Database) -> None:
        self.cluster = cluster
        self.database = database
        self.keys: list[bytes] = []

    async def write(self, count: int = 1) -> None:
        """Write new keys, and wait until all servers that answer have them."""
        servers = [each for each in self.cluster.alive if not each.driver.is_refusing]
        for _ in range(count):
            key = b"key-%d" % len(self.keys)
            await until(lambda: any(each.driver.is_leader for each in servers))
            await servers[0].server.write(KvSet(key=key))
            self.keys.append(key)
        await until(lambda: all(not self.missing(each) for each in servers))

    def missing(self, member: LocalServer) -> list[bytes]:
        reader = member.server.machine.reader
        return [key for key in self.keys if KvGet(key=key).run(reader)[1] is None]

    async def stop(self) -> None:
        for member in self.cluster.alive:
            await self.cluster.kill(member)

    def start(self, database: Database, *members: LocalServer) -> None:
        for member in members or self.cluster.members:
            member.engines = {"one": database}
            self.cluster.restart(member)

    def log_in(self, database: Database) -> LogInMemory:
        return database.open(self.cluster.members[0].driver.configuration.log_generation.name)


@asynccontextmanager
async def scene_of(count: int = 3, raft: RaftSettings = FAST) -> AsyncIterator[Scene]:
    database = Database("first", 1)
    async with cluster_of(
        count, engine="one", engines={"one": database}, raft=raft, hold_timeout_s=LONG_HOLD_S
    ) as cluster:
        await cluster.leader()
        scene = Scene(cluster, database)
        await scene.write()
        yield scene


async def reports(member: LocalServer, text: str) -> None:
    await until(lambda: text in member.driver.engine_health.error, text)


@pytest.mark.slow
async def test_a_server_that_lacks_the_lost_entries_waits_for_them() -> None:
    async with scene_of(2) as scene:
        cluster = scene.cluster
        await cluster.kill(late := await cluster.follower())
        standby = scene.database.copy("standby", 2)
        await scene.write(3)
        await cluster.kill(donor := cluster.alive[0])
        broken = Database("nowhere", 0)
        with patch.object(broken, "open", side_effect=ConnectionError):
            scene.start(broken, donor)
            scene.start(standby, late)
            await reports(late, f"waits until the server at {donor.address}")
            await cluster.kill(donor)
        failures = late.driver.engine_health.failures
        await until(lambda: late.driver.engine_health.failures > failures + 1)
        assert not late.driver.is_leader
        scene.start(standby, donor)
        await scene.write()


@pytest.mark.slow
@pytest.mark.parametrize("generation", [1, 2], ids=["backup", "failover"])
async def test_a_leader_that_survives_the_loss_appends_again(generation: int) -> None:
    async with scene_of() as scene:
        cluster = scene.cluster
        older = scene.database.copy("older", generation)
        await (await cluster.leader()).driver.transfer(None)  # its epoch is lost too
        await scene.write(3)
        term = (await cluster.leader()).driver.term
        scene.database.become(older)
        await until(lambda: any(scene.keys[-1] in each for each in scene.log_in(older).entries))
        await scene.write()
        assert (await cluster.leader()).driver.term > term


@pytest.mark.slow
@pytest.mark.parametrize("is_empty", [False, True], ids=["backup", "empty"])
async def test_a_snapshot_replaces_entries_that_no_server_has(is_empty: bool) -> None:
    async with scene_of(2, SHORT_LOG) as scene:
        cluster = scene.cluster
        await cluster.kill(late := await cluster.follower())
        rebuilt = Database("new", 1) if is_empty else scene.database.copy("new", 1)
        driver = (await cluster.leader()).driver
        lost = driver.last_index + 4
        while int(driver.statistics()["last_snapshot_index"]) <= lost:
            await scene.write()
        await scene.stop()
        log = scene.log_in(rebuilt)
        with patch.object(log, "trim", AsyncMock()):
            scene.start(rebuilt)
            await until(lambda: not scene.missing(late))
            await scene.write()
            await until(lambda: MANIFEST_KEY in log.items)
        assert any(map(records.is_gap, log.entries))


async def follower_on_a_copy(scene: Scene) -> tuple[LocalServer, LocalServer, Database]:
    """Return the leader, a follower, and a copy of the database that only this follower uses."""
    leader = await scene.cluster.leader()
    await scene.cluster.kill(follower := await scene.cluster.follower())
    copy = scene.database.copy("copy", 1)
    scene.start(copy, follower)
    await until(lambda: follower.driver.leader_id)
    return leader, follower, copy


async def test_servers_that_move_to_a_copy_one_by_one_lose_no_write() -> None:
    async with scene_of(2) as scene:
        leader, follower, copy = await follower_on_a_copy(scene)
        await scene.write(3)
        await reports(follower, "has lost the entries")
        await scene.cluster.kill(leader)
        await reports(follower, f"but the server at {leader.address} does not")
        scene.start(copy, leader)
        await scene.write()
        assert any(scene.keys[1] in each for each in scene.log_in(copy).entries)


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["leader-returns", "failover"])
async def test_a_follower_that_has_only_heard_of_a_write_does_not_lead_on_a_copy(
    ending: str,
) -> None:
    """After a failover it does lead, because writes that no running server has are given up."""
    async with scene_of(2) as scene:
        leader, follower, copy = await follower_on_a_copy(scene)
        inbox = follower.driver._inbox
        receive = inbox.receive
        with patch.object(
            inbox, "receive", lambda it: isinstance(it, AppendRequest) or receive(it)
        ):
            await leader.server.write(KvSet(key=b"announced"))
            await reports(follower, "lacks entries that the leader has committed")
            await scene.cluster.kill(leader)
            await until(lambda: not follower.driver.leader_id)
        failures = follower.driver.engine_health.failures
        await until(lambda: follower.driver.engine_health.failures > failures + 3)
        assert not follower.driver.is_leader
        if ending == "failover":
            copy.become(copy.copy("promoted", 2))
        else:
            scene.keys.append(b"announced")
            scene.start(copy, leader)
        await scene.write()


@pytest.mark.slow
async def test_no_server_fills_a_copy_that_only_it_uses() -> None:
    async with scene_of(2) as scene:
        copy = scene.database.copy("copy", 1)
        await scene.write()
        await scene.stop()
        second, first = sorted(scene.cluster.members, key=lambda each: each.driver.last_index)
        log = scene.log_in(copy)
        before = log.end, log.epoch
        with patch.object(scene.log_in(scene.database), "claim", AsyncMock(return_value=0)):
            scene.start(scene.database, second)
            scene.start(copy, first)
            await reports(first, f"but the server at {second.address} does not")
        assert (log.end, log.epoch) == before


@pytest.mark.slow
@pytest.mark.parametrize("later_writes", [1, 12], ids=["longer", "shorter"])
async def test_a_diverged_server_answers_nothing_and_keeps_its_data(later_writes: int) -> None:
    async with scene_of(2) as scene:
        cluster = scene.cluster
        await cluster.kill(late := await cluster.follower())
        standby = scene.database.copy("standby", 2)
        await scene.write(8)
        await cluster.kill(odd := cluster.alive[0])
        last_index = odd.driver.last_index
        scene.keys = scene.keys[:1]
        scene.start(standby, late)
        await scene.write(later_writes)
        scene.start(standby, odd)
        await until(lambda: "move it aside" in odd.driver.engine_health.refusal)
        await until(lambda: odd.driver._log.engine_notes.is_diverged)
        await scene.write()

        await scene.stop()
        with patch.object(standby, "open", side_effect=ConnectionError):
            scene.start(standby, odd)
            await reports(odd, "ConnectionError")
            with pytest.raises(NotServing):
                await odd.server.read(KvGet(key=b"key-0"), ReadOptions(mode="stale"))
        assert odd.driver.last_index == last_index


@pytest.mark.slow
async def test_a_diverged_server_is_found_after_the_log_was_trimmed() -> None:
    async with scene_of(2, SHORT_LOG) as scene:
        cluster = scene.cluster
        await cluster.kill(late := await cluster.follower())
        standby = scene.database.copy("standby", 2)
        await scene.write(3)
        await cluster.kill(odd := cluster.alive[0])
        last_index = odd.driver.last_index
        scene.keys = scene.keys[:1]
        scene.start(standby, late)
        log = scene.log_in(standby)
        end = scene.log_in(scene.database).end
        while log.trimmed <= end:
            await scene.write()
        term = b"%d" % late.driver.term
        await until(lambda: term in log.items.get("terms", Item(b"", 0)).value)
        await cluster.kill(late)
        scene.start(standby, odd)
        await reports(odd, "is not this server's history")
        assert odd.driver.last_index == last_index
        with pytest.raises(Rejected, match="a different history"):
            await odd.driver.take_over(force=True)


@pytest.mark.slow
async def test_a_former_primary_is_refused_but_a_rebuilt_database_is_not() -> None:
    async with scene_of(1) as scene:
        (server,), former = scene.cluster.members, scene.database
        await scene.stop()
        scene.start(promoted := former.copy("second", 2))
        await scene.write()
        await scene.stop()
        end = scene.log_in(former).end
        scene.start(former)
        await reports(server, "first is a former primary")
        assert scene.log_in(former).end == end
        for rebuilt in (promoted.copy("from a dump", 1), Database("empty", 1)):
            await scene.stop()
            scene.start(rebuilt)
            await scene.write()


@pytest.mark.slow
async def test_a_leader_on_a_former_primary_learns_of_the_failover() -> None:
    async with scene_of(2) as scene:
        leader = await scene.cluster.leader()
        await scene.cluster.kill(follower := await scene.cluster.follower())
        scene.start(scene.database.copy("second", 2), follower)
        await asyncio.gather(
            reports(leader, "first is a former primary"), until(lambda: not leader.driver.is_leader)
        )


@pytest.mark.slow
async def test_a_server_does_not_continue_a_log_that_has_lost_its_seal() -> None:
    async with scene_of() as scene:
        await scene.cluster.kill(late := await scene.cluster.follower())
        standby = scene.database.copy("standby", 2)
        driver = (await scene.cluster.leader()).driver
        await driver.change_configuration(await driver.prepare_seal(""))
        await scene.write()
        log = standby.open(late.driver.configuration.log_generation.name)
        end = log.end
        with delayed_snapshots() as wanted:
            scene.start(standby, late)
            # The rest of the text depends on who tells it first: the leader, or a server's report.
            await reports(late, "lacks entries")
            await until(wanted.is_set, "the leader wants to send a snapshot")
        await until(lambda: not scene.missing(late))
        assert log.end == end

"""Names in an engine: blank servers, copies, strangers, and the operator's takeover."""

import asyncio
import itertools
import json
import logging
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock, Mock, call, patch

import msgspec
import pytest

from registry.errors import EngineUnavailable, NoLeader, NotServing, Rejected
from registry.hooks import Item
from registry.raft.membership import AddLearner, ChangeAddress, Remove, voter_ids
from registry.raft.messages import Peer
from registry.raft.ready import RaftRole
from registry.raft.shell.disk import Owner
from registry.raft.shell.engine.connection import LogConnection
from registry.raft.shell.engine.liveness.presence import Presence, announce, living_servers
from registry.raft.shell.engine.ownership.bindings import Binding, Mismatch, mismatch
from registry.raft.shell.engine.ownership.names import NAMES_LOG
from registry.raft.shell.engine.ownership.takeover import Takeover
from registry.server.cluster.recovery import INFO_FILE, PEERS_FILE, recover_from_file
from registry.server.consensus import log_status
from registry.state.base import ReadOptions
from registry.state.kv import KvGet, KvSet
from registry.storage.memory import MemoryStore
from registry.storage.store import Batch
from registry.testing.memory_engine import LogInMemory, MemoryEngine
from registry.testing.ports import free_ports
from support.agents.servers import LONG_HOLD_S, LocalCluster, LocalServer, cluster_of
from support.timing.waiting import until

slow = pytest.mark.slow  # a server counts as dead after 1.8 s


@pytest.fixture
def engine() -> MemoryEngine:
    return MemoryEngine()


def servers(
    engine: MemoryEngine, installation: int, count: int = 1, *, name: str = "", first: str = "one"
) -> AbstractAsyncContextManager[LocalCluster]:
    return cluster_of(
        count,
        engine=first,
        engines={"one": engine},
        installation=installation,
        name=name,
        hold_timeout_s=LONG_HOLD_S,
    )


@pytest.fixture
async def old(engine: MemoryEngine) -> AsyncIterator[LocalCluster]:
    async with servers(engine, 1) as cluster:
        await write(cluster.members[0], b"old")
        yield cluster


async def write(member: LocalServer, value: bytes) -> None:
    await until(lambda: member.driver.leader_id)
    await member.server.write(KvSet(key=b"a", value=value))


async def read(member: LocalServer, mode: str = "consistent") -> bytes | None:
    found = (await member.server.read(KvGet(key=b"a"), ReadOptions(mode=mode))).value
    return found and found.value


async def says(member: LocalServer, text: str) -> None:
    health = member.driver.engine_health
    await until(lambda: text in health.refusal + health.error, text)


def log_of(engine: MemoryEngine, member: LocalServer) -> LogInMemory:
    return engine.logs[member.driver.configuration.log_generation.name]


@asynccontextmanager
async def copy_of(
    engine: MemoryEngine, store: MemoryStore, *, born_at: int
) -> AsyncIterator[LocalServer]:
    """Run the server of installation 1 on this store, at another address."""
    async with servers(MemoryEngine(), 1) as other:
        member = other.members[0]
        await until(lambda: member.driver.is_leader)
        await other.kill(member)
        member.store, member.born_at, member.engines = store, born_at, {"one": engine}
        member.prepare(Peer(member.id, member.address))
        other.start(member)
        yield member


def copied(member: LocalServer) -> MemoryStore:
    store = MemoryStore()
    batch = Batch()
    for key, value in member.store.scan(b""):
        batch.put(key, value)
    store.write(batch)
    return store


OWN = Binding(owner_term=0, born_at=1, address="a:1", index=9)


@pytest.mark.parametrize(
    ("stored", "owner", "expected"),
    [
        (None, None, None),
        (Binding(0, 1, "a:1", 7), None, None),
        (Binding(0, 2, "a:1", 7), None, Mismatch.COPY),
        (Binding(0, 1, "a:1", 10), None, Mismatch.COPY),
        (Binding(0, 1, "b:1", 9), None, Mismatch.MOVED),
        (None, Owner("other", 5), Mismatch.REPLACED),
        (OWN, Owner("ours", 5), Mismatch.REPLACED),
        (Binding(0, 2, "b:1", 99), Owner("ours", 5, ("s",)), None),
        (Binding(5, 2, "a:1", 9), Owner("ours", 5, ("s",)), Mismatch.COPY),
    ],
)
def test_bindings(stored: Binding | None, owner: Owner | None, expected: Mismatch | None) -> None:
    assert mismatch(OWN, stored, owner, "s", "ours") is expected


async def test_each_name_has_its_own_cluster(engine: MemoryEngine, old: LocalCluster) -> None:
    async with servers(engine, 2, name="other") as other:
        assert await read(await other.leader()) is None
    async with servers(engine, 3, first="") as on_raft:
        with pytest.raises(EngineUnavailable, match=r'"dc1" belongs to .* log_engine_name'):
            await (await on_raft.leader()).driver.prepare_seal("one")


@slow
async def test_blank_servers_take_over(engine: MemoryEngine, old: LocalCluster) -> None:
    former = old.members[0]
    await old.kill(former)
    async with servers(engine, 2, 3) as new:
        await until(lambda: all(each.driver.leader_id for each in new.members))
        assert [await read(each) for each in new.members] == [b"old"] * 3
        listed = (await new.leader()).driver.configuration.servers
        assert [each.id for each in listed] == [each.id for each in new.members]
        old.restart(former)
        await says(former, "other servers have taken over")
        with pytest.raises(NotServing):
            await read(former, "stale")


@slow
async def test_a_backup_from_before_a_takeover_revives_no_former_server(
    engine: MemoryEngine, old: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    former = old.members[0]
    log = log_of(engine, former)
    await old.kill(former)
    backup = dict(log.items)
    async with servers(engine, 2) as new:
        successor = new.members[0]
        await write(successor, b"new")
        await new.kill(successor)
        old.restart(former)
        await says(former, "other servers have taken over")

        log.items, get = backup, AsyncMock(wraps=log.get)
        monkeypatch.setattr(log, "get", get)
        health = former.driver.engine_health
        await until(lambda: get.await_args_list.count(call("owner")) > 1 or not health.refusal)
        assert health.refusal

        await old.kill(former)  # which forgets it
        new.restart(successor)
        await until(lambda: "owner" in log.items)
        old.restart(former)
        await says(former, "other servers have taken over")
        assert await read(successor) == b"new"


@slow
async def test_a_backup_from_between_two_takeovers_undoes_none(
    engine: MemoryEngine, old: LocalCluster
) -> None:
    await old.kill(old.members[0])
    log = log_of(engine, old.members[0])
    async with servers(engine, 2) as second:
        await write(former := second.members[0], b"second")
        await second.kill(former)
        unaware = copied(former)
        entries = list(log.entries)
        items = dict(log.items)
        async with servers(engine, 3) as third:
            await write(present := third.members[0], b"third")
            await third.kill(present)
            second.restart(former)
            await says(former, "other servers have taken over")
            await second.kill(former)

            log.entries, log.items = entries, dict(items)
            second.restart(former)  # before any server has written the owner again
            await says(former, "other servers have taken over")
            assert log.items == items
            await second.kill(former)

            third.restart(present)
            await until(lambda: present.driver.is_leader)
            assert await read(present) == b"third"
            former.store = unaware
            second.restart(former)
            await says(former, "other servers have taken over")


@slow
async def test_servers_that_go_back_to_a_backup_replace_its_later_owners(
    engine: MemoryEngine, old: LocalCluster
) -> None:
    await old.kill(old.members[0])
    log = log_of(engine, old.members[0])
    backup = list(log.entries), dict(log.items), log.epoch
    log.epoch += 10
    async with servers(engine, 2) as second:
        await write(former := second.members[0], b"second")
        await second.kill(former)
        log.entries, log.items, log.epoch = backup
        async with servers(engine, 3) as third:
            await write(third.members[0], b"third")
            second.restart(former)
            await says(former, "other servers have taken over")
            assert await read(third.members[0]) == b"third"


@slow
async def test_a_replaced_server_is_not_added(
    engine: MemoryEngine, old: LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    await old.kill(former := old.members[0])
    async with servers(engine, 2) as new:
        await write(leader := new.members[0], b"new")
        old.restart(former)
        await says(former, "other servers have taken over")
        verifier = leader.server.reconciler.change_error
        change = AddLearner(id=former.id, address=former.address, based_on=0)
        await until(lambda: not verifier(change) or "a server is kept out" in caplog.text)
        assert verifier(change)


@slow
async def test_a_refusal_names_all_living_servers(engine: MemoryEngine) -> None:
    async with servers(engine, 1, 3) as living:
        log = log_of(engine, await living.leader())
        await until(lambda: sum(key.startswith("servers/") for key in log.items) == 3)
        looks = itertools.count()

        async def versions(prefix: str) -> Mapping[str, int]:
            """Each look shows a renewal of one more server."""
            keys = sorted(await LogInMemory.versions(log, prefix))
            look = next(looks)
            return {key: int(number < look) for number, key in enumerate(keys)}

        connection = LogConnection(
            AsyncMock(return_value=Mock(wraps=log, versions=versions)), "one", "log", LONG_HOLD_S
        )
        with pytest.raises(Rejected, match=r"s1 at .*, s2 at .*, s3 at "):
            await Takeover(connection, Mock(), "other", lease_s=1).evict(force=False)


@slow
async def test_waiting_servers_say_so(
    engine: MemoryEngine, old: LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    async with servers(engine, 2, 3) as new:
        await until(lambda: "does not take over the log in one: a cluster with" in caplog.text)
        await until(lambda: "or to take it over; the leader's log" in caplog.text)
        assert "waiting to take over" in caplog.text
        for member in new.members:
            assert "wait to create their log in one, or to take it over" in member.driver.outage
            assert log_status(member.driver).public().waiting
        assert "is unavailable" not in caplog.text

        follower = next(
            each.driver for each in new.members if each.driver.role is RaftRole.FOLLOWER
        )
        core = follower._state.core
        asked = list[bool]()
        with patch.object(core, "campaign") as campaign:
            follower._inbox.submit(lambda: asked.append(core.leader_id is None))
            follower.campaign()  # as `Bootstrap` does
            await until(lambda: asked)
        assert campaign.called == asked[0]


@slow
async def test_a_stranger_needs_the_command(engine: MemoryEngine, old: LocalCluster) -> None:
    async with servers(engine, 2) as new:
        stranger = new.members[0]
        await says(stranger, '"dc1" is running there, on s1 at')
        with pytest.raises(Rejected, match="alive in the engine: s1 at"):
            await stranger.driver.take_over(force=False)
        await until(lambda: "strangers" in log_of(engine, old.members[0]).items)
        await old.kill(old.members[0])
        await new.kill(stranger)
        new.restart(stranger)  # its own log is now longer than the engine's snapshot
        await says(stranger, "run: registry operator take-over")
        await stranger.driver.take_over(force=False)
        assert await read(stranger) == b"old"


@slow
@pytest.mark.parametrize("count", [1, 3])
async def test_waiting_servers_do_not_answer_from_their_empty_state(
    engine: MemoryEngine, old: LocalCluster, count: int
) -> None:
    async with cluster_of(
        count, engine="one", engines={"one": engine}, installation=2, hold_timeout_s=0.01
    ) as new:
        await until(lambda: any(each.driver.engine_health.error for each in new.members))
        for member in new.members:
            with pytest.raises(NoLeader):
                await read(member, "stale")


@slow
async def test_a_log_that_was_left_is_not_revived(engine: MemoryEngine, old: LocalCluster) -> None:
    driver = old.members[0].driver
    name = old.members[0].driver.configuration.log_generation.name
    await driver.change_configuration(await driver.prepare_seal(""))
    async with servers(engine, 2) as new:
        await says(new.members[0], "the cluster has moved to raft")
        del engine.logs[name]
        assert await read(new.members[0]) is None


@slow
@pytest.mark.parametrize("born_at", [2, 1], ids=["cp", "cloned disk"])
async def test_a_copy_never_claims(engine: MemoryEngine, old: LocalCluster, born_at: int) -> None:
    original = old.members[0]
    store = copied(original)
    log = log_of(engine, original)
    binding = f"bindings/{original.id}"
    index = original.driver.last_index
    await write(original, b"later")
    await until(lambda: msgspec.json.decode(log.items[binding].value, type=Binding).index > index)
    await old.kill(original)
    before = log.epoch, dict(log.items)
    async with copy_of(engine, store, born_at=born_at) as copy:
        await says(copy, "its data directory is a copy")
        await until(lambda: copy.driver.role is RaftRole.CANDIDATE)
        assert (log.epoch, log.items) == before
        old.restart(original)
        assert await read(original) == b"later"


@slow
async def test_a_server_may_move_with_its_disk(engine: MemoryEngine, old: LocalCluster) -> None:
    await old.kill(old.members[0])
    async with copy_of(engine, old.members[0].store, born_at=1) as moved:
        assert await read(moved) == b"old"


@slow
async def test_a_forced_takeover_stops_the_original(
    engine: MemoryEngine, old: LocalCluster
) -> None:
    original = old.members[0]
    with pytest.raises(Rejected, match="has a leader"):
        await original.driver.take_over(force=True)
    async with copy_of(engine, copied(original), born_at=2) as copy:
        await says(copy, "it has seen the other running")
        await copy.driver.take_over(force=True)
        await until(lambda: copy.driver.is_leader)
        assert await read(copy) == b"old"
        await says(original, "replaced by one")


async def test_a_leader_names_a_cluster_without_a_name(
    engine: MemoryEngine, old: LocalCluster
) -> None:
    await old.kill(old.members[0])
    names = engine.logs["names"].items
    record = names.pop("dc1").value
    old.restart(old.members[0])
    await until(lambda: "dc1" in names)
    assert names["dc1"].value == record


def recover(member: LocalServer, directory: Path) -> None:
    (directory / INFO_FILE).touch()
    (directory / PEERS_FILE).write_text(json.dumps([{"id": member.id, "address": member.address}]))
    assert recover_from_file(directory, member.store, member.server.machine, member.id)


@slow
async def test_a_manual_recovery_closes_the_log(engine: MemoryEngine, tmp_path: Path) -> None:
    async with servers(engine, 1, 2) as cluster:
        chosen = await cluster.leader()
        left_out = await cluster.follower()
        log = log_of(engine, chosen)
        await cluster.kill(left_out)
        await cluster.kill(chosen)
        recover(chosen, tmp_path)
        cluster.restart(chosen)
        await until(lambda: "owner" in log.items)
        cluster.restart(left_out)
        await says(left_out, "other servers have taken over")
        async with servers(engine, 2) as new:
            await says(new.members[0], "by a manual recovery")


async def test_the_recovery_of_a_copy_leaves_the_log_alone(
    engine: MemoryEngine, old: LocalCluster, tmp_path: Path
) -> None:
    await old.kill(member := old.members[0])
    log = log_of(engine, member)
    recover(member, tmp_path)
    member.born_at = 2
    old.restart(member)
    await until(lambda: member.driver._log.engine_notes.left_log is None)
    assert "owner" not in log.items


@slow
async def test_a_leader_admits_a_copy_only_at_the_original_address(engine: MemoryEngine) -> None:
    async with servers(engine, 1, 2) as cluster:
        member = await cluster.follower()
        await until(lambda: member.driver._log.engine_notes.was_bound)
        await cluster.kill(member)
        leader = await cluster.leader()
        home = member.address

        async def start_at(address: str) -> None:
            index = leader.driver.configuration.index
            change = ChangeAddress(id=member.id, address=address, based_on=index)
            await leader.driver.change_configuration(change)
            member.prepare(Peer(member.id, address))
            cluster.start(member)
            await until(lambda: member.driver._state.core.leader_id)

        member.born_at = 2
        await start_at(f"127.0.0.1:{free_ports(1)[0]}")
        calls = member.driver._generation_task.calls
        assert calls is not None
        assert not await calls._binding.renew()
        await says(member, "its data directory is a copy")
        await cluster.kill(member)
        await start_at(home)
        await cluster.contact(member)


async def lose_the_only_voter(cluster: LocalCluster) -> tuple[LocalServer, LocalServer]:
    """Make the follower a learner, and kill the leader. Returns the leader and the learner."""
    leader = await cluster.leader()
    learner = await cluster.follower()
    driver = leader.driver
    await write(leader, b"old")
    await driver.change_configuration(Remove(id=learner.id, based_on=driver.configuration.index))
    await driver.change_configuration(
        AddLearner(id=learner.id, address=learner.address, based_on=driver.configuration.index)
    )
    await cluster.contact(learner)
    await cluster.kill(leader)
    return leader, learner


@slow
async def test_a_learner_continues_without_voters(engine: MemoryEngine) -> None:
    async with servers(engine, 1, 2) as cluster:
        voter, learner = await lose_the_only_voter(cluster)
        assert await read(learner) == b"old"
        await write(learner, b"new")
        cluster.restart(voter)  # it has kept its place
        assert await read(voter) == b"new"
        assert voter_ids(learner.driver.configuration) == tuple(e.id for e in cluster.members)


@slow
async def test_a_learner_takes_over(engine: MemoryEngine) -> None:
    """A voter that is alive but never leads keeps the learner from promoting itself."""
    async with servers(engine, 1, 2) as cluster:
        leader = await cluster.leader()
        idle = Presence(id=leader.id, process="idle")
        log = log_of(engine, leader)
        connection = LogConnection(AsyncMock(return_value=log), "one", "log", LONG_HOLD_S)
        async with asyncio.TaskGroup() as group:
            announcing = group.create_task(announce(connection, 0.1, lambda: idle))
            _, learner = await lose_the_only_voter(cluster)
            await until(lambda: not learner.driver.leader_id)
            await learner.driver.take_over(force=True)
            assert await read(learner) == b"old"
            announcing.cancel()
        assert [each.id for each in learner.driver.configuration.servers] == [learner.id]


@slow
async def test_a_takeover_keeps_entries_that_the_engine_has_lost(
    engine: MemoryEngine, old: LocalCluster
) -> None:
    """Other servers have taken over a backup, which lacks this server's entries."""
    await old.kill(old.members[0])
    log = log_of(engine, old.members[0])
    entries = list(log.entries)
    items = dict(log.items)
    async with servers(engine, 2) as new:
        await write(member := new.members[0], b"new")
        await new.kill(member)
        log.entries = entries
        log.items = items
        await log.put("owner", msgspec.json.encode(Owner("cluster-3", 0, id="other")))
        new.restart(member)
        await says(member, "other servers have taken over")
        await member.driver.take_over(force=True)
        await until(lambda: member.driver.is_leader)
        assert await read(member) == b"new"


@slow
async def test_one_late_renewal_does_not_make_a_moved_server_a_copy(
    engine: MemoryEngine, old: LocalCluster
) -> None:
    await old.kill(former := old.members[0])
    log = log_of(engine, former)
    late = [Presence(id=former.id, process="late", address=former.address)]

    async def versions(prefix: str) -> Mapping[str, int]:
        found = await LogInMemory.versions(log, prefix)
        if late and prefix == "servers/":
            await log.put("servers/late", msgspec.json.encode(late.pop()))
        return found

    with patch.object(log, "versions", versions):
        async with copy_of(engine, former.store, born_at=1) as moved:
            assert await read(moved) == b"old"


async def test_a_stalled_reader_takes_nobody_for_dead() -> None:
    log = LogInMemory()
    presence = Presence(id="s", process="p")
    await log.put("servers/p", msgspec.json.encode(presence))
    looks = AsyncMock(side_effect=[{"servers/p": version} for version in (1, 1, 2)])
    with patch.object(log, "versions", looks):
        engine = LogConnection(AsyncMock(return_value=log), "one", "log", LONG_HOLD_S)
        asyncio.get_running_loop().call_soon(time.sleep, 0.02)  # after the first look
        assert await living_servers(engine, 0.001) == [presence]


async def test_blank_servers_leave_the_log_of_an_earlier_build_alone(
    engine: MemoryEngine, old: LocalCluster
) -> None:
    log = log_of(engine, old.members[0])
    await old.kill(old.members[0])
    names = engine.logs[NAMES_LOG].items
    ((key, item),) = names.items()
    record = json.loads(item.value)
    del record["format"]
    names[key] = Item(value=json.dumps(record).encode(), version=item.version)
    before = list(log.entries), dict(log.items)
    async with servers(engine, 2) as new:
        await says(new.members[0], "belongs to an earlier build")
    assert (log.entries, log.items) == before

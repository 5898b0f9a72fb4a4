"""Manual recovery: how peers.json is read, and how servers behave that were started with one."""

import asyncio
import json
import os
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from registry.errors import ConfigError, DiskFull
from registry.raft.invariants import InvariantViolated
from registry.raft.membership import AddLearner, encode_configuration
from registry.raft.messages import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    LogGeneration,
    LogPosition,
    Peer,
    SnapshotMeta,
    VotingRole,
)
from registry.raft.shell.disk import DiskLog, ServerIdentity, bootstrap
from registry.raft.shell.driver import RaftDriver
from registry.raft.shell.settings import RaftSettings
from registry.raft.shell.snapshots import FileSnapshots, write_snapshot
from registry.server.cluster.recovery import (
    INFO_FILE,
    PEERS_FILE,
    TERM_GAP,
    read_peers,
    recover_from_file,
)
from registry.server.skipped_entries import log_failure
from registry.state.kv import KvGet, KvSet
from registry.state.machine import StateMachine, encode_command
from registry.storage.memory import MemoryStore
from registry.storage.rocks import RocksStore
from registry.storage.store import Store
from support.consensus.local_network import LocalNetwork
from support.timing.waiting import until

THREE = Configuration(tuple(Peer(name, f"{name}.example:8300") for name in "abc"))


def peer(name: str, **more: Any) -> dict[str, Any]:
    return {"id": name, "address": f"{name}.example:8300", **more}


class TestReading:
    def test_a_list_of_ids_and_addresses(self) -> None:
        raw = json.dumps([peer("b", non_voter=True), peer("a", non_voter=False)]).encode()
        assert read_peers(raw, THREE, file="f") == (
            Peer("a", "a.example:8300", VotingRole.VOTER),
            Peer("b", "b.example:8300", VotingRole.LEARNER),
        )

    def test_the_older_form_names_known_servers_by_address(self) -> None:
        raw = b'["b.example:8300", "a.example:8300"]'
        assert [server.id for server in read_peers(raw, THREE, file="f")] == ["a", "b"]

    @pytest.mark.parametrize(
        ("content", "text"),
        [
            pytest.param("", "not a list", id="empty"),
            pytest.param("{}", "not a list", id="object"),
            pytest.param("[1]", "not a list", id="number"),
            pytest.param('[{"id": "a"}]', "address", id="no-address"),
            pytest.param('[{"address": "a:1"}]', "id", id="no-id"),
            pytest.param(json.dumps([peer("a", suffrage="voter")]), "suffrage", id="unknown-field"),
            pytest.param(json.dumps([peer("a", non_voter="no")]), "non_voter", id="wrong-type"),
            pytest.param(json.dumps([peer("a")]) + "x", "not a list", id="trailing-text"),
            pytest.param("[]", "no server in it is a voter", id="nobody"),
            pytest.param(
                json.dumps([peer("a", non_voter=True)]), "no server in it is a voter", id="no-voter"
            ),
            pytest.param(json.dumps([peer("a"), peer("a")]), "the same id", id="same-id"),
            pytest.param(
                json.dumps([peer("a"), peer("b", address="a.example:8300")]),
                "the same address",
                id="same-address",
            ),
            pytest.param(json.dumps([peer("a", id="")]), "has no id", id="empty-id"),
            pytest.param(json.dumps([peer("a", address="a")]), "not an address", id="no-port"),
            pytest.param(json.dumps([peer("a", address=":8300")]), "not an address", id="no-host"),
            pytest.param(json.dumps([peer("a", address="a:0")]), "not an address", id="port-zero"),
            pytest.param(json.dumps([peer("a", address="a:99999")]), "not an address", id="port"),
            pytest.param('["d.example:8300"]', "no server is known at", id="unknown-address"),
            pytest.param('["a.example:8300", {"id": "b", "address": "b:1"}]', "either", id="mixed"),
        ],
    )
    def test_invalid_content_is_refused(self, content: str, text: str) -> None:
        with pytest.raises(ConfigError, match=text) as caught:
            read_peers(content.encode(), THREE, file="peers.json")
        assert caught.value.file == "peers.json"


class Disk:
    """The data directory of one server, with its store."""

    def __init__(self, root: Path, name: str, store: Store | None = None) -> None:
        self.name = name
        self.store = store or MemoryStore()
        self.raft = root / name / "raft"

    @property
    def peers(self) -> Path:
        return self.raft / PEERS_FILE

    def request(self, *names: str, content: str | None = None) -> None:
        """Write a peers.json for a server that was started before."""
        self.raft.mkdir(parents=True, exist_ok=True)
        (self.raft / INFO_FILE).touch()
        self.peers.write_text(content or json.dumps([peer(name) for name in names]))

    def write_log(self, *commands: KvSet, term: int = 3) -> None:
        """Create a cluster of three, with commands in the log that may be uncommitted."""
        bootstrap(self.store, THREE, ServerIdentity(self.name))
        entries = [
            Entry(index, term, EntryKind.COMMAND, encode_command(command.stamped(1)))
            for index, command in enumerate(commands, 2)
        ]
        DiskLog(self.store).save(HardState(term + 2, "c"), entries)

    def recover(self) -> bool:
        machine = StateMachine(self.store, report=log_failure)
        return recover_from_file(self.raft, self.store, machine, self.name)

    def value(self, key: bytes) -> bytes | None:
        _, found = KvGet(key=key).run(self.store)
        return None if found is None else found.value


def command(key: bytes, value: bytes) -> KvSet:
    return KvSet(key=key, value=value)


class TestOneServer:
    def test_uncommitted_entries_are_applied_and_the_configuration_is_replaced(
        self, tmp_path: Path
    ) -> None:
        disk = Disk(tmp_path, "a")
        disk.write_log(*(command(b"k", b"%d" % n) for n in range(5)))
        disk.request("a", "b")
        assert disk.recover()
        assert disk.value(b"k") == b"4"
        assert not disk.peers.exists()
        log = DiskLog(disk.store)
        assert [server.id for server in log.configuration.servers] == ["a", "b"]
        assert (log.first_index(), log.last_index()) == (7, 6)
        assert log.term(6) == 3
        # The new term has no votes yet, so an election that was in progress is void.
        assert log.hard_state == HardState(5 + TERM_GAP, "")
        assert log.identity is not None
        assert log.identity.cluster_id

    def test_the_same_file_is_used_only_once(self, tmp_path: Path) -> None:
        disk = Disk(tmp_path, "a")
        disk.write_log(command(b"k", b"v"))
        disk.request("a", "b")
        content = disk.peers.read_bytes()
        modified = disk.peers.stat().st_mtime_ns
        assert disk.recover()
        done = DiskLog(disk.store)
        assert not disk.recover()
        # The process may crash after the recovery and before the file is deleted.
        disk.peers.write_bytes(content)
        os.utime(disk.peers, ns=(modified, modified))
        assert not disk.recover()
        assert not disk.peers.exists()
        again = DiskLog(disk.store)
        assert (again.identity, again.hard_state) == (done.identity, done.hard_state)
        # The same list with another modification time is a new request.
        disk.peers.write_bytes(content)
        os.utime(disk.peers, ns=(modified + 1, modified + 1))
        assert disk.recover()
        assert DiskLog(disk.store).hard_state.term == done.hard_state.term + TERM_GAP

    def test_a_file_from_before_the_first_start_is_deleted_unread(self, tmp_path: Path) -> None:
        disk = Disk(tmp_path, "a")
        disk.write_log(command(b"k", b"v"))
        disk.raft.mkdir(parents=True)
        disk.peers.write_text("nonsense")
        assert not disk.recover()
        assert not disk.peers.exists()
        assert "peers.json" in (disk.raft / INFO_FILE).read_text()
        assert DiskLog(disk.store).configuration.servers == THREE.servers

    @pytest.mark.parametrize(
        ("content", "text"),
        [
            pytest.param("nonsense", "not a list", id="unreadable"),
            pytest.param(json.dumps([peer("b")]), "is not in it", id="not-in-it"),
        ],
    )
    def test_a_wrong_file_changes_nothing(self, tmp_path: Path, content: str, text: str) -> None:
        disk = Disk(tmp_path, "a")
        disk.write_log(command(b"k", b"v"))
        disk.request(content=content)
        with pytest.raises(ConfigError, match=text):
            disk.recover()
        assert disk.peers.read_text() == content
        assert disk.value(b"k") is None
        assert DiskLog(disk.store).last_index() == 2

    def test_a_server_without_data_has_nothing_to_recover(self, tmp_path: Path) -> None:
        disk = Disk(tmp_path, "a")
        disk.request("a")
        with pytest.raises(ConfigError, match="no data to recover"):
            disk.recover()

    def test_another_servers_directory_is_refused(self, tmp_path: Path) -> None:
        disk = Disk(tmp_path, "a")
        disk.write_log(command(b"k", b"v"))
        disk.request("b")
        with pytest.raises(ConfigError, match="belongs to a"):
            recover_from_file(
                disk.raft, disk.store, StateMachine(disk.store, report=log_failure), "b"
            )

    def test_survivors_compute_the_same_cluster_id(self, tmp_path: Path) -> None:
        disks = [Disk(tmp_path, name) for name in "ab"]
        ids = set()
        for disk, request in zip(disks, ("ab", "ba"), strict=True):
            disk.write_log(command(b"k", b"v"))
            disk.request(*request)
            disk.recover()
            identity = DiskLog(disk.store).identity
            assert identity is not None
            ids.add(identity.cluster_id)
        assert len(ids) == 1

    def test_snapshots_with_the_old_list_are_deleted(self, tmp_path: Path) -> None:
        disk = Disk(tmp_path, "a")
        disk.write_log(command(b"k", b"v"))
        disk.request("a")
        old = disk.raft / "snapshots" / "3-2-00ff"
        old.mkdir(parents=True)
        disk.recover()
        assert not old.exists()

    def test_the_file_stays_until_the_recovery_is_synced(self, tmp_path: Path) -> None:
        class FailingStore(MemoryStore):
            def sync(self) -> None:
                if disk.peers.exists() and DiskLog(self).recovery:
                    raise DiskFull("no room")

        disk = Disk(tmp_path, "a", FailingStore())
        disk.write_log(command(b"k", b"v"))
        disk.request("a")
        with pytest.raises(DiskFull):
            disk.recover()
        assert disk.peers.exists()

    def test_the_recovery_is_durable(self, tmp_path: Path) -> None:
        store = RocksStore.open(tmp_path / "store")
        disk = Disk(tmp_path, "a", store)
        disk.write_log(command(b"k", b"v"))
        disk.request("a")
        disk.recover()
        store.close()
        store = RocksStore.open(tmp_path / "store")
        disk = Disk(tmp_path, "a", store)
        assert disk.value(b"k") == b"v"
        assert [s.id for s in DiskLog(store).configuration.servers] == ["a"]
        store.close()


class Servers:
    """Running servers with these disks, on one network."""

    def __init__(self, disks: dict[str, Disk]) -> None:
        self.network = LocalNetwork()
        self.drivers: dict[str, RaftDriver] = {}
        for name, disk in disks.items():
            driver = RaftDriver(
                server_id=name,
                store=disk.store,
                machine=StateMachine(disk.store, report=log_failure),
                transport=self.network.transport(name),
                settings=RaftSettings(election_timeout_ms=200),
                rng=random.Random(name),
            )
            self.network.attach(name, driver.receive)
            self.drivers[name] = driver

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(driver.run()) for driver in self.drivers.values()]
            await asyncio.sleep(0)
            yield
            for task in tasks:
                task.cancel()

    async def leader(self, *names: str) -> RaftDriver:
        drivers = [self.drivers[name] for name in names]

        def agreed() -> bool:
            known = {driver.leader_id for driver in drivers}
            return len(known) == 1 and known <= set(names)

        await until(agreed)
        return self.drivers[drivers[0].leader_id]


@pytest.fixture
async def lost(tmp_path: Path) -> dict[str, Disk]:
    """The disks of a stopped cluster of three servers with some data."""
    disks = {name: Disk(tmp_path, name) for name in "abc"}
    for name, disk in disks.items():
        bootstrap(disk.store, THREE, ServerIdentity(name))
    servers = Servers(disks)
    async with servers.running():
        leader = await servers.leader("a", "b", "c")
        await leader.propose(encode_command(command(b"k", b"before").stamped(1)))
        last = leader.last_index
        await until(lambda: all(d.applied_index >= last for d in servers.drivers.values()))
    return disks


async def test_two_survivors_of_three_continue_and_ignore_the_third(
    lost: dict[str, Disk],
) -> None:
    """Scenario 32: the third server was left out, does not know it, and comes back."""
    for name in "ab":
        lost[name].request("a", "b")
        assert lost[name].recover()
    servers = Servers(lost)
    async with servers.running():
        leader = await servers.leader("a", "b")
        await leader.propose(encode_command(command(b"k", b"after").stamped(2)))
        await until(lambda: lost["a"].value(b"k") == lost["b"].value(b"k") == b"after")
        third = servers.drivers["c"]
        term = leader.term
        # It asks for votes again and again, and is ignored.
        asked = [servers.drivers[name]._state.core for name in "ab"]
        await until(lambda: sum(core.dropped_messages for core in asked) >= 6)
        assert third.leader_id == ""
        assert lost["c"].value(b"k") == b"before"
        assert (leader.is_leader, leader.term) == (True, term)


@pytest.mark.parametrize(
    ("extra_entries", "extra_term"),
    [
        pytest.param(1, 3, id="one-more-entry"),
        pytest.param(50, 3, id="more-entries-than-the-new-leader"),
        pytest.param(2, 7, id="of-a-term-that-the-others-missed"),
    ],
)
async def test_a_survivor_with_entries_that_the_new_leader_lacks_stops(
    tmp_path: Path, extra_entries: int, extra_term: int
) -> None:
    """The last leader c has applied its extra entries, so it would keep other data than a and b."""
    disks = {name: Disk(tmp_path, name) for name in "abc"}
    for disk in disks.values():
        disk.write_log(command(b"k", b"v"))
    data = encode_command(command(b"only-on-c", b"v").stamped(1))
    extra = [Entry(3 + n, extra_term, EntryKind.COMMAND, data) for n in range(extra_entries)]
    DiskLog(disks["c"].store).save(HardState(max(5, extra_term)), extra)
    for disk in disks.values():
        disk.request("a", "b", "c")
        assert disk.recover()
    servers = Servers(disks)
    late = servers.drivers.pop("c")
    async with servers.running():
        leader = await servers.leader("a", "b")
        for _ in range(5):
            await leader.propose(encode_command(command(b"k", b"after").stamped(2)))
        with pytest.raises(InvariantViolated, match="Move this server's data directory"):
            async with asyncio.timeout(5):
                await late.run()
    assert disks["c"].value(b"only-on-c") == b"v"


async def test_no_leader_is_elected_if_only_one_survivor_has_the_file(
    lost: dict[str, Disk], caplog: pytest.LogCaptureFixture
) -> None:
    """Scenario 32: a continues with a and b, but b has no file. They must not elect a leader."""
    lost["a"].request("a", "b")
    lost["a"].recover()
    del lost["c"]
    servers = Servers(lost)
    async with servers.running():
        cores = [driver._state.core for driver in servers.drivers.values()]
        await until(lambda: all(core.dropped_messages >= 3 for core in cores))
        assert [driver.leader_id for driver in servers.drivers.values()] == ["", ""]
    lines = [line for line in caplog.messages if "another cluster id" in line]
    for name, driver in servers.drivers.items():
        named = f"peer={driver.name_of(name)} peer_cluster={driver.cluster_id} "
        assert sum(named in line for line in lines) == 1


@pytest.mark.parametrize("earlier_lists", ["ax", "ax ay", "ab"])
async def test_a_recovery_that_no_entry_has_followed_does_not_count(
    lost: dict[str, Disk], earlier_lists: str
) -> None:
    for names in earlier_lists.split():
        lost["a"].request(*names)
        assert lost["a"].recover()
    for name in "ab":
        lost[name].request("b", "a")
        assert lost[name].recover()
    servers = Servers(lost)
    a, b, c = (driver.cluster_id for driver in servers.drivers.values())
    assert a == b != c
    async with servers.running():
        await (await servers.leader("a", "b")).barrier()


@pytest.mark.parametrize("progress", ["nothing", "begun", "installed"])
async def test_a_recovery_that_could_commit_nothing_does_not_count(
    lost: dict[str, Disk], progress: str
) -> None:
    """a wins and appends an entry. b's disk is full before that entry, or before a's snapshot."""
    data = encode_command(command(b"k", b"only on a").stamped(2))
    log = DiskLog(lost["a"].store)
    log.save(None, [Entry(log.last_index() + 1, log.hard_state.term, EntryKind.COMMAND, data)])
    for name in "ab":
        lost[name].request("a", "b")
        assert lost[name].recover()
    of_a, of_b = (DiskLog(lost[name].store) for name in "ab")
    vote = HardState(of_a.hard_state.term + 1, "a")
    of_a.save(vote, [Entry(of_a.last_index() + 1, vote.term, EntryKind.NOOP)])
    of_b.save(vote, [])
    if progress != "nothing":
        machine = StateMachine(lost["a"].store, report=log_failure)
        base = of_a.snapshot_meta()
        assert base is not None
        snapshots = FileSnapshots(lost["b"].raft / "snapshots")
        with closing(machine.snapshot()) as state:
            meta = write_snapshot(snapshots, replace(base, id="of-a"), machine.dump(state))
        of_b.begin_install(meta)
    if progress == "installed":
        StateMachine(lost["b"].store, report=log_failure).restore(snapshots.verified_chunks(meta))
        of_b.finish_install(meta)
    for name in "ab":
        lost[name].request("b", "a")
        assert lost[name].recover()
    servers = Servers(lost)
    a, b, c = (driver.cluster_id for driver in servers.drivers.values())
    assert a == b != c
    async with servers.running():
        await (await servers.leader("a", "b")).barrier()
        await until(lambda: lost["b"].value(b"k") == b"only on a")


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_recovery_that_an_entry_has_followed_counts(
    lost: dict[str, Disk], is_compacted: bool
) -> None:
    """Servers may have joined since, and a second recovery with the same list shuts them out."""
    disk = lost["a"]
    disk.request("a")
    disk.recover()
    servers = Servers({"a": disk})
    async with servers.running():
        await (await servers.leader("a")).barrier()
    log = DiskLog(disk.store)
    if is_compacted:
        log.compact(log.last_index())
    disk.request(content=json.dumps([peer("a", non_voter=False)]))
    assert disk.recover()
    assert DiskLog(disk.store).identity != log.identity


async def test_a_wiped_server_joins_a_recovered_cluster(
    lost: dict[str, Disk], tmp_path: Path
) -> None:
    lost["a"].request("a")
    lost["a"].recover()
    lost = {"a": lost["a"], "b": Disk(tmp_path, "b")}
    servers = Servers(lost)
    async with servers.running():
        leader = await servers.leader("a")
        await leader.barrier()
        await servers.drivers["b"].adopt_cluster(leader.cluster_id)
        change = AddLearner(id="b", address="b.example:8300", based_on=leader.configuration.index)
        await leader.change_configuration(change)
        await until(lambda: lost["b"].value(b"k") == b"before")


async def test_a_recovered_server_reads_its_cluster_id_from_disk(lost: dict[str, Disk]) -> None:
    lost["a"].request("a")
    lost["a"].recover()
    identity = DiskLog(lost["a"].store).identity
    assert identity is not None
    servers = Servers({"a": lost["a"]})
    assert servers.drivers["a"].cluster_id == identity.cluster_id != ""
    async with servers.running():
        await (await servers.leader("a")).propose(encode_command(command(b"n", b"1").stamped(3)))


def stop_in_migration(disk: Disk, stage: str) -> None:
    """Write the log of a server that stopped at this stage of a migration to an engine."""
    disk.write_log(command(b"k", b"raft"))
    if stage == "before":
        return
    log = DiskLog(disk.store)
    log_generation = LogGeneration(1, "lost", "log", LogPosition(3, 3))
    sealed = Configuration(THREE.servers, 3, log_generation)
    seal = Entry(3, 3, EntryKind.CONFIGURATION, encode_configuration(sealed))
    log.save(None, [seal, Entry(4, 4, EntryKind.NOOP)])
    if stage != "sealed":
        StateMachine(disk.store, report=log_failure).apply(log.entries(1, 4, 1 << 20))
        log.finish_install(SnapshotMeta("3-3", 3, 3, sealed))
    if stage == "engine":
        term = log_generation.first_term + 2
        data = encode_command(command(b"k", b"engine").stamped(1))
        log.save(HardState(term), [Entry(4, term, EntryKind.COMMAND, data)])


@pytest.mark.parametrize(
    "stages",
    [
        "engine engine",
        "engine cut",
        "engine sealed",
        "engine before",
        "cut sealed",
        "sealed before",
    ],
)
async def test_survivors_of_a_migration_continue_on_raft(stages: str, tmp_path: Path) -> None:
    disks = {name: Disk(tmp_path, name) for name in "ab"}
    for disk, stage in zip(disks.values(), stages.split(), strict=True):
        stop_in_migration(disk, stage)
        disk.request("a", "b")
        assert disk.recover()
    servers = Servers(disks)
    async with servers.running():
        leader = await servers.leader("a", "b")
        await leader.barrier()
        assert not leader.configuration.log_generation.engine
        latest = b"engine" if "engine" in stages else b"raft"
        assert disks["a"].value(b"k") == disks["b"].value(b"k") == latest

"""The life of a cluster over loopback sockets: servers create it, join it, fail and leave.

The tests write the gossip; everything else is real.
"""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest

from registry.calls.cluster import AutopilotCall, FactsCall, PeersCall
from registry.errors import Rejected
from registry.hooks import Batch, ExternalLog
from registry.raft.messages import VotingRole
from registry.raft.ready import RaftRole
from registry.raft.shell.disk import DiskLog
from registry.raft.shell.settings import RaftSettings
from registry.server.cluster import autopilot, peer_verifier
from registry.server.cluster.autopilot import DEFAULT_SETTINGS
from registry.server.peers.network import ServerNetwork
from registry.server.server import Server
from registry.state.base import ReadOptions
from registry.state.catalog.queries import ListNodes
from registry.state.kv import KvGet, KvSet
from registry.state.level import RaiseLevel
from registry.storage.memory import MemoryStore
from registry.testing.memory_engine import MemoryEngine
from registry.testing.ports import free_ports
from registry.values.members import Member, MemberStatus
from support.agents.hosts import LOCAL_POOL, attach, server_without_agent, settings_of
from support.gossip.pool import FakePool, server_id, server_member
from support.timing.waiting import until

SETTINGS = msgspec.structs.replace(DEFAULT_SETTINGS, server_stabilization_time_ns=1)


class SharedPool(FakePool):
    """One gossip pool for all servers, which reports every change to all of them."""

    def __init__(self) -> None:
        super().__init__()
        self.listeners: list[Server] = []
        self._engine = MemoryEngine()

    async def open_log(self, engine: str, name: str) -> ExternalLog:
        return self._engine.open(name)

    def tell(self, member: Member) -> None:
        if member.status is MemberStatus.REAPED:
            self.by_name.pop(member.name, None)
        else:
            self.put(member)
        for server in self.listeners:
            server.member_changed(member)

    def has_started(self) -> bool:
        return True

    def reconnect(self, member: Member) -> None: ...

    async def force_leave(self, name: str) -> None:
        known = self.by_name[name]
        self.tell(msgspec.structs.replace(known, status=MemberStatus.LEFT))


@pytest.fixture(autouse=True)
def next_level(monkeypatch: pytest.MonkeyPatch) -> None:
    """The servers pretend to have a level above the first, so that others can be older."""
    monkeypatch.setattr("registry.state.level.FEATURE_LEVEL", 2)
    monkeypatch.setattr("registry.server.writes.levels.WRITING_LEVEL", 2)


class Machine:
    """One server. The test provides its gossip."""

    def __init__(
        self,
        name: str,
        port: int,
        pool: SharedPool,
        *,
        expect: int,
        node_id: str = "",
        store: MemoryStore | None = None,
        reuses_id: bool = False,
        born_at: int = 1,
        engine: str = "",
        **tags: str,
    ) -> None:
        self.name = name
        self.id = node_id or server_id(name)
        self.address = f"127.0.0.1:{port}"
        tags = {"ft_level": "2"} | tags
        tags |= {"id": self.id} | ({"expect": str(expect)} if expect else {})
        self.member = server_member(name, address="127.0.0.1", port=port, tags=tags)
        self.store = store or MemoryStore()
        settings = settings_of(
            name,
            self.id,
            self.address,
            LOCAL_POOL,
            raft=RaftSettings(election_timeout_ms=400),
            reuses_id=reuses_id,
            born_at=born_at,
            autopilot=SETTINGS,
            bootstrap_expect=expect,
            first_engine=engine,
        )
        self.server = server_without_agent(
            settings, self.store, random.Random(name), open_log=pool.open_log
        )
        self.driver = self.server.driver
        attach(self.server, pool)
        pool.listeners.append(self.server)

    def roles(self) -> dict[str, VotingRole]:
        return {server.id: server.role for server in self.driver.configuration.servers}


class Cluster:
    def __init__(self, tasks: asyncio.TaskGroup) -> None:
        self.pool = SharedPool()
        self.machines: dict[str, Machine] = {}
        self._ports = iter(free_ports(5))
        self.group = tasks
        self.tasks: dict[str, asyncio.Task[None]] = {}

    def start(self, name: str, *, expect: int = 0, port: int = 0, **options: Any) -> Machine:
        port = port or next(self._ports)
        machine = Machine(name, port, self.pool, expect=expect, **options)
        self.machines[name] = machine
        self.tasks[name] = self.group.create_task(machine.server.run())
        self.pool.tell(machine.member)
        return machine

    def start_again(self, former: Machine, **options: Any) -> Machine:
        """Restart a killed server. It has its old id and store, unless `options` replace them."""
        port = int(former.address.rpartition(":")[2])
        kept = {"node_id": former.id, "store": former.store}
        return self.start(former.name, expect=3, port=port, **(kept | options))

    async def kill(self, name: str) -> None:
        self.pool.listeners.remove(self.machines[name].server)
        del self.machines[name]
        task = self.tasks.pop(name)
        task.cancel()
        await asyncio.wait([task])

    async def leader(self) -> Machine:
        def found() -> list[Machine]:
            known = {machine.driver.leader_id for machine in self.machines.values()}
            return [m for m in self.machines.values() if known == {m.id}]

        await until(lambda: bool(found()), "a leader that all agree on")
        return found()[0]


@pytest.fixture
async def cluster(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Cluster]:
    """Three servers that have created a cluster."""
    monkeypatch.setattr(autopilot, "HEALTH_INTERVAL_S", 0.05)
    monkeypatch.setattr(autopilot, "ACT_INTERVAL_S", 0.1)
    async with running() as cluster:
        for name in "abc":
            cluster.start(name, expect=3)
        await cluster.leader()
        yield cluster


@asynccontextmanager
async def running() -> AsyncIterator[Cluster]:
    async with asyncio.TaskGroup() as group:
        cluster = Cluster(group)
        try:
            yield cluster
        finally:
            for task in cluster.tasks.values():
                task.cancel()


async def test_three_servers_create_a_cluster_and_register(cluster: Cluster) -> None:
    leader = await cluster.leader()
    assert leader.roles() == {server_id(name): VotingRole.VOTER for name in "abc"}

    def registered() -> list[str]:
        _, nodes = ListNodes().run(leader.server.machine.reader)
        return [node.node for node in nodes]

    await until(lambda: registered() == ["a", "b", "c"])
    facts = await leader.server.ask(FactsCall())
    assert [server["Node"] for server in facts.configuration] == ["a", "b", "c"]


async def test_a_new_server_joins_catches_up_and_becomes_a_voter(cluster: Cluster) -> None:
    leader = await cluster.leader()
    await leader.server.write(KvSet(key=b"k", value=b"v"))
    late = cluster.start("d")
    await until(lambda: leader.roles().get(late.id) is VotingRole.VOTER, "the vote of d")
    result = await late.server.read(KvGet(key=b"k"), ReadOptions())
    assert result.value is not None
    assert result.value.value == b"v"


async def test_logs_and_errors_name_servers(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    monkeypatch.setattr(autopilot, "HEALTH_INTERVAL_S", 0.05)
    monkeypatch.setattr(autopilot, "ACT_INTERVAL_S", 0.1)
    async with running() as cluster:
        for name in "abc":
            cluster.start(name, expect=3)
        await cluster.leader()
        cluster.start("d")
        await until(lambda: "promoted a server to voter: server=d" in caplog.text)
        former = await cluster.leader()
        with pytest.raises(Rejected, match=f"^{former.name} cannot lead"):
            await former.driver.transfer(former.id)
        await cluster.kill(former.name)
        await until(lambda: f"raft peer is unreachable: peer={former.name} " in caplog.text)
        assert f"elected: payload={(await cluster.leader()).name} " in caplog.text
    assert [name for name in "abcd" if server_id(name) in caplog.text] == []


async def test_a_server_below_the_level_of_the_state_joins_after_its_upgrade(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    leader = await cluster.leader()
    await leader.server.proposer.propose(RaiseLevel(to=2))
    old = cluster.start("old", ft_level="1")
    await until(lambda: "server=old feature_level=1 needed=2" in caplog.text)
    cluster.pool.tell(old.member)
    assert old.id not in leader.roles()
    await cluster.kill(old.name)
    cluster.start_again(old)
    await until(lambda: leader.roles().get(old.id) is VotingRole.VOTER)
    assert caplog.text.count("kept out until it is upgraded") == 1


@pytest.mark.parametrize("returns_to_raft", [False, True])
async def test_a_new_server_joins_a_cluster_that_has_used_an_engine(
    returns_to_raft: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(autopilot, "HEALTH_INTERVAL_S", 0.05)
    monkeypatch.setattr(autopilot, "ACT_INTERVAL_S", 0.1)
    async with running() as cluster:
        for name in "abc":
            cluster.start(name, expect=3, engine="one")
        leader = await cluster.leader()
        await leader.server.write(KvSet(key=b"k", value=b"v"))
        assert leader.driver.configuration.log_generation.engine == "one"
        if returns_to_raft:
            await leader.driver.change_configuration(await leader.driver.prepare_seal(""))
        new = cluster.start("new")
        await until(lambda: new.roles().get(new.id) is VotingRole.VOTER)
        assert KvGet(key=b"k").run(new.store)[1] is not None


async def test_a_configured_id_is_reused_only_after_its_old_entry_is_removed(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    """R-10: its disk is gone, so it must not vote with its old identity."""
    caplog.set_level("INFO")
    leader = await cluster.leader()
    lost = next(machine for machine in cluster.machines.values() if machine is not leader)
    await cluster.kill(lost.name)
    await leader.server.write(KvSet(key=b"k", value=b"v"))
    back = cluster.start_again(lost, store=None, reuses_id=True)
    assert back.driver.is_quarantined
    await until(lambda: not back.driver.is_quarantined)
    assert "removing its old entry and joining as a new server" in caplog.text
    await until(lambda: "promoted a server to voter" in caplog.text)
    assert leader.roles()[back.id] is VotingRole.VOTER
    await until(lambda: back.driver.applied_index == leader.driver.applied_index)


@pytest.mark.parametrize(("born_at", "is_copy"), [(1, False), (2, True)])
async def test_a_copy_from_the_first_run_with_a_configured_id_is_noticed(
    cluster: Cluster, born_at: int, is_copy: bool
) -> None:
    leader = await cluster.leader()
    lost = next(machine for machine in cluster.machines.values() if machine is not leader)
    await cluster.kill(lost.name)
    first = cluster.start_again(lost, store=None, reuses_id=True)
    await until(lambda: first.id in first.roles())
    await cluster.kill(first.name)
    second = cluster.start_again(first, reuses_id=True, born_at=born_at)
    assert second.driver.is_quarantined is is_copy


async def test_no_crash_leaves_a_trusted_copy_with_its_old_term(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    former = await cluster.leader()
    await cluster.kill(former.name)
    term = (await cluster.leader()).driver.term
    write = MemoryStore.write
    trusted = []

    def write_and_reload(store: MemoryStore, batch: Batch) -> None:
        write(store, batch)
        after_a_crash = DiskLog(former.store)
        if after_a_crash.origin.born_at == 2:
            trusted.append(after_a_crash.hard_state)

    monkeypatch.setattr(MemoryStore, "write", write_and_reload)
    cluster.start_again(former, born_at=2)
    await until(lambda: bool(trusted), "the end of the quarantine")
    assert trusted[0].term >= term
    assert trusted[0].voted_for  # so it gives no vote in that term


async def test_a_wiped_server_cannot_help_a_server_that_lacks_the_latest_writes(
    cluster: Cluster,
) -> None:
    a = await cluster.leader()
    b, c = (machine for machine in cluster.machines.values() if machine is not a)
    await cluster.kill(b.name)
    await a.server.write(KvSet(key=b"k", value=b"v"))
    await cluster.kill(a.name)
    await cluster.kill(c.name)
    b = cluster.start_again(b)
    c = cluster.start_again(c, store=None, node_id=server_id("new"))
    # It campaigns without any answer.
    await until(lambda: b.driver.role is RaftRole.PRE_CANDIDATE)
    a = cluster.start_again(a)
    await until(lambda: a.roles().get(c.id) is VotingRole.VOTER and len(a.roles()) == 3)
    leader = await cluster.leader()
    assert (await leader.server.read(KvGet(key=b"k"), ReadOptions())).value.value == b"v"


async def test_the_leaders_of_two_clusters_keep_each_other_out(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A leader admits a server whose answer comes too late, which a busy machine could cause.
    monkeypatch.setattr(peer_verifier, "ANSWER_S", 30)
    leader = await cluster.leader()
    alone = Machine("d", free_ports(1)[0], SharedPool(), expect=1)
    cluster.tasks[alone.name] = cluster.group.create_task(alone.server.run())
    attach(alone.server, FakePool(alone.member))
    await until(lambda: alone.driver.is_leader)
    attach(alone.server, cluster.pool)
    cluster.pool.listeners.append(alone.server)
    cluster.pool.tell(alone.member)
    refusals = [f"because {each.name} has the data of another" for each in (alone, leader)]
    await until(lambda: all(each in caplog.text for each in refusals))
    assert alone.id not in leader.roles()
    assert leader.id not in alone.roles()


async def test_a_server_with_its_own_cluster_does_not_harm_another(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    """It was started with expect=1, lost its disk, and creates a cluster again."""
    leader = await cluster.leader()
    lost = next(machine for machine in cluster.machines.values() if machine is not leader)
    term = leader.driver.term
    await cluster.kill(lost.name)
    port = int(lost.address.rpartition(":")[2])
    alone = Machine(lost.name, port, SharedPool(), expect=1, node_id=server_id("new"))
    running = cluster.tasks[lost.name] = cluster.group.create_task(alone.server.run())
    attach(alone.server, FakePool(alone.member))
    await until(lambda: alone.driver.is_leader)
    # Now the servers find each other. Each leader keeps the other side out, unless its question
    # about the other's cluster fails. It then adds a learner, which must do no harm either.
    attach(alone.server, cluster.pool)
    cluster.pool.listeners.append(alone.server)
    cluster.pool.tell(alone.member)

    def has_judged(judge: Machine, other: Machine) -> bool:
        refusal = f"because {other.name} has the data of another"
        return refusal in caplog.text or other.id in judge.roles()

    await until(lambda: has_judged(leader, alone) and has_judged(alone, leader))
    for number in range(20):
        await leader.server.write(KvSet(key=b"k", value=b"%d" % number))
        await asyncio.sleep(0.05)
    assert (leader.driver.is_leader, leader.driver.term) == (True, term)
    assert leader.roles().get(alone.id) is not VotingRole.VOTER
    assert alone.roles().get(leader.id) is not VotingRole.VOTER
    assert not running.done()


async def test_every_server_returns_the_autopilot_report_of_the_leader(cluster: Cluster) -> None:
    leader = await cluster.leader()

    await until(lambda: leader.server.autopilot.report().healthy)
    for machine in cluster.machines.values():
        report = await machine.server.ask(AutopilotCall())
        assert report.failure_tolerance == 1
        assert [server.id for server in report.servers if server.leader] == [leader.id]
        assert [server.name for server in report.servers] == ["a", "b", "c"]


async def test_failed_servers_and_servers_that_left_are_removed(cluster: Cluster) -> None:
    leader = await cluster.leader()
    machines = {name: cluster.start(name) for name in "de"}
    for machine in machines.values():
        await until(lambda m=machine: leader.roles().get(m.id) is VotingRole.VOTER)  # type: ignore[misc]
    # A crash: gossip detects the failure, autopilot makes it leave, reconcile removes it from Raft.
    await cluster.kill("d")
    cluster.pool.tell(server_member("d", MemberStatus.FAILED))
    await until(lambda: server_id("d") not in leader.roles())
    # A graceful leave: gossip alone is not enough while the server still answers.
    cluster.pool.tell(server_member("e", MemberStatus.LEFT))
    await machines["e"].server.removed()
    await until(lambda: leader.roles().keys() == {server_id(name) for name in "abc"})
    assert leader.driver.is_leader


async def test_a_dead_leader_is_replaced_and_removed(cluster: Cluster) -> None:
    dead = await cluster.leader()
    await cluster.kill(dead.name)
    cluster.pool.tell(msgspec.structs.replace(dead.member, status=MemberStatus.FAILED))
    leader = await cluster.leader()
    new = cluster.start("new")
    cluster.pool.tell(new.member)
    await until(lambda: dead.id not in leader.roles())
    assert list(leader.roles().values()) == [VotingRole.VOTER] * 3
    await leader.server.write(KvSet(key=b"k", value=b"v"))


async def test_a_dead_voter_that_gossip_has_forgotten_blocks_no_command(cluster: Cluster) -> None:
    leader = await cluster.leader()
    await leader.server.proposer.propose(RaiseLevel(to=2))
    dead = next(each for each in cluster.machines.values() if each is not leader)
    await cluster.kill(dead.name)
    del cluster.pool.by_name[dead.name]  # as after a restart of the others
    cluster.pool.tell(leader.member)
    assert await leader.server.proposer.propose(RaiseLevel(to=2)) is True


async def test_servers_with_expect_0_wait() -> None:
    async with running() as cluster:
        a = cluster.start("a")
        b = cluster.start("b")
        for asking, asked in ((a, b), (b, a)):
            connection = await network_of(asking).pool.connect(asked.address)
            answer = await PeersCall().send(connection)
            assert (answer.server_id, answer.is_blank, answer.peers) == (asked.id, True, ())
            assert [server.id for server in answer.candidates] == [a.id, b.id]
        assert not await a.server.bootstrap.round()
        assert a.driver.is_blank


def network_of(machine: Machine) -> ServerNetwork:
    assert machine.server.network is not None
    return machine.server.network

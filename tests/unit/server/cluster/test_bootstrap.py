"""How a cluster starts: the decision of each server, and several servers that start together."""

import asyncio
import random
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from registry.calls.cluster import PeersAnswer
from registry.errors import Rejected, Unreachable
from registry.raft.membership import AddLearner
from registry.raft.messages import Configuration, Peer, VotingRole
from registry.raft.ready import RaftRole
from registry.raft.shell.driver import RaftDriver
from registry.raft.shell.settings import RaftSettings
from registry.server.cluster.bootstrap import (
    Bootstrap,
    BootstrapDecision,
    Conflict,
    Create,
    Join,
    Wait,
    candidates,
    decide,
    peers_answer,
)
from registry.server.peers.members import ServerMember, servers_of
from registry.server.skipped_entries import log_failure
from registry.state.machine import StateMachine
from registry.storage.memory import MemoryStore
from registry.values.members import Member, MemberStatus
from support.consensus.local_network import LocalNetwork
from support.gossip.pool import FakePool, server_id, server_member
from support.timing.waiting import until

ALIVE = MemberStatus.ALIVE
FAILED = MemberStatus.FAILED


def expecting(names: str, **tags: str) -> list[Member]:
    return [
        server_member(name, address=f"10.0.0.{ord(name)}", tags={"expect": "3"} | tags)
        for name in names
    ]


def seen(members: Sequence[Member]) -> list[ServerMember]:
    return servers_of(members, "dc1")


def blank(name: str, members: Sequence[Member], **changes: object) -> PeersAnswer:
    """The answer of a blank server that knows `members`."""
    fields: dict[str, object] = {
        "server_id": server_id(name),
        "cluster_id": "",
        "is_blank": True,
        "peers": (),
        "candidates": candidates(seen(members)),
    }
    return PeersAnswer(**(fields | changes))  # type: ignore[arg-type]


def answers(*given: PeersAnswer) -> dict[str, PeersAnswer]:
    return {answer.server_id: answer for answer in given}


ABC = expecting("abc")
PEER = (Peer(server_id("z"), "10.0.0.122:8300"),)


@pytest.mark.parametrize(
    ("members", "given", "expected"),
    [
        pytest.param(expecting("ab"), [blank("b", ABC)], Wait, id="too-few"),
        pytest.param(
            [*expecting("ab"), server_member("c", FAILED, expect="3")],
            [blank("b", expecting("ab"))],
            Wait,
            id="failed-ones-do-not-count",
        ),
        pytest.param(
            [*expecting("ab"), *expecting("c", nonvoter="1")],
            [blank("b", ABC), blank("c", ABC)],
            Wait,
            id="non-voters-do-not-count",
        ),
        pytest.param(expecting("bcd"), [blank(n, ABC) for n in "bcd"], Wait, id="self-not-shown"),
        pytest.param(ABC, [blank("b", ABC)], Wait, id="one-has-not-answered"),
        pytest.param(
            ABC, [blank("b", ABC), blank("c", expecting("abcd"))], Wait, id="one-knows-others"
        ),
        pytest.param(
            ABC,
            [blank("b", ABC), blank("c", ABC, is_blank=False)],
            Wait,
            id="one-has-voted-already",
        ),
        pytest.param(
            [*expecting("ab"), *expecting("c", expect="5")],
            [blank("b", ABC), blank("c", ABC)],
            Conflict,
            id="other-expectation",
        ),
        pytest.param(
            [*expecting("ab"), server_member("c", bootstrap="1")],
            [blank("b", ABC), blank("c", ABC)],
            Wait,
            id="one-bootstraps-alone",
        ),
        pytest.param(
            [*ABC, server_member("d", id=server_id("c"))],
            [blank("b", ABC), blank("c", ABC)],
            Conflict,
            id="same-id-twice",
        ),
        pytest.param(
            [*ABC, server_member("d", id="")],
            [blank("b", ABC), blank("c", ABC)],
            Conflict,
            id="without-id",
        ),
        pytest.param(
            ABC, [blank("b", ABC, is_blank=False, peers=PEER)], Join, id="a-cluster-is-there"
        ),
        pytest.param(
            [*expecting("ab"), server_member("z", bootstrap="1")],
            [blank("z", ABC, is_blank=False, peers=PEER)],
            Join,
            id="a-cluster-goes-before-a-conflict",
        ),
        pytest.param(
            ABC,
            [blank("b", ABC, peers=PEER, cluster_id="x"), blank("c", ABC, peers=PEER)],
            Conflict,
            id="two-clusters",
        ),
        pytest.param(ABC, [blank("b", ABC), blank("c", ABC)], Create, id="all-agree"),
        pytest.param(
            expecting("abcd"),
            [blank(name, expecting("abcd")) for name in "bcd"],
            Create,
            id="more-than-expected",
        ),
    ],
)
def test_the_decision_of_a_blank_server(
    members: list[Member], given: list[PeersAnswer], expected: type[BootstrapDecision]
) -> None:
    decision = decide(server_id("a"), 3, seen(members), answers(*given))
    assert isinstance(decision, expected), decision


def test_a_server_with_expect_0_only_joins() -> None:
    both = answers(blank("b", ABC), blank("c", ABC))
    assert isinstance(decide(server_id("a"), 0, seen(ABC), both), Wait)
    there = answers(blank("b", ABC, peers=PEER, cluster_id="x"))
    assert decide(server_id("a"), 0, seen(ABC), there) == Join("x")


OWN = server_member("a", address="10.0.0.97", bootstrap="1")
OF_A_CLUSTER = {"cluster": "5d3f6c2b-7e41-4c1d-9a55-0123456789ab"}
RIVAL = server_member("b", address="10.0.0.98", bootstrap="1")
ALONE = Create(Configuration((Peer(server_id("a"), "10.0.0.97:8300"),)))


@pytest.mark.parametrize(
    ("others", "given", "expected"),
    [
        pytest.param([], [], Create, id="alone"),
        pytest.param(expecting("bc"), [blank("b", ABC)], Create, id="the-others-expect-three"),
        pytest.param([RIVAL], [blank("b", ABC)], Conflict, id="another-has-the-flag"),
        pytest.param([RIVAL], [blank("b", ABC, peers=PEER)], Join, id="it-has-a-cluster-too"),
        pytest.param(expecting("b", **OF_A_CLUSTER), [], Wait, id="its-server-port-is-closed"),
        pytest.param(
            [server_member("b", FAILED, tags=OF_A_CLUSTER)], [], Create, id="it-has-failed"
        ),
        pytest.param(
            [server_member("old", address="10.0.0.97", bootstrap="1", tags=OF_A_CLUSTER)],
            [],
            Create,
            id="its-own-former-name",
        ),
    ],
)
def test_the_decision_of_a_server_with_bootstrap(
    others: list[Member], given: list[PeersAnswer], expected: type[BootstrapDecision]
) -> None:
    known = server_id("a"), 1, seen([OWN, *others]), answers(*given)
    decision = decide(*known)
    assert decision == ALONE if expected is Create else isinstance(decision, expected)
    assert isinstance(decide(*known, has_tried_joins=False), Join if expected is Join else Wait)


def test_founders_must_agree_on_the_log_engine() -> None:
    given = answers(blank("b", ABC, engine="etcd"), blank("c", ABC))
    assert decide(server_id("a"), 3, seen(ABC), given, "etcd") == Conflict(
        "c would keep the log on raft, and this server on etcd; give both the same log_engine "
        "and plugin settings"
    )


def test_a_search_in_the_log_engines_delays_a_new_cluster_but_no_join() -> None:
    own = server_id("a")
    ready = answers(blank("b", ABC), blank("c", ABC))
    searching = answers(blank("b", ABC), blank("c", ABC, engine=None))
    running = answers(blank("b", ABC, peers=PEER, cluster_id="x"))
    assert isinstance(decide(own, 3, seen(ABC), ready), Create)
    assert isinstance(decide(own, 3, seen(ABC), ready, None), Wait)
    assert isinstance(decide(own, 3, seen(ABC), searching), Wait)
    assert decide(own, 3, seen(ABC), running, None) == Join("x")


def test_all_servers_write_the_same_first_configuration() -> None:
    """R-58: the servers are sorted by id, and permanent non-voters are learners."""
    members = [*expecting("bca"), *expecting("d", nonvoter="1")]
    found = {
        decide(
            server_id(name),
            3,
            seen(members if name == "a" else members[::-1]),
            answers(*(blank(other, members) for other in "abcd" if other != name)),
        )
        for name in "abcd"
    }
    assert len(found) == 1
    (decision,) = found
    assert isinstance(decision, Create)
    servers = decision.configuration.servers
    assert [server.id for server in servers] == [server_id(name) for name in "abcd"]
    assert [server.role for server in servers] == [VotingRole.VOTER] * 3 + [VotingRole.LEARNER]


@dataclass
class Machine:
    """One blank server: a driver on the shared network, and its own view of the gossip pool."""

    driver: RaftDriver
    pool: FakePool
    bootstrap: Bootstrap


@dataclass
class Race:
    """Servers that start at the same time, and a network between them that a test can cut."""

    network: LocalNetwork = field(default_factory=LocalNetwork)
    machines: dict[str, Machine] = field(default_factory=dict)
    cut_off: set[str] = field(default_factory=set)
    #: Servers whose questions are lost, although they answer.
    mute: set[str] = field(default_factory=set)
    raft: RaftSettings = field(default_factory=lambda: RaftSettings(election_timeout_ms=300))
    questions: int = 0
    engine: str = ""

    def add(self, name: str, expect: int, *members: Member, reuses_id: bool = False) -> Machine:
        own = server_id(name)
        store = MemoryStore()
        driver = RaftDriver(
            server_id=own,
            store=store,
            machine=StateMachine(store, report=log_failure),
            transport=self.network.transport(own),
            settings=self.raft,
            rng=random.Random(name),
            reuses_id=reuses_id,
        )
        self.network.attach(own, driver.receive)
        pool = FakePool(*members)

        async def ask(address: str) -> PeersAnswer:
            (server,) = (s for s in servers_of(pool.members(), "dc1") if s.rpc_address == address)
            self.questions += 1
            if (
                {name, server.name} & self.cut_off
                or name in self.mute
                or server.name not in self.machines
            ):
                raise Unreachable(server.rpc_address, "cut off")
            other = self.machines[server.name]
            return peers_answer(
                other.driver,
                servers_of(other.pool.members(), "dc1"),
                run_id=other.bootstrap.run_id,
                founders=other.bootstrap.founders,
                engine=self.engine,
            )

        has_tried_joins = asyncio.Event()
        has_tried_joins.set()
        machine = Machine(
            driver,
            pool,
            Bootstrap(
                expect=expect,
                has_tried_joins=has_tried_joins,
                find_engine=AsyncMock(return_value=self.engine),
                consensus=driver,
                servers=lambda: servers_of(pool.members(), "dc1"),
                ask=ask,
                replace_former=self.replace_former,
                pauses_s=(0.01,),
            ),
        )
        self.machines[name] = machine
        return machine

    async def replace_former(self, answers: Collection[PeersAnswer]) -> None:
        raise AssertionError("no server lost its disk")

    def heal(self) -> None:
        self.cut_off.clear()

    def configurations(self) -> Mapping[str, Configuration]:
        return {name: machine.driver.configuration for name, machine in self.machines.items()}

    def leaders(self) -> list[str]:
        return [name for name, machine in self.machines.items() if machine.driver.is_leader]

    def agreed(self) -> bool:
        """Return whether all servers have the same leader and configuration.

        The log arrives later than the name of the leader.
        """
        known = {machine.driver.leader_id for machine in self.machines.values()}
        return len(known) == 1 and "" not in known and len(set(self.configurations().values())) == 1

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as group:
            tasks = []
            for machine in self.machines.values():
                tasks.append(group.create_task(machine.driver.run()))
                tasks.append(group.create_task(machine.bootstrap.run()))
            await asyncio.sleep(0)
            yield
            for task in tasks:
                task.cancel()


class TestRaces:
    async def test_three_servers_create_one_cluster(self) -> None:
        race = Race()
        for name in "abc":
            race.add(name, 3, *ABC)
        async with race.running():
            await until(race.agreed)
            # No server had to wait for several election timeouts.
            assert max(machine.driver.term for machine in race.machines.values()) <= 4

    async def test_no_cluster_is_created_while_one_server_is_cut_off(self) -> None:
        """Scenario 31: a server that does not answer may belong to a cluster already."""
        race = Race(cut_off={"c"})
        for name in "abc":
            race.add(name, 3, *ABC)
        async with race.running():
            await until(lambda: race.questions > 20)
            assert all(machine.driver.is_blank for machine in race.machines.values())
            race.heal()
            await until(race.agreed)

    async def test_a_server_with_a_configured_id_may_start_last(self) -> None:
        """The others list it already, but it has not lost its disk: they asked it in this run."""
        race = Race(mute={"c"})
        for name in "abc":
            race.add(name, 3, *ABC, reuses_id=True)
        drivers = {name: machine.driver for name, machine in race.machines.items()}
        async with race.running():
            await until(lambda: drivers["a"].leader_id != "" != drivers["b"].leader_id)
            assert drivers["c"].is_quarantined
            race.mute.clear()
            await until(race.agreed)
            assert not drivers["c"].is_quarantined

    async def test_servers_that_join_later_elect_the_first_server(self) -> None:
        """They cannot vote before they join. No server waits for an election timeout."""
        race = Race(mute={"b", "c"}, raft=RaftSettings(election_timeout_ms=60_000))
        for name in "abc":
            race.add(name, 3, *ABC)
        drivers = {name: machine.driver for name, machine in race.machines.items()}
        async with race.running():
            await until(lambda: drivers["a"].role is RaftRole.PRE_CANDIDATE)
            assert drivers["b"].is_blank
            race.mute.clear()
            await until(race.agreed, seconds=5)

    async def test_four_servers_do_not_create_two_clusters(self) -> None:
        """Scenario 31: a knows a, b and c; d knows b, c and d; three servers are expected."""
        race = Race()
        views = {"a": "abc", "b": "abcd", "c": "abcd", "d": "bcd"}
        for name, view in views.items():
            race.add(name, 3, *expecting(view))
        async with race.running():
            await until(lambda: race.questions > 20)
            assert all(machine.driver.is_blank for machine in race.machines.values())
            for machine in race.machines.values():
                for member in expecting("abcd"):
                    machine.pool.put(member)
                machine.bootstrap.members_changed()
            await until(race.agreed)
            assert len(race.configurations()["a"].servers) == 4

    async def test_different_expect_values_prevent_a_cluster(
        self, caplog: pytest.LogCaptureFixture
    ) -> None:
        """Scenario 31: the servers were started with different settings."""
        race = Race()
        members = [*expecting("ab"), *expecting("c", expect="2")]
        race.add("a", 3, *members)
        race.add("b", 3, *members)
        race.add("c", 2, *members)
        async with race.running():
            await until(lambda: race.questions > 20)
            assert all(machine.driver.is_blank for machine in race.machines.values())
        assert caplog.text.count("c has -bootstrap-expect=2, and this") == 2  # once per server

    async def test_a_late_server_with_an_empty_disk_joins(self) -> None:
        """Scenario 31: it expects three servers and sees three, but a cluster exists."""
        race = Race()
        for name in "abc":
            race.add(name, 3, *ABC)
        late = race.add("d", 3, *expecting("bcd"))
        race.cut_off.add("d")
        async with race.running():
            three = [race.machines[name].driver for name in "abc"]
            await until(lambda: sum(driver.is_leader for driver in three) == 1)
            race.heal()
            leader = next(driver for driver in three if driver.is_leader)
            await leader.barrier()
            await leader.change_configuration(
                AddLearner(
                    id=server_id("d"),
                    address="10.0.0.100:8300",
                    based_on=leader.configuration.index,
                )
            )
            await until(lambda: late.driver.configuration == leader.configuration)
            await until(lambda: late.driver.commit_index >= leader.configuration.index)
            assert late.driver.leader_id == leader.server_id

    async def test_a_server_adopts_the_id_of_a_recovered_cluster(self) -> None:
        race = Race()
        late = race.add("d", 0, *expecting("ad"))
        there = race.add("a", 0, *expecting("ad"))
        async with race.running():
            await there.driver.bootstrap(Configuration((Peer(server_id("a"), "10.0.0.97:8300"),)))
            await until(lambda: late.driver.cluster_id == there.driver.cluster_id != "")
            there.driver.campaign()
            await until(lambda: there.driver.is_leader)
            await there.driver.barrier()
            await there.driver.change_configuration(
                AddLearner(
                    id=server_id("d"),
                    address="10.0.0.100:8300",
                    based_on=there.driver.configuration.index,
                )
            )
            await until(lambda: late.driver.configuration == there.driver.configuration)

    async def test_on_an_engine_blank_servers_outlive_the_cluster_that_they_found(self) -> None:
        """They need an id of their own, or they would listen to its servers."""
        race = Race(engine="etcd", raft=RaftSettings(election_timeout_ms=60_000))
        former = race.add("d", 0, *expecting("d")).driver
        new = [race.add(name, 3, *expecting("abcd")) for name in "abc"]
        for machine in new:
            vars(machine.driver)["campaign"] = lambda: None  # a leader would open the engine
        async with race.running():
            await former.bootstrap(Configuration((Peer(server_id("d"), "10.0.0.100:8300"),)))
            await until(lambda: all(each.driver.cluster_id == former.cluster_id for each in new))
            for machine in new:
                machine.pool.put(replace(expecting("d")[0], status=FAILED))
            asked = race.questions
            await until(lambda: race.questions > asked + 30)
            assert all(each.driver.is_blank for each in new)  # it still answers
            race.cut_off.add("d")
            await until(lambda: any(each.driver.configuration.servers for each in new))
            await until(lambda: len({each.driver.cluster_id for each in new}) == 1)
            assert new[0].driver.cluster_id != former.cluster_id

    async def test_blank_servers_wait_for_their_cluster_and_follow_its_new_id(self) -> None:
        race = Race(raft=RaftSettings(election_timeout_ms=60_000))
        former, recovered = (race.add(name, 0, *expecting(name)).driver for name in "de")
        new = [race.add(name, 3, *expecting("abcd")) for name in "abc"]
        async with race.running():
            for driver in (former, recovered):
                await driver.bootstrap(Configuration((Peer(driver.server_id, "10.0.0.1:8300"),)))
            await until(lambda: {each.driver.cluster_id for each in new} == {former.cluster_id})
            for machine in new:
                machine.pool.put(replace(expecting("d")[0], status=FAILED))
            asked = race.questions
            await until(lambda: race.questions > asked + 30)
            assert all(each.driver.is_blank for each in new)
            for machine in new:
                machine.pool.put(*expecting("e"))
            await until(lambda: {each.driver.cluster_id for each in new} == {recovered.cluster_id})

    async def test_a_founder_drops_the_id_that_it_adopted_in_an_earlier_run(self) -> None:
        race = Race(cut_off={"a"})
        first, *_ = (race.add(name, 3, *ABC).driver for name in "abc")
        async with race.running():
            await first.adopt_cluster("lost")
            race.mute.update("bc")
            race.heal()
            await until(lambda: not first.is_blank)
            assert first.cluster_id != "lost"

    async def test_a_cancelled_bootstrap_leaves_the_server_blank(self) -> None:
        race = Race()
        machine = race.add("a", 0, *expecting("ad"))
        async with race.running(), asyncio.TaskGroup() as group:
            beginning = group.create_task(machine.driver.bootstrap(Configuration(PEER)))
            asyncio.get_running_loop().call_soon(beginning.cancel)  # before the first step
            await asyncio.wait([beginning])
            assert beginning.cancelled()
            await machine.driver.adopt_cluster("recovered")
            assert machine.driver.is_blank
            assert machine.driver.cluster_id == "recovered"

    async def test_a_server_with_data_refuses_to_bootstrap(self) -> None:
        race = Race()
        machine = race.add("a", 1, *expecting("a", expect="1"))
        async with race.running():
            await until(lambda: machine.driver.is_leader)
            with pytest.raises(Rejected):
                await machine.driver.bootstrap(Configuration(PEER))
            with pytest.raises(Rejected):
                await machine.driver.adopt_cluster("another")


async def test_a_member_change_ends_a_pause() -> None:
    race = Race()
    machine = race.add("a", 3, *expecting("a"))
    machine.bootstrap = Bootstrap(
        find_engine=AsyncMock(return_value=""),
        expect=3,
        has_tried_joins=asyncio.Event(),
        consensus=machine.driver,
        servers=lambda: servers_of(machine.pool.members(), "dc1"),
        ask=machine.bootstrap.ask,
        replace_former=race.replace_former,
        pauses_s=(600.0,),
    )
    for name in "bc":
        race.add(name, 3, *ABC)
    async with race.running():
        await until(lambda: race.questions >= 4)
        for member in ABC:
            machine.pool.put(member)
        machine.bootstrap.members_changed()
        await until(race.agreed)

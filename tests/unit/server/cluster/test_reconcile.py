"""The catalog and the Raft configuration follow the members: the rules and the reconciler."""

import asyncio
import io
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from registry.agent.gossip.consul_servers import CONSUL_SERVERS
from registry.errors import NotLeader, Unavailable
from registry.raft.membership import (
    AddLearner,
    ChangeAddress,
    ConfigChange,
    Remove,
    next_configuration,
)
from registry.raft.messages import Configuration, LogGeneration, Peer, VotingRole
from registry.server.cluster import reconcile
from registry.server.cluster.liveness import RECONNECT_S, Liveness
from registry.server.cluster.reconcile import (
    FIRST_CLIENT_WAIT_S,
    LocalServerFacts,
    Reconciler,
    catalog_command,
    raft_change,
)
from registry.server.peers.members import servers_of
from registry.server.restores import replace_state
from registry.state.backup.dump import write_dump
from registry.state.base import Command, Refused
from registry.state.catalog.commands import Register
from registry.state.catalog.queries import ListNodes
from registry.state.catalog.records import get_check, get_node, get_service
from registry.state.data_loss import MarkComplete, MarkIncomplete
from registry.state.sessions import SessionCreate, SessionList
from registry.testing.consensus import InstantBackend
from registry.values.catalog import Check, Service
from registry.values.members import Member, MemberStatus
from support.gossip.pool import (
    FakePool,
    client_member,
    consul_server_member,
    server_id,
    server_member,
)
from support.timing.waiting import until

FACTS = LocalServerFacts(
    node_id=server_id("a"),
    node_name="a",
    address="10.0.0.1",
    datacenter="dc1",
    server_port=8300,
    tagged_addresses={"lan": "10.0.0.1"},
    node_meta={"rack": "1"},
)
ALIVE = MemberStatus.ALIVE
LEAVING = MemberStatus.LEAVING
LEFT = MemberStatus.LEFT
FAILED = MemberStatus.FAILED
REAPED = MemberStatus.REAPED


def server(name: str, host: int, role: VotingRole = VotingRole.VOTER) -> Peer:
    return Peer(server_id(name), f"10.0.0.{host}:8300", role)


ALONE = Configuration((server("a", 1),), 1)


class PromptReconciler(Reconciler):
    """Has each member reviewed when it is handled, in place of the task of `Liveness`."""

    async def handle(self, member: Member) -> bool:
        self.liveness.member_changed(member)
        await self.liveness.review()
        return await super().handle(member)


@dataclass
class Cluster:
    """A state that commits at once, and a Raft configuration that can be changed."""

    backend: InstantBackend = field(default_factory=InstantBackend)
    configuration: Configuration = ALONE
    changes: list[ConfigChange] = field(default_factory=list)
    commands: list[Command] = field(default_factory=list)
    answering: list[str] = field(default_factory=list)
    barriers: int = 0
    error: Exception | None = None
    server_id: str = server_id("a")

    def __post_init__(self) -> None:
        self.can_detect_failures = asyncio.Event()
        self.can_detect_failures.set()

    async def propose(self, command: Command) -> Any:
        if self.error is not None:
            raise self.error
        self.commands.append(command)
        return await self.backend.write(command)

    async def barrier(self) -> None:
        self.barriers += 1

    async def change_configuration(self, change: ConfigChange) -> None:
        if self.error is not None:
            raise self.error
        following = next_configuration(self.configuration, change)
        self.configuration = replace(following, index=self.configuration.index + 1)
        self.changes.append(change)

    async def ping(self, members: object) -> list[str]:
        return self.answering

    def reconciler(self, pool: FakePool, **options: Any) -> Reconciler:
        options = {"on_server_added": lambda: None, "change_error": lambda change: None} | options
        return PromptReconciler(
            FACTS,
            self.backend.machine,
            self.propose,
            self,
            pool,
            foreign_servers=CONSUL_SERVERS,
            liveness=Liveness(self, pool, self.ping, options.get("monotonic", time.monotonic)),
            **options,
        )

    def status(self, node: str) -> str:
        check = get_check(self.backend.machine.reader, node, "serfHealth")
        return "none" if check is None else check.status

    def nodes(self) -> list[str]:
        _, nodes = ListNodes().run(self.backend.machine.reader)
        return [node.node for node in nodes]


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


async def test_a_live_client_becomes_a_node(cluster: Cluster) -> None:
    await cluster.reconciler(FakePool()).handle(client_member("c", address="10.0.0.7"))
    reader = cluster.backend.machine.reader
    node = get_node(reader, "c")
    assert node is not None
    assert (node.id, node.address, node.datacenter) == (server_id("c"), "10.0.0.7", "dc1")
    check = get_check(reader, "c", "serfHealth")
    assert check is not None
    assert (check.name, check.status) == ("Serf Health Status", "passing")
    assert check.output == "Agent alive and reachable"
    assert get_service(reader, "c", "consul") is None
    assert cluster.changes == []


async def test_a_node_stays_failed_until_its_checks_are_current(cluster: Cluster) -> None:
    alive = client_member("c")
    seen = []
    outdated = replace(alive, tags={**alive.tags, "outdated": "1"})
    for member in (alive, outdated, replace(alive, status=FAILED), outdated, alive):
        await cluster.reconciler(FakePool()).handle(member)
        seen.append(cluster.status("c"))
    assert seen == ["passing", "passing", "critical", "critical", "passing"]


@pytest.mark.parametrize("cause", ["left", "reaped", "renamed"])
async def test_a_session_with_only_a_ttl_outlives_its_member(cluster: Cluster, cause: str) -> None:
    reconciler = cluster.reconciler(FakePool())
    member = client_member("c")
    await reconciler.handle(member)
    for session in (
        SessionCreate(name="ttl", node="c", ttl_ns=10**11),
        SessionCreate(name="check", node="c", ttl_ns=10**11, node_checks=("serfHealth",)),
        SessionCreate(name="neither", node="c"),
    ):
        await cluster.propose(session)
    changes = {"left": {"status": LEFT}, "reaped": {"status": REAPED}, "renamed": {"name": "d"}}
    if cause == "renamed":  # a live node keeps its id
        await reconciler.handle(replace(member, status=FAILED))
    await reconciler.handle(replace(member, **changes[cause]))
    assert "c" not in cluster.nodes()
    _, sessions = SessionList().run(cluster.backend.machine.reader)
    assert [session.name for session in sessions] == ["ttl"]


async def test_a_live_server_becomes_a_node_a_service_and_a_learner(cluster: Cluster) -> None:
    added: list[bool] = []
    member = server_member("b", address="10.0.0.2")
    reconciler = cluster.reconciler(FakePool(member), on_server_added=lambda: added.append(True))
    await reconciler.handle(member)
    service = get_service(cluster.backend.machine.reader, "b", "consul")
    assert service is not None
    assert (service.name, service.port, service.tags) == ("consul", 8300, None)
    assert cluster.configuration.servers[1] == server("b", 2, VotingRole.LEARNER)
    assert added == [True]


async def test_the_leader_registers_itself_with_all_details(cluster: Cluster) -> None:
    await cluster.reconciler(FakePool()).handle(FACTS.as_member())
    node = get_node(cluster.backend.machine.reader, "a")
    assert node is not None
    assert (node.tagged_addresses, node.meta) == ({"lan": "10.0.0.1"}, {"rack": "1"})
    assert cluster.changes == []


@pytest.mark.parametrize(
    "member",
    [
        pytest.param(server_member("b", address="10.0.0.2"), id="server"),
        pytest.param(client_member("c"), id="client"),
        pytest.param(FACTS.as_member(), id="self"),
    ],
)
async def test_nothing_is_written_if_nothing_has_changed(cluster: Cluster, member: Member) -> None:
    reconciler = cluster.reconciler(FakePool(member))
    await reconciler.handle(member)
    written = len(cluster.commands), len(cluster.changes)
    await reconciler.handle(member)
    assert (len(cluster.commands), len(cluster.changes)) == written


@pytest.mark.parametrize(
    ("changed", "address", "node_id"),
    [
        pytest.param(
            client_member("c", address="10.0.0.77"), "10.0.0.77", server_id("c"), id="address"
        ),
        pytest.param(
            client_member("c", id=server_id("other")), "10.0.0.9", server_id("other"), id="id"
        ),
    ],
)
async def test_a_changed_address_or_id_is_written(
    cluster: Cluster, changed: Member, address: str, node_id: str
) -> None:
    reconciler = cluster.reconciler(FakePool())
    await reconciler.handle(client_member("c"))
    await reconciler.handle(client_member("c", FAILED))
    await reconciler.handle(changed)
    node = get_node(cluster.backend.machine.reader, "c")
    assert node is not None
    assert (node.address, node.id) == (address, node_id)
    assert cluster.status("c") == "passing"


async def test_details_registered_by_the_agent_are_kept(cluster: Cluster) -> None:
    reconciler = cluster.reconciler(FakePool())
    await reconciler.handle(client_member("c"))
    registered = Register(
        node="c",
        id=server_id("c"),
        address="10.0.0.9",
        datacenter="dc1",
        tagged_addresses={"wan": "1.2.3.4"},
        node_meta={"os": "linux"},
    )
    await cluster.backend.write(registered)
    await reconciler.handle(client_member("c", FAILED))
    await reconciler.handle(client_member("c", address="10.0.0.10"))
    node = get_node(cluster.backend.machine.reader, "c")
    assert node is not None
    assert node.address == "10.0.0.10"
    assert (node.tagged_addresses, node.meta) == ({"wan": "1.2.3.4"}, {"os": "linux"})


async def test_details_registered_just_before_the_command_are_kept(
    cluster: Cluster,
) -> None:
    """The leader had no node in the catalog when it created its command."""
    machine = cluster.backend.machine
    command = catalog_command(client_member("c"), machine.reader, FACTS, CONSUL_SERVERS)
    assert command is not None
    registered = Register(
        node="c", id=server_id("c"), address="10.0.0.9", node_meta={"os": "linux"}, datacenter="dc1"
    )
    await cluster.backend.write(registered)
    await cluster.backend.write(command)
    node = get_node(machine.reader, "c")
    assert node is not None
    assert node.meta == {"os": "linux"}
    assert cluster.status("c") == "passing"


async def test_a_machine_that_lost_its_disk_keeps_its_name_with_a_new_id(
    cluster: Cluster,
) -> None:
    """It came back before its failure was noticed, so its old node still has a passing check."""
    reconciler = cluster.reconciler(FakePool())
    await reconciler.handle(client_member("c"))
    await reconciler.handle(client_member("c", tags={"id": server_id("new")}))
    reader = cluster.backend.machine.reader
    node = get_node(reader, "c")
    assert node is not None
    assert node.id == server_id("new")
    assert cluster.status("c") == "passing"


@pytest.mark.parametrize("status", [FAILED, MemberStatus.REAPED])
async def test_a_leader_that_is_cut_off_postpones_verdicts(
    cluster: Cluster, status: MemberStatus
) -> None:
    reconciler = cluster.reconciler(FakePool())
    cluster.can_detect_failures.clear()
    assert await reconciler.handle(client_member("c"))
    await reconciler.handle(client_member("c", status))
    assert cluster.status("c") == "passing"


async def test_a_failed_node_recovers_by_answering(cluster: Cluster) -> None:
    reconciler = cluster.reconciler(FakePool())
    await reconciler.handle(client_member("c"))
    for cluster.answering, status in (([], "critical"), (["c"], "passing")):
        reconciler.liveness.agent_reported("c")
        await reconciler.handle(client_member("c", FAILED))
        assert cluster.status("c") == status


async def test_a_failed_member_becomes_critical_and_keeps_its_data(cluster: Cluster) -> None:
    reconciler = cluster.reconciler(FakePool())
    await reconciler.handle(client_member("c"))
    await reconciler.handle(client_member("c", FAILED, address="10.9.9.9"))
    check = get_check(cluster.backend.machine.reader, "c", "serfHealth")
    assert check is not None
    assert (check.status, check.output) == ("critical", "Agent not live or unreachable")
    node = get_node(cluster.backend.machine.reader, "c")
    assert node is not None
    assert node.address == "10.0.0.9"
    written = len(cluster.commands)
    await reconciler.handle(client_member("c", FAILED))
    assert len(cluster.commands) == written


@pytest.mark.parametrize("status", [LEFT, REAPED])
async def test_a_member_that_left_is_removed_from_catalog_and_raft(
    cluster: Cluster, status: MemberStatus
) -> None:
    reconciler = cluster.reconciler(FakePool())
    for member in (server_member("b", address="10.0.0.2"), client_member("c")):
        await reconciler.handle(member)
    assert cluster.nodes() == ["b", "c"]
    await reconciler.handle(server_member("b", status, address="10.0.0.2"))
    await reconciler.handle(client_member("c", status))
    assert cluster.nodes() == []
    assert cluster.configuration.servers == (server("a", 1),)


@pytest.mark.parametrize(
    "member",
    [
        pytest.param(client_member("c", FAILED), id="failed-unknown"),
        pytest.param(client_member("c", LEFT), id="left-unknown"),
        pytest.param(client_member("c", LEAVING), id="leaving"),
        pytest.param(client_member("c", role="proxy"), id="other-role"),
        pytest.param(client_member("c", dc="dc2"), id="other-datacenter"),
        pytest.param(server_member("b", segment="alpha"), id="server-of-a-segment"),
        pytest.param(server_member("b", port=0), id="unreadable-server"),
        pytest.param(server_member("a", LEFT), id="self-left"),
        pytest.param(server_member("A", REAPED), id="self-reaped"),
    ],
)
def test_members_that_need_no_change(cluster: Cluster, member: Member) -> None:
    assert catalog_command(member, cluster.backend.machine.reader, FACTS, CONSUL_SERVERS) is None
    assert raft_change(member, [member], cluster.configuration, FACTS) is None


THREE = Configuration((server("a", 1), server("b", 2), server("c", 3)), 7)


@pytest.mark.parametrize(
    ("member", "configuration", "expected"),
    [
        pytest.param(server_member("b", address="10.0.0.2"), THREE, None, id="all-is-right"),
        pytest.param(
            server_member("d", address="10.0.0.4"),
            THREE,
            AddLearner(id=server_id("d"), address="10.0.0.4:8300", based_on=7),
            id="new",
        ),
        pytest.param(
            server_member("b", address="10.0.0.22"),
            THREE,
            ChangeAddress(id=server_id("b"), address="10.0.0.22:8300", based_on=7),
            id="moved",
        ),
        pytest.param(
            server_member("d", address="10.0.0.2"),
            THREE,
            AddLearner(id=server_id("d"), address="10.0.0.2:8300", based_on=7),
            id="new-where-another-is-listed",
        ),
        pytest.param(
            server_member("b2", address="10.0.0.22", id=server_id("n")),
            THREE,
            None,
            id="two-live-members-with-one-id",
        ),
        pytest.param(
            server_member("b2", address="10.0.0.22", id=server_id("a")),
            THREE,
            None,
            id="the-id-of-the-leader",
        ),
        pytest.param(
            server_member("a", address="10.0.0.11"),
            THREE,
            ChangeAddress(id=server_id("a"), address="10.0.0.11:8300", based_on=7),
            id="the-leader-itself-moved",
        ),
        pytest.param(
            server_member("a", address="10.0.0.3"),
            THREE,
            ChangeAddress(id=server_id("a"), address="10.0.0.3:8300", based_on=7),
            id="the-leader-moved-where-another-was",
        ),
        pytest.param(
            server_member("b", FAILED, address="10.0.0.2"), THREE, None, id="failed-stays"
        ),
        pytest.param(server_member("d", id=""), THREE, None, id="without-an-id"),
        pytest.param(
            server_member("c", REAPED, address="10.0.0.3"),
            THREE,
            Remove(id=server_id("c"), based_on=7),
            id="reaped",
        ),
        pytest.param(server_member("e", LEFT), THREE, None, id="left-but-no-peer"),
    ],
)
def test_the_raft_change_for_a_server(
    member: Member, configuration: Configuration, expected: ConfigChange | None
) -> None:
    others = [server_member("a"), server_member("n", address="10.0.0.9")]
    assert raft_change(member, [*others, member], configuration, FACTS) == expected


async def test_servers_that_swapped_addresses_keep_their_votes(cluster: Cluster) -> None:
    cluster.configuration = THREE
    members = [server_member(name, address=f"10.0.0.{at}") for name, at in ("a2", "b3", "c1")]
    reconciler = cluster.reconciler(FakePool(*members))
    for member in members:
        await reconciler.handle(member)
        assert {s.role for s in cluster.configuration.servers} == {VotingRole.VOTER}
        assert len(cluster.configuration.servers) == 3
    assert cluster.configuration.servers == (server("a", 2), server("b", 3), server("c", 1))


async def test_a_second_server_with_bootstrap_is_added(cluster: Cluster) -> None:
    second = server_member("b", address="10.0.0.2", bootstrap="1")
    await cluster.reconciler(FakePool(server_member("a", bootstrap="1"), second)).handle(second)
    assert isinstance(cluster.changes[0], AddLearner)


async def test_a_renamed_server_is_not_removed_with_its_old_name(cluster: Cluster) -> None:
    cluster.configuration = THREE
    pool = FakePool(server_member("b2", address="10.0.0.2", id=server_id("b")))
    await cluster.reconciler(pool).handle(server_member("b", REAPED, address="10.0.0.2"))
    assert cluster.changes == []


ENGINE = LogGeneration(1, "postgres", "a-log")


class TestAfterATakeover:
    @pytest.mark.parametrize(
        ("make", "configuration", "kept"),
        [
            pytest.param(server_member, replace(ALONE, log_generation=ENGINE), 1, id="takeover"),
            pytest.param(
                server_member, replace(THREE, log_generation=ENGINE), 0, id="one-lost-server"
            ),
            pytest.param(server_member, ALONE, 0, id="raft"),
            pytest.param(client_member, replace(ALONE, log_generation=ENGINE), 0, id="client"),
        ],
    )
    async def test_the_sessions_of_a_node_whose_name_returns_with_a_new_id(
        self, cluster: Cluster, make: Callable[..., Member], configuration: Configuration, kept: int
    ) -> None:
        reconciler = cluster.reconciler(FakePool())
        await reconciler.handle(make("b", address="10.0.0.2"))
        await cluster.propose(SessionCreate(node="b", node_checks=("serfHealth",)))
        cluster.configuration = configuration
        await reconciler.handle(make("b", address="10.0.0.22", id=server_id("new")))
        reader = cluster.backend.machine.reader
        node = get_node(reader, "b")
        assert node is not None
        assert (node.id, node.address) == (server_id("new"), "10.0.0.22")
        assert cluster.status("b") == "passing"
        assert len(SessionList().run(reader)[1]) == kept

    @pytest.mark.parametrize("does_one_arrive", [True, False])
    async def test_the_grace_of_clients_begins_with_the_first_one(
        self, cluster: Cluster, does_one_arrive: bool, caplog: pytest.LogCaptureFixture
    ) -> None:
        before = FakePool(server_member("b", address="::2"), *map(client_member, "cd"))
        await cluster.reconciler(before).pass_over_all()
        cluster.configuration = replace(ALONE, log_generation=ENGINE)
        clock = [0.0]
        pool = FakePool(FACTS.as_member())
        reconciler = cluster.reconciler(pool, monotonic=lambda: clock[0])
        for clock[0] in (0.0, FIRST_CLIENT_WAIT_S / 2):
            await reconciler.pass_over_all()
        assert cluster.nodes() == ["a", "c", "d"]
        assert "no client agent has found the servers" in caplog.text
        if does_one_arrive:
            pool.put(client_member("c"))
        else:
            clock[0] = FIRST_CLIENT_WAIT_S
        await reconciler.pass_over_all()
        assert cluster.nodes() == ["a", "c", "d"]
        clock[0] += RECONNECT_S
        await reconciler.pass_over_all()
        assert cluster.nodes() == (["a", "c"] if does_one_arrive else ["a"])


class TestPasses:
    async def test_a_pass_handles_all_members_after_a_barrier(self, cluster: Cluster) -> None:
        pool = FakePool(FACTS.as_member(), client_member("c"), server_member("b", address="::2"))
        assert await cluster.reconciler(pool).pass_over_all()
        assert cluster.barriers == 1
        assert cluster.nodes() == ["a", "b", "c"]

    async def test_nodes_that_are_not_members_are_removed(self, cluster: Cluster) -> None:
        """The agents get the time to reconnect, whatever the number of passes."""
        clock = [0.0]
        pool = FakePool(FACTS.as_member(), client_member("c"), server_member("b", address="::2"))
        reconciler = cluster.reconciler(pool, monotonic=lambda: clock[0])
        await reconciler.pass_over_all()
        await cluster.backend.write(Register(node="outside", address="10.0.0.200"))
        await cluster.backend.write(
            Register(node="web", address="1.1.1.1", checks=(Check(name="ping", status="passing"),))
        )
        del pool.by_name["b"], pool.by_name["c"]
        for clock[0] in (1.0, 1.1, 1.2, RECONNECT_S):
            await reconciler.pass_over_all()
            assert cluster.nodes() == ["a", "b", "c", "outside", "web"]
        clock[0] += 1.0
        await reconciler.pass_over_all()
        assert cluster.nodes() == ["a", "outside", "web"]
        # Gossip may not have found a running server yet, so only autopilot may remove it.
        assert [s.id for s in cluster.configuration.servers] == [server_id("a"), server_id("b")]

    async def test_a_member_that_came_back_between_two_passes_is_kept(
        self, cluster: Cluster
    ) -> None:
        clock = [0.0]
        pool = FakePool(FACTS.as_member(), client_member("c"))
        reconciler = cluster.reconciler(pool, monotonic=lambda: clock[0])
        await reconciler.pass_over_all()
        member = pool.by_name.pop("c")
        await reconciler.pass_over_all()
        pool.put(member)
        clock[0] = RECONNECT_S
        await reconciler.pass_over_all()
        del pool.by_name["c"]
        await reconciler.pass_over_all()
        assert cluster.nodes() == ["a", "c"]

    async def test_a_pass_with_a_failure_returns_false(self, cluster: Cluster) -> None:
        reconciler = cluster.reconciler(FakePool(client_member("c")))
        cluster.error = Unavailable("another membership change is not committed yet; retry")
        assert not await reconciler.pass_over_all()
        cluster.error = None
        assert await reconciler.pass_over_all()

    async def test_a_deposed_leader_stops(self, cluster: Cluster) -> None:
        """Scenario 36: a deposed leader must not finish what it started."""
        cluster.error = NotLeader("b")
        with pytest.raises(NotLeader):
            await cluster.reconciler(FakePool(client_member("c"))).run()
        assert cluster.nodes() == []

    async def test_a_refusal_does_not_stop_the_others(
        self, cluster: Cluster, caplog: pytest.LogCaptureFixture
    ) -> None:
        impostor = client_member("A", id=server_id("x"))
        pool = FakePool(FACTS.as_member(), impostor, client_member("z"))
        assert await cluster.reconciler(pool).pass_over_all()
        assert cluster.nodes() == ["a", "z"]
        assert "member refused" in caplog.text


class TestRunning:
    async def run_until(self, reconciler: Reconciler, condition: Callable[[], bool]) -> None:
        async with asyncio.TaskGroup() as group:
            running = group.create_task(reconciler.run())
            await until(condition)
            running.cancel()

    async def test_member_events_are_handled_at_once(self, cluster: Cluster) -> None:
        pool = FakePool(FACTS.as_member())
        reconciler = cluster.reconciler(pool)
        async with asyncio.TaskGroup() as group:
            running = group.create_task(reconciler.run())
            await until(lambda: cluster.nodes() == ["a"])
            reconciler.member_changed(pool.put(client_member("c")))
            await until(lambda: cluster.status("c") == "passing")
            reconciler.member_changed(pool.put(client_member("c", FAILED)))
            await until(lambda: cluster.status("c") == "critical")
            reconciler.member_changed(client_member("c", REAPED))
            await until(lambda: cluster.nodes() == ["a"])
            assert cluster.barriers == 1  # no further pass was needed
            running.cancel()

    async def test_the_first_client_starts_the_grace_of_the_others(self, cluster: Cluster) -> None:
        await cluster.reconciler(FakePool(*map(client_member, "cd"))).pass_over_all()
        cluster.configuration, pool = replace(ALONE, log_generation=ENGINE), FakePool()
        reconciler = cluster.reconciler(pool, interval_s=3600)
        async with asyncio.TaskGroup() as group:
            running = group.create_task(reconciler.run())
            await until(lambda: reconciler._no_client_since)
            assert not reconciler.liveness.spared()
            reconciler.member_changed(pool.put(client_member("c")))
            await until(reconciler.liveness.spared)
            running.cancel()

    async def test_a_renamed_agent_gets_its_node_once_the_old_name_has_failed(
        self, cluster: Cluster
    ) -> None:
        pool = FakePool(client_member("old"), client_member("new", id=server_id("old")))
        reconciler = cluster.reconciler(pool, interval_s=3600)
        async with asyncio.TaskGroup() as group:
            running = group.create_task(reconciler.run())
            await until(lambda: len(cluster.commands) == 2)
            assert cluster.nodes() == ["old"]
            reconciler.member_changed(pool.put(client_member("old", FAILED)))
            await until(lambda: cluster.nodes() == ["new"])
            running.cancel()

    async def test_a_failed_step_is_repeated_soon(self, cluster: Cluster) -> None:
        cluster.error = Unavailable("retry")
        reconciler = cluster.reconciler(FakePool(client_member("c")), retry_s=0.001)
        async with asyncio.TaskGroup() as group:
            running = group.create_task(reconciler.run())
            await until(lambda: cluster.barriers > 1)
            cluster.error = None
            await until(lambda: cluster.nodes() == ["c"])
            running.cancel()

    async def test_passes_repeat(self, cluster: Cluster) -> None:
        reconciler = cluster.reconciler(FakePool(), interval_s=0.001)
        await self.run_until(reconciler, lambda: cluster.barriers >= 3)

    async def test_a_full_event_queue_causes_an_earlier_pass(
        self, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(reconcile, "EVENTS_MAX", 2)
        pool = FakePool()
        reconciler = cluster.reconciler(pool)
        async with asyncio.TaskGroup() as group:
            running = group.create_task(reconciler.run())
            await until(lambda: cluster.barriers == 1)
            for name in ("c", "d", "e", "f"):
                reconciler.member_changed(pool.put(client_member(name)))
            assert reconciler.dropped == 2
            await until(lambda: cluster.nodes() == ["c", "d", "e", "f"])
            running.cancel()

    async def test_a_server_that_does_not_lead_ignores_events(self, cluster: Cluster) -> None:
        reconciler = cluster.reconciler(FakePool())
        reconciler.member_changed(client_member("c"))
        await self.run_until(reconciler, lambda: cluster.barriers == 1)
        assert cluster.nodes() == []


def test_reconcile_does_not_promote_learners() -> None:
    """Only autopilot promotes: a learner that is a live member stays a learner."""
    configuration = Configuration((server("a", 1), server("b", 2, VotingRole.LEARNER)), 3)
    member = server_member("b", address="10.0.0.2")
    assert raft_change(member, [member], configuration, FACTS) is None


def test_a_server_that_returns_during_a_pass_keeps_its_vote() -> None:
    configuration = Configuration((server("a", 1), server("b", 2)), 3)
    before, now = (server_member("b", status, address="10.0.0.2") for status in (LEFT, ALIVE))
    assert isinstance(raft_change(before, [before], configuration, FACTS), Remove)
    assert raft_change(before, [now], configuration, FACTS) is None


class TestAfterConsul:
    @pytest.fixture
    async def restored(self, cluster: Cluster) -> Cluster:
        """The catalog of a Consul snapshot: the server "old", and the clients "c" and "d"."""
        source = InstantBackend()
        serf = (Check(check_id="serfHealth", name="s", status="passing"),)
        service = Service(id="consul", name="consul", meta={"version": "1.8.4"})
        old = Register(node="old", id=server_id("old"), address="10.0.0.100", checks=serf)
        await source.write(replace(old, service=service))
        for name in "cd":
            await source.write(
                Register(node=name, id=server_id(name), address="10.0.0.9", checks=serf)
            )
        dump = io.BytesIO(b"".join(write_dump(source.machine.reader)))
        assert await replace_state(cluster.backend.write, dump) is None
        await cluster.backend.write(MarkComplete(loss_index=cluster.backend.machine.restore_index))
        return cluster

    async def test_no_orphan_is_judged_while_the_catalog_is_cold(self, restored: Cluster) -> None:
        await restored.backend.write(MarkIncomplete(cause="rebuild"))
        clock = [0.0]
        pool = FakePool(FACTS.as_member(), client_member("c"))
        reconciler = restored.reconciler(pool, monotonic=lambda: clock[0])
        for clock[0] in (0.0, 100 * RECONNECT_S):
            await reconciler.pass_over_all()
        assert restored.nodes() == ["a", "c", "d", "old"]

    @pytest.mark.parametrize("status", [ALIVE, LEAVING, FAILED, LEFT])
    async def test_a_consul_server_is_neither_peer_nor_node(
        self, restored: Cluster, status: MemberStatus
    ) -> None:
        old = consul_server_member("old", status)
        assert servers_of([old], "dc1") == []
        await restored.reconciler(FakePool(FACTS.as_member(), old)).handle(old)
        assert (restored.changes, restored.nodes()) == ([], ["c", "d"])

    @pytest.mark.parametrize("status", [None, ALIVE, FAILED])
    async def test_a_server_that_has_moved_in_place_keeps_its_node(
        self, restored: Cluster, status: MemberStatus | None
    ) -> None:
        restored.configuration = Configuration((server("a", 1), server("old", 100)), 3)
        outdated = [consul_server_member("old", status)] if status else []
        reconciler = restored.reconciler(FakePool(FACTS.as_member(), client_member("c"), *outdated))
        await reconciler.pass_over_all()
        with patch.object(reconciler.liveness, "verdict", lambda member: member.status):
            for member in outdated:
                await reconciler.handle(member)
        check = get_check(restored.backend.machine.reader, "old", "serfHealth")
        assert check.status == ("critical" if status is FAILED else "passing")

    @pytest.mark.parametrize("client", ["c", "of-another-fleet"])
    async def test_the_nodes_wait_for_the_switch_and_then_the_old_servers_go(
        self, restored: Cluster, client: str
    ) -> None:
        clock = [0.0]
        pool = FakePool(FACTS.as_member())
        reconciler = restored.reconciler(pool, monotonic=lambda: clock[0], interval_s=3600)
        for clock[0] in (0.0, 100 * RECONNECT_S):
            await reconciler.pass_over_all()
        assert restored.nodes() == ["a", "c", "d", "old"]
        async with asyncio.TaskGroup() as group:
            barriers = restored.barriers
            running = group.create_task(reconciler.run())
            await until(lambda: restored.barriers > barriers)
            reconciler.member_changed(pool.put(client_member(client)))
            await until(lambda: restored.nodes() == sorted({"a", "c", "d", client}))
            running.cancel()
        clock[0] += RECONNECT_S
        await reconciler.pass_over_all()
        assert restored.nodes() == ["a", client]


async def test_independent_clients_share_a_commit(cluster: Cluster) -> None:
    members = [*map(client_member, "cdeCf"), client_member("g", id=server_id("f"))]
    reconciler = cluster.reconciler(FakePool(*members, server_member("a"), client_member("h")))
    commits = [""]

    async def propose(command: Any) -> Refused:
        commits[-1] += command.node
        await asyncio.sleep(0)
        commits.append("")
        return Refused("only counted")

    reconciler.propose = propose
    await reconciler.pass_over_all()
    assert list(filter(None, commits)) == ["cde", "Cf", "g", "a", "h"]

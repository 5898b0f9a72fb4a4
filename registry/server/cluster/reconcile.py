"""Keeps the catalog and the Raft configuration in step with the gossip pool.

A live member gets a node with a passing check in the catalog. A live server is also added to the
Raft configuration as a learner, which autopilot promotes later. The check of a failed member
becomes critical, but its node stays. A member that left, or that the pool has forgotten, is removed
from both. A foreign server (`ForeignServers`) is never part of either. `liveness` decides when the
catalog follows the news that a member is absent.

The leader does this for each member event. It also checks all members when it gains leadership and
every minute, because events can be lost: the queue is bounded, and no leader handles the events
between two leaderships.

    pool ──events─> queue ┐
                          ├─> plan (what differs from the state?) ──> proposals, in batches
    pool ──members every minute─┘

`catalog_command` and `raft_change` are the rules, as pure functions. `Reconciler` performs them.
The proposals of a deposed leader fail (R-68).

Source: gossip.md, section 12.5; consensus.md, R-43, R-56, R-65.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import replace

from registry.api_objects.diagnostics import AbsentNode
from registry.calls.cluster import AbsentNodesCall
from registry.errors import NotLeader, RegistryError, StorageError
from registry.membership.agent_tags import CLIENT_ROLE, OUTDATED_TAG, SYNC_FAILS, is_client
from registry.membership.merge_rules import ForeignServers
from registry.raft.membership import AddLearner, ChangeAddress, ConfigChange, Remove, find_server
from registry.raft.messages import Configuration
from registry.runtime.tasks import is_set_within, task_group
from registry.server.cluster.liveness import Liveness
from registry.server.consensus import ClusterConsensus
from registry.server.long_reads import read_on_snapshot
from registry.server.peers.members import (
    MemberPool,
    ServerMember,
    lone_server,
    server_of,
    servers_of,
)
from registry.state.base import Command, Refused, WriteCommand
from registry.state.catalog.commands import Deregister, DeregisterMember, Register
from registry.state.catalog.queries import ListNodes
from registry.state.catalog.records import COMPLETE_TOPIC, fold, get_check, get_node, get_service
from registry.state.data_loss import last_loss
from registry.state.level import FEATURE_LEVEL
from registry.state.machine import StateMachine
from registry.state.topics import ALL
from registry.storage.store import Reader
from registry.values.catalog import CRITICAL, PASSING, SERF_CHECK_ID, Check, Node, Service, Weights
from registry.values.members import Member, MemberStatus
from registry.values.telemetry.recorder import NullRecorder, Recorder, timed

logger = logging.getLogger("registry.server.reconcile")

SERF_CHECK_NAME = "Serf Health Status"
ALIVE_OUTPUT = "Agent alive and reachable"
FAILED_OUTPUT = "Agent not live or unreachable"
SYNC_FAILS_OUTPUT = "Agent cannot report its checks; its log has the cause"

#: Name and id of the service that every server registers for itself.
SERVER_SERVICE = "consul"

#: Time between two passes over all members.
PASS_INTERVAL_S = 60.0

#: Pause before a pass over all members is repeated after a failure.
RETRY_S = 2.0

#: On a log engine, all servers may have been replaced at once. The leader then keeps the nodes of
#: missing client agents until the first client has found the new servers, but at most this long.
FIRST_CLIENT_WAIT_S = 30 * 60.0

#: If all servers were replaced, sessions get this extra time for agents to find the new servers.
FIND_SERVERS_S = 120.0

#: The most members in the queue of gossip events. Further events are dropped, and a pass over all
#: members makes up for them.
EVENTS_MAX = 4096

#: This many client agents are handled at the same time, so that their proposals share a commit.
_MEMBERS_AT_ONCE = 64


class LocalServerFacts(msgspec.Struct, frozen=True):
    """The identity of this server as the catalog shows it."""

    node_id: str
    node_name: str
    address: str  # IP address without port
    datacenter: str
    server_port: int
    tagged_addresses: Mapping[str, str] = msgspec.field(default_factory=dict)
    node_meta: Mapping[str, str] = msgspec.field(default_factory=dict)
    feature_level: int = FEATURE_LEVEL

    def as_member(self) -> Member:
        """This server as a member of a gossip pool."""
        return lone_server(
            name=self.node_name,
            node_id=self.node_id,
            address=self.address,
            port=0,
            rpc_port=self.server_port,
            feature_level=self.feature_level,
            datacenter=self.datacenter,
        )


# Rules


def catalog_command(
    member: Member, reader: Reader, facts: LocalServerFacts, foreign: ForeignServers
) -> Command | None:
    """The next catalog change that `member` needs, or None if the catalog is up to date."""
    server = server_of(member)
    is_foreign = foreign.has_tags(member.tags)
    if server is None and not (is_foreign or is_client(member.tags)):
        return None
    if member.tags.get("dc") != facts.datacenter or (server is not None and server.segment):
        return None
    node = get_node(reader, member.name)
    if member.status.is_gone or is_foreign:
        if node is None or _is_self(member.name, facts):
            return None
        return DeregisterMember(node=node.node)
    if member.status is MemberStatus.ALIVE:
        if member.tags.get(OUTDATED_TAG) == SYNC_FAILS:
            return _set_check(node, _serf_check(CRITICAL, SYNC_FAILS_OUTPUT), reader)
        if OUTDATED_TAG in member.tags and node is not None and _failed(node, reader) is None:
            return None  # the node stays failed until its agent has written its current checks
        was_replaced = node is not None and node.node == member.name and _has_other_id(node, member)
        # A new node can take over a name only if the old node's check is critical. So first mark
        # the old node as failed.
        failed = _failed(node, reader) if was_replaced else None
        return failed or _alive(member, server, node, reader, facts)
    if member.status is MemberStatus.FAILED:
        return _failed(node, reader)
    return None


def succession_command(
    member: Member, reader: Reader, configuration: Configuration
) -> Register | None:
    """After a takeover of a log engine, free an old server's node name for its replacement.

    The command only clears the node's id. `catalog_command` would mark the node as failed, which
    would end its sessions.
    """
    is_server = server_of(member) is not None and member.status is MemberStatus.ALIVE
    node = (
        get_node(reader, member.name) if is_server and configuration.log_generation.name else None
    )
    if node is None or not _has_other_id(node, member) or find_server(configuration, node.id):
        return None
    if get_service(reader, node.node, SERVER_SERVICE) is None:
        return None
    return Register(
        node=node.node, address=node.address, datacenter=node.datacenter, keep_node_details=True
    )


def _has_other_id(node: Node, member: Member) -> bool:
    """Return whether a machine lost its disk and came back with the same name and a new id.

    The pool has only one member per name, so the catalog's node with the old id must be gone.
    """
    return bool(node.id) and fold(node.id) != fold(member.tags.get("id", ""))


def _is_self(name: str, facts: LocalServerFacts) -> bool:
    return fold(name) == fold(facts.node_name)


def _alive(
    member: Member,
    server: ServerMember | None,
    node: Node | None,
    reader: Reader,
    facts: LocalServerFacts,
) -> Register | None:
    is_self = _is_self(member.name, facts)
    wanted = Register(
        node=member.name,
        id=member.tags.get("id", ""),
        address=member.address,
        datacenter=facts.datacenter,
        tagged_addresses=dict(facts.tagged_addresses) if is_self else None,
        node_meta=dict(facts.node_meta) if is_self else None,
        # An agent registers the other details of its node itself. Gossip knows only the address,
        # and must not erase those details, even if they enter the log just before this command.
        keep_node_details=True,
        service=None if server is None else _server_service(member, server),
        checks=(_serf_check(PASSING, ALIVE_OUTPUT),),
    )
    return None if node is not None and _is_registered(wanted, node, reader) else wanted


def _failed(node: Node | None, reader: Reader) -> Register | None:
    return _set_check(node, _serf_check(CRITICAL, FAILED_OUTPUT), reader)


def _set_check(node: Node | None, check: Check, reader: Reader) -> Register | None:
    if node is None or _has_check(node, check, reader):
        return None
    return Register(node=node.node, skip_node_update=True, checks=(check,))


def _has_check(node: Node, wanted: Check, reader: Reader) -> bool:
    check = get_check(reader, node.node, wanted.check_id)
    return check is not None and (check.status, check.output) == (wanted.status, wanted.output)


def _serf_check(status: str, output: str) -> Check:
    return Check(check_id=SERF_CHECK_ID, name=SERF_CHECK_NAME, status=status, output=output)


def _server_service(member: Member, server: ServerMember) -> Service:
    return Service(
        id=SERVER_SERVICE,
        name=SERVER_SERVICE,
        port=server.port,
        meta={
            "raft_version": str(server.raft_version),
            "serf_protocol_current": str(member.protocol_current),
        },
        weights=Weights(1, 1),
    )


def _is_registered(wanted: Register, node: Node, reader: Reader) -> bool:
    """Return whether the catalog already has everything that gossip knows about this member."""
    if (node.id, node.address) != (wanted.id, wanted.address):
        return False
    if not _has_check(node, wanted.checks[0], reader):
        return False
    if (service := wanted.service) is None:
        return True
    found = get_service(reader, node.node, SERVER_SERVICE)
    return found is not None and (found.port, found.meta) == (service.port, service.meta)


def raft_change(
    member: Member,
    members: Sequence[Member],
    configuration: Configuration,
    facts: LocalServerFacts,
) -> ConfigChange | None:
    """The change that the Raft configuration needs for `member`, or None if it is correct."""
    server = server_of(member)
    if server is None or server.datacenter != facts.datacenter or server.segment or not server.id:
        return None
    present = [each for each in servers_of(members, facts.datacenter) if not each.status.is_gone]
    others = [other for other in present if other.name != server.name]
    has_own_id = server.id == facts.node_id
    has_own_name = _is_self(server.name, facts)
    if server.status is MemberStatus.ALIVE:
        # Ignore another member that claims our id, even if gossip does not list us as alive yet.
        return None if has_own_id and not has_own_name else _joining(server, others, configuration)
    if not server.status.is_gone or find_server(configuration, server.id) is None:
        return None
    if has_own_id or has_own_name:
        return None  # a leader does not remove itself because of gossip
    # The server may have a new name, or may have returned since `member` was read.
    is_present = any(each.id == server.id for each in present)
    return None if is_present else Remove(id=server.id, based_on=configuration.index)


def _joining(
    server: ServerMember, others: Sequence[ServerMember], configuration: Configuration
) -> AddLearner | ChangeAddress | None:
    """Add a new server as a learner, or update the address of a server that has moved.

    A server keeps its vote wherever it comes back: it is known by its id, which is stored with its
    data. A server that lost its data comes back with a new id, as a new learner (R-10).
    """
    based_on = configuration.index
    address = server.rpc_address
    if any(other.id == server.id and other.status is MemberStatus.ALIVE for other in others):
        return None  # two live servers have this id; `AddressBook` logs the conflict
    entry = find_server(configuration, server.id)
    if entry is not None:
        if entry.address == address:
            return None
        return ChangeAddress(id=server.id, address=address, based_on=based_on)
    return AddLearner(id=server.id, address=address, based_on=based_on)


def orphans(reader: Reader, members: Sequence[Member]) -> list[Node]:
    """The catalog nodes with a gossip check that are not in the pool (any more), by name."""
    known = {fold(member.name) for member in members}
    _, nodes = ListNodes().run(reader)
    return [node for node in nodes if _is_orphan(reader, node.node, known)]


def _is_orphan(reader: Reader, node: str, known: set[str]) -> bool:
    return fold(node) not in known and get_check(reader, node, SERF_CHECK_ID) is not None


def _is_foreign_node(reader: Reader, node: Node, foreign: ForeignServers) -> bool:
    """Whether the node is a server of another program, which came here in a restored snapshot."""
    service = get_service(reader, node.node, SERVER_SERVICE)
    return service is not None and foreign.has_service(service)


def orphan_member(node: Node, facts: LocalServerFacts) -> Member:
    """Return a made-up member for a node that gossip does not list, so that it can be removed.

    It is described as a client even if it was a server, so the Raft configuration stays as it is:
    the server may be running although gossip has not found it yet. Autopilot decides about servers,
    and protects the quorum (R-63).
    """
    tags = {"dc": facts.datacenter, "role": CLIENT_ROLE, "id": node.id}
    return Member(node.node, node.address, 0, tags, MemberStatus.REAPED)


def batches(members: Iterable[Member]) -> Iterator[list[Member]]:
    """Divide the members, in order, into groups whose changes do not depend on each other.

    Each server gets its own group, because Raft takes one change at a time. Members with the same
    id, or names that differ only in case, concern the same node.
    """
    batch: list[Member] = []
    taken: set[str] = set()
    for member in members:
        keys = {fold(member.name), fold(member.tags.get("id") or member.name)}
        fits = is_client(member.tags) and len(batch) < _MEMBERS_AT_ONCE and not keys & taken
        if batch and not (fits and is_client(batch[0].tags)):
            yield batch
            batch = []
            taken = set()
        batch.append(member)
        taken |= keys
    if batch:
        yield batch


# Performing the changes


@dataclass(eq=False)
class Reconciler:
    """Keeps the catalog and Raft in step with the gossip pool while this server leads."""

    facts: LocalServerFacts
    machine: StateMachine
    #: Raises `NotLeader` once this server does not lead.
    propose: WriteCommand
    consensus: ClusterConsensus
    pool: MemberPool
    #: Called after a learner was added, because autopilot may then remove a dead server (R-63).
    on_server_added: Callable[[], None]
    #: Returns why a gossip claim is not accepted; see `registry.server.cluster.peer_verifier`.
    change_error: Callable[[ConfigChange], str | None]
    foreign_servers: ForeignServers
    liveness: Liveness
    interval_s: float = PASS_INTERVAL_S
    retry_s: float = RETRY_S
    monotonic: Callable[[], float] = time.monotonic
    recorder: Recorder = field(default_factory=NullRecorder)

    def __post_init__(self) -> None:
        self._events: dict[str, Member] = {}  # by name: the latest event of each member
        self._is_pass_due = False
        self._wake = asyncio.Event()
        self._is_running = False
        self._no_client_since: float | None = None  # since when no client agent is in the pool
        self._awaits_switch = False  # whether the clients are still in a Consul cluster's pool
        self._has_refusals = False  # whether a command was refused since the last pass began
        self._too_old: set[str] = set()  # names of the servers already logged as too old
        #: The number of events that did not fit into the queue.
        self.dropped = 0

    def member_changed(self, member: Member) -> None:
        """Queue a member event. Never waits. Does nothing while this server does not lead."""
        if not self._is_running:
            return
        if member.name not in self._events and len(self._events) >= EVENTS_MAX:
            self.dropped += 1
            self._is_pass_due = True
        else:
            self._events.pop(member.name, None)  # move it to the end of the queue
            self._events[member.name] = member
        self._wake.set()

    def request_pass(self) -> None:
        """Check all members soon, because the state or the pool has changed as a whole."""
        self._is_pass_due = True
        self._wake.set()

    async def run(self) -> None:
        """Run until cancelled. Raises `NotLeader` if leadership ends before the cancellation."""
        self._events.clear()
        self._no_client_since = None
        self._is_running = True
        loop = asyncio.get_running_loop()
        try:
            while True:
                with timed(self.recorder, "leader.reconcile"):
                    is_done = await self.pass_over_all()
                next_pass = loop.time() + (self.interval_s if is_done else self.retry_s)
                await self._handle_events(next_pass)
        finally:
            self._is_running = False

    async def follow_restores(self) -> None:
        """Check all members after each restore, and when the agents have refilled the catalog."""
        while True:
            with self.machine.topics.waiting((ALL, COMPLETE_TOPIC)) as restored:
                await restored.event.wait()
            self.request_pass()

    async def _handle_events(self, until: float) -> None:
        """Handle gossip events until the next pass over all members is due.

        A failed event brings that pass forward.
        """
        loop = asyncio.get_running_loop()
        while not self._is_pass_due and loop.time() < until:
            self._wake.clear()
            while self._events:
                batch = next(batches(self._events.values()))
                for member in batch:
                    del self._events[member.name]
                awaits_client = self._awaits_switch or self._no_client_since is not None
                if awaits_client and is_client(batch[0].tags):
                    self.request_pass()
                if not await self._handle_all(batch):
                    until = min(until, loop.time() + self.retry_s)
            if not await is_set_within(self._wake, until - loop.time()):
                break

    async def pass_over_all(self) -> bool:
        """Handle all members and all orphaned nodes. Returns whether everything succeeded.

        It starts with a barrier: the state of a leader that lags behind would show false
        differences.
        """
        self._is_pass_due = self._has_refusals = False
        with timed(self.recorder, "leader.barrier"):
            await self.consensus.barrier()
        members = self.pool.members()
        for member in members:
            self.liveness.member_changed(member)
        is_done = await self._handle_all(members)
        return await self._deregister_orphans() and is_done

    async def _handle_all(self, members: Iterable[Member]) -> bool:
        is_done = True
        for batch in batches(members):
            async with task_group() as group:
                tasks = [group.create_task(self.handle(member)) for member in batch]
            is_done &= all(task.result() for task in tasks)
        return is_done

    async def _deregister_orphans(self) -> bool:
        """Remove the catalog nodes that gossip does not list, once `liveness` declares them gone.

        A new leader's pool may not have found the other members yet, and their sessions and locks
        must survive that.

        After the restore of a foreign (Consul) snapshot, the clients stay in the foreign pool until
        this cluster joins it, however long that takes. So orphans are kept until the first client
        appears. The foreign servers' nodes are then removed at once.
        """
        members = self.pool.members()
        foreign = self.foreign_servers

        def read(reader: Reader) -> tuple[list[Node], list[Node], list[Node]]:
            unknown = orphans(reader, members)
            servers = [node for node in unknown if get_service(reader, node.node, SERVER_SERVICE)]
            return unknown, servers, [n for n in servers if _is_foreign_node(reader, n, foreign)]

        # In the background, because it reads every node of the catalog.
        unknown, servers, old_servers = await read_on_snapshot(self.machine.snapshot(), read)
        old_servers = [node for node in old_servers if not self._is_peer(node.id)]
        has_switched = any(is_client(member.tags) for member in members)
        self._awaits_switch = not has_switched and 0 < len(old_servers) < len(unknown)
        # After a loss of data, keep all nodes: their agents may not have found these servers yet.
        if self._awaits_switch or last_loss(self.machine.reader).is_incomplete:
            self.liveness.set_orphans(())
            return True
        now = self.monotonic()
        if self._awaits_first_client(0 if has_switched else len(unknown) - len(servers), now):
            unknown = servers
        # Read the members again: some may have joined during the background read.
        known = {fold(member.name) for member in self.pool.members()}
        missing = [orphan_member(n, self.facts) for n in unknown if fold(n.node) not in known]
        at_once = {node.node for node in old_servers if has_switched}
        self.liveness.set_orphans([member for member in missing if member.name not in at_once])
        return await self._handle_all(missing)

    def _is_peer(self, node_id: str) -> bool:
        """Whether the id is in the Raft configuration.

        This is true for a server converted from Consul, even while gossip and the catalog still
        show it as foreign.
        """
        return find_server(self.consensus.configuration, node_id) is not None

    def _awaits_first_client(self, missing: int, now: float) -> bool:
        """Whether to keep waiting for the first client agent (see `FIRST_CLIENT_WAIT_S`).

        `missing` is the number of clients in the catalog if the pool has none, else 0.
        """
        if not missing or not self.consensus.configuration.log_generation.name:
            self._no_client_since = None
            return False
        if self._no_client_since is None:
            self._no_client_since = now
        elif now - self._no_client_since >= PASS_INTERVAL_S:
            logger.warning(
                "no client agent has found the servers; correct their retry_join, or run "
                "`registry join` with the address of one of them: clients=%d",
                missing,
            )
        return now - self._no_client_since < FIRST_CLIENT_WAIT_S

    def grace_s(self, nodes: Iterable[str]) -> dict[str, float]:
        """On a log engine, return extra session time for nodes that gossip does not list yet."""
        if not self.consensus.configuration.log_generation.name:
            return {}
        known = {fold(member.name) for member in self.pool.members()}
        reader = self.machine.reader
        return {node: FIND_SERVERS_S for node in nodes if _is_orphan(reader, node, known)}

    async def absent_nodes(self, call: AbsentNodesCall) -> list[AbsentNode]:
        if not self.consensus.is_leader:
            raise NotLeader(self.consensus.leader_id)
        reader = self.machine.reader
        spared = self.liveness.spared()
        checks = ((each, get_check(reader, each.node, SERF_CHECK_ID)) for each in spared)
        return [each for each, check in checks if check and check.status == PASSING]

    async def handle(self, member: Member) -> bool:
        """Make the changes that `member` needs. Returns False if they must be tried again."""
        with timed(self.recorder, "leader.reconcileMember"):
            return await self._handle(member)

    async def _handle(self, member: Member) -> bool:
        if self.foreign_servers.has_tags(member.tags) and self._is_peer(member.tags.get("id", "")):
            if member.status is MemberStatus.ALIVE:
                return True
            # A Raft peer that still has Consul's tags, and is not alive. Treat it as a client, so
            # that its node is marked as failed and not removed as foreign.
            member = replace(member, tags={**member.tags, "role": CLIENT_ROLE})
        try:
            verdict = self.liveness.verdict(member)
            # A server that has left loses its vote at once, even if `restart_grace` keeps its
            # services.
            is_raft_due = member.status in (verdict, MemberStatus.LEFT, MemberStatus.ALIVE)
            if is_raft_due and not await self._change_raft(member):
                return False
            if verdict is None:
                return True
            is_only_pinged = verdict is MemberStatus.ALIVE and member.status is not verdict
            member = replace(member, status=verdict)
            if is_only_pinged:
                await self._revive(member)
                return True
            # Twice, because the first command may only clear away an older node with the same name.
            for _ in range(2):
                reader = self.machine.reader
                command = catalog_command(member, reader, self.facts, self.foreign_servers)
                if command is not None:
                    configuration = self.consensus.configuration
                    command = succession_command(member, reader, configuration) or command
                if command is None or not await self._write(member, command):
                    break
        except NotLeader, StorageError:
            raise
        except RegistryError as error:
            logger.warning("could not reconcile a member: member=%s error=%s", member.name, error)
            return False
        return True

    async def _revive(self, member: Member) -> None:
        """Mark a node that answers pings as alive, without using its outdated gossip data."""
        reader = self.machine.reader
        check = _serf_check(PASSING, ALIVE_OUTPUT)
        if command := _set_check(get_node(reader, member.name), check, reader):
            await self._write(member, command)

    async def _change_raft(self, member: Member) -> bool:
        """Update the Raft configuration for a member. Returns False if this must be retried."""
        server = server_of(member)
        if server is None or not self._may_concern_raft(server):
            return True
        change = raft_change(member, self.pool.members(), self.consensus.configuration, self.facts)
        if change is None or (isinstance(change, AddLearner) and self._keeps_out(server)):
            return True
        if reason := self.change_error(change):
            logger.debug("ignored a gossip claim: member=%s reason=%s", member.name, reason)
            return isinstance(change, AddLearner)  # tried again when the server answers
        await self.consensus.change_configuration(change)
        text = "raft configuration changed: member=%s change=%s address=%s"
        logger.info(text, member.name, change.__struct_config__.tag, server.rpc_address)
        if isinstance(change, AddLearner):
            self.on_server_added()
        return True

    def _keeps_out(self, server: ServerMember) -> bool:
        """Whether the server's feature level is lower than the state needs."""
        needed = self.machine.cluster_level
        is_too_old = server.feature_level < needed
        if is_too_old and server.name not in self._too_old:
            self._too_old.add(server.name)
            logger.error(
                "a server is kept out until it is upgraded: server=%s feature_level=%d needed=%d",
                server.name,
                server.feature_level,
                needed,
            )
        return is_too_old

    def _may_concern_raft(self, server: ServerMember) -> bool:
        """Rule out a server cheaply, before the slow comparison with all other members.

        Gossip may list thousands of forged servers.
        """
        configuration = self.consensus.configuration
        if find_server(configuration, server.id) is not None:
            return True
        change = AddLearner(id=server.id, address=server.rpc_address, based_on=configuration.index)
        return server.status is MemberStatus.ALIVE and not self.change_error(change)

    async def _write(self, member: Member, command: Command) -> bool:
        """Propose the command. Returns False if it was refused."""
        result = await self.propose(command)
        if isinstance(result, Refused):
            # A second try would be refused too. The next pass checks whether it is still needed.
            logger.error("member refused: member=%s reason=%s", member.name, result.reason)
            self._has_refusals = True
            return False
        if self._has_refusals and member.status is not MemberStatus.ALIVE:
            self.request_pass()  # this node may have held the name or the id of a refused member
        word = _WORDS[MemberStatus.LEFT if isinstance(command, Deregister) else member.status]
        logger.info("%s: member=%s", word, member.name)
        return True


_WORDS = {
    MemberStatus.ALIVE: "member joined, marking health alive",
    MemberStatus.FAILED: "member failed, marking health critical",
    MemberStatus.LEFT: "deregistering member",
}

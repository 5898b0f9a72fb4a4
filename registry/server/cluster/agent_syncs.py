"""The leader's side of anti-entropy: tells agents when to sync, and hears what they cannot sync.

Each node has an *epoch*, a value that changes whenever the catalog may have lost the node's
records. Its agent keeps a `SyncReportCall` open, which returns when the epoch differs from the last
synced epoch. So an agent that was cut off misses nothing. Reports are kept only in memory, and a
new leader starts a new epoch.

These calls need no token, because they must work when the tokens are gone. They change no record.
The caller proves that it is the node's member of the gossip pool. A name and an address would prove
less: all programs of a host share them.
"""

import asyncio
import math
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import chain, islice

from msgspec.structs import astuple, replace

from registry.api_objects.diagnostics import HOST_FAULTS, BlockedRecord
from registry.api_objects.keys import TokensInUse
from registry.calls.syncs import (
    BLOCKED_MAX,
    FIRST_REPORT_WAIT_S,
    REPORT_WAIT_S,
    STOPS_START,
    TEXT_MAX,
    AgentProof,
    AgentTokensCall,
    BlockedRecordsCall,
    Epoch,
    OwnRecords,
    OwnRecordsCall,
    StartObstaclesCall,
    SyncReportCall,
    TokenKind,
    spread_s,
)
from registry.errors import NotLeader, Rejected, TooLarge
from registry.membership.agent_tags import OUTDATED_TAG, PROOF_TAG, is_client, proof_tag
from registry.runtime.tasks import is_set_within
from registry.server.cluster.former_indexes import FormerIndexes
from registry.server.consensus import ClusterConsensus
from registry.server.host import ReplicatedState
from registry.state.acl.grants import PERMISSIONS_TOPIC
from registry.state.acl.tables import acl_index, token_with_secret
from registry.state.base import ReadOptions, max_index
from registry.state.catalog.records import (
    INSTANCES,
    adjusted_index,
    adjusted_topic,
    checks_of_node,
    fold,
    get_node,
    node_topic,
    services_of_node,
)
from registry.state.data_loss import last_loss
from registry.state.recent_changes import LEADERSHIP
from registry.storage.store import Reader
from registry.values.catalog import Check
from registry.values.members import Member, MemberStatus
from registry.values.sizes import limits
from registry.values.steering import is_drain
from registry.values.telemetry.publisher import Publisher

#: If a reporting agent's node is not in the catalog, the answer waits this long for it to be added.
NODE_WAIT_S = 1.0

#: The most entries in the list of records that agents could not sync to the catalog.
LISTED_MAX = 2000

#: Tokens that are looked up in one iteration of the event loop.
TOKENS_BATCH = 200

#: A live agent counts as silent after this time without a report. The shorter time applies if its
#: gossip tag says that the catalog has outdated checks.
SILENT_S, OUTDATED_SILENT_S = 1.5 * REPORT_WAIT_S, 10.0

#: The time allowed for the first report after an agent's start, a lost connection or an election.
UNCONNECTED_S = 15.0

#: A catalog check with one of these types and no definition was written by the node's agent.
_AGENT_CHECK_TYPES = frozenset(
    ("alias", "docker", "grpc", "h2ping", "http", "maintenance", "script", "tcp", "ttl", "udp")
)


@dataclass(eq=False)
class AgentSyncs:
    consensus: ClusterConsensus
    state: ReplicatedState
    #: Makes the leader register a member.
    reconcile: Callable[[Member], None]

    def __post_init__(self) -> None:
        #: Publishes the name of each agent that sends a report.
        self.reported = Publisher[str]()
        # Part of each `Epoch` id, so that the id changes with every leadership. The term alone is
        # not enough, because a start from an old disk repeats terms.
        self._run_id = uuid.uuid4().hex
        self._former_indexes = FormerIndexes(self.state)
        self._members: dict[str, Member] = {}
        #: By node: the time of its report, and the records that it could not sync.
        self._blocked: dict[str, tuple[float, tuple[BlockedRecord, ...]]] = {}
        #: By node: when its agent last sent a sync report, joined, changed or disconnected. The
        #: agent's silence is measured from then.
        self._heard_at_s: dict[str, float] = {}
        #: The nodes whose agents have reported in this term and are still connected. The value
        #: identifies the latest call, so that the cancellation of an older call does not remove the
        #: node.
        self._connected: dict[str, object] = {}
        self._tokens: dict[str, dict[TokenKind, str]] = {}
        self._refusals: dict[str, str] = {}
        self._failed_watches: dict[str, list[str]] = {}
        self._pending_restarts: dict[str, str] = {}
        self._term = -1
        self._term_began_s = 0.0
        #: By node, the id of the last epoch in which its agent has synced.
        self._synced_in: dict[str, str] = {}
        #: The monotonic time at which an agent last left the list of `unsynced_agents` by syncing.
        self.last_arrival_s = -math.inf
        #: Set when `unsynced_agents` may have changed.
        self.changed = asyncio.Event()

    def member_changed(self, member: Member) -> None:
        known = self._members.get(member.name)
        is_new = known is None or not _must_report(known)
        if is_new or (known != member and member.name in self._connected):
            self._heard_at_s[member.name] = time.monotonic()
        has_restarted = known and known.tags.get(PROOF_TAG) != member.tags.get(PROOF_TAG)
        if has_restarted or member.status is MemberStatus.REAPED:
            self._connected.pop(member.name, None)
            self._tokens.pop(member.name, None)
            self._refusals.pop(member.name, None)
            self._failed_watches.pop(member.name, None)
            self._pending_restarts.pop(member.name, None)
            self._synced_in.pop(member.name, None)
        self._members[member.name] = member
        self.changed.set()
        if member.status.is_gone:
            self._blocked.pop(member.name, None)
        if member.status is MemberStatus.REAPED:
            del self._members[member.name], self._heard_at_s[member.name]

    async def report(self, call: SyncReportCall) -> Epoch:
        name = (await self._proven(call.proof)).name
        self.reported.publish(name)
        self._note_term()
        self._heard_at_s[name] = time.monotonic()
        self._connected[name] = mark = object()
        self._note_blocked(name, call.blocked)
        self._tokens[name] = {kind: it for kind, it in call.tokens.items() if len(it) <= TEXT_MAX}
        self._refusals[name] = call.refusal[:TEXT_MAX]
        self._failed_watches[name] = [it[:TEXT_MAX] for it in call.failed_watches[:BLOCKED_MAX]]
        self._pending_restarts[name] = _listed(call.pending_restart)
        await self._former_indexes.note(call.former_index)
        epoch = self._epoch(name)
        if not epoch.needs_sync_after(call.synced) and self._synced_in.get(name) != epoch.id:
            self._synced_in[name] = epoch.id
            self.last_arrival_s = time.monotonic()
            self.changed.set()
        if epoch == call.synced:
            try:
                await self._wait_for_change(name, REPORT_WAIT_S)
            except asyncio.CancelledError:
                if self._connected.get(name) is mark:
                    del self._connected[name]
                    self._heard_at_s[name] = time.monotonic()
                raise
        member = self._members.get(name)
        if member and member.status is MemberStatus.ALIVE and not self._epoch(name).node_index:
            self.reconcile(member)
            await self._wait_for_change(name, NODE_WAIT_S)
        return self._epoch(name)

    async def own_records(self, call: OwnRecordsCall) -> OwnRecords:
        member = await self._proven(call.proof)
        reader = self.state.machine.reader
        if not _owns_node(reader, member):
            return OwnRecords()
        checks = {
            each.check_id: each.service_id
            for each in checks_of_node(reader, member.name)
            if each.type in _AGENT_CHECK_TYPES and each.definition == Check().definition
            if not is_drain(each)
        }
        services = services_of_node(reader, member.name)
        adjustments = {each.id: each.adjusted.by for each in services if each.adjusted}
        return OwnRecords(checks, adjustments)

    async def blocked_records(self, call: BlockedRecordsCall) -> list[BlockedRecord]:
        await self.state.read_barrier(ReadOptions())
        limits.validate_sizes(call)
        service = fold(call.service)
        found = self._reported_records()
        wanted = (each for each in found if not service or fold(each.service) == service)
        if service:
            return list(islice(chain(self._silent_hosts(service), wanted), LISTED_MAX))
        return list(islice(chain(wanted, self._unchecked()), LISTED_MAX))

    async def start_obstacles(self, call: StartObstaclesCall) -> list[BlockedRecord]:
        await self.state.read_barrier(ReadOptions())
        await self._wait_for_first_report(call.node)
        reported = (each for each in self._reported_records() if each.node == call.node)
        return [each for each in reported if each.error.endswith(STOPS_START)]

    async def _wait_for_first_report(self, name: str) -> None:
        """Wait up to `FIRST_REPORT_WAIT_S` if a live agent has not reported to this leader yet."""
        self._note_term()
        member = self._members.get(name)
        if member is None or not _must_report(member) or name in self._connected:
            return
        has_reported = asyncio.Event()

        def note(reporter: str) -> None:
            if reporter == name:
                has_reported.set()

        self.reported.subscribe(note)
        try:
            await is_set_within(has_reported, FIRST_REPORT_WAIT_S)
        finally:
            self.reported.unsubscribe(note)

    def faulty_files(self) -> list[BlockedRecord]:
        """Return one record for each faulty file, plugin or watch that an agent has reported."""
        files = (each for each in self._reported_records() if each.kind in HOST_FAULTS)
        return list({(it.node, it.kind, it.id): it for it in islice(files, LISTED_MAX)}.values())

    def failed_watches(self) -> list[tuple[str, str]]:
        """Return the node and the place of each watch whose last run has failed."""
        self._note_term()
        reported = (
            (name, it) for name, it in self._failed_watches.items() if name in self._connected
        )
        found = ((name, place) for name, places in reported for place in dict.fromkeys(places))
        return list(islice(found, LISTED_MAX))

    def pending_restarts(self) -> list[tuple[str, str]]:
        """Return each node that has settings that wait for a restart, with their names."""
        self._note_term()
        reported = self._pending_restarts.items()
        found = ((node, names) for node, names in reported if names and node in self._connected)
        return sorted(islice(found, LISTED_MAX))

    def _reported_records(self) -> Iterator[BlockedRecord]:
        oldest_s = time.monotonic() - 2 * REPORT_WAIT_S
        return (each for at_s, all_ in self._blocked.values() if at_s > oldest_s for each in all_)

    def tokens_by_node(self) -> dict[str, dict[TokenKind, str]]:
        """The tokens in the last report of each live agent."""
        reported = self._tokens.items()
        alive = MemberStatus.ALIVE
        return {name: tokens for name, tokens in reported if self._members[name].status is alive}

    async def agent_tokens(self, call: AgentTokensCall) -> TokensInUse:
        await self.state.read_barrier(ReadOptions())
        judged = {*self.silent_agents(), *self._connected}
        complete = all(name in judged for name, it in self._members.items() if _must_report(it))
        secrets = {it for each in self.tokens_by_node().values() for it in each.values()}
        accessors = []
        for count, secret in enumerate(secrets, 1):
            if token := token_with_secret(self.state.machine.reader, secret):
                accessors.append(token.accessor_id)
            if not count % TOKENS_BATCH:
                await asyncio.sleep(0)
        return TokensInUse(sorted(accessors), complete)

    def refusing_agents(self) -> dict[str, str]:
        """Return why each connected agent refuses requests, for the agents that do."""
        self._note_term()
        return {name: it for name, it in self._refusals.items() if it and name in self._connected}

    def silent_agents(self) -> list[str]:
        """The names of the live agents whose report is overdue."""
        self._note_term()
        return [name for name, each in self._members.items() if self._is_silent(each)]

    def unsynced_agents(self) -> list[str]:
        """The live agents that have not synced since the latest election or loss of data."""
        epoch_id = self._epoch_id()
        live = (name for name, each in self._members.items() if _must_report(each))
        return [name for name in live if self._synced_in.get(name) != epoch_id]

    def _unchecked(self) -> list[BlockedRecord]:
        judged = {*self.silent_agents(), *self._connected}
        return [
            BlockedRecord(name, "agent", name, "", "unchecked", "")
            for name, each in self._members.items()
            if name not in judged and each.status is MemberStatus.ALIVE and is_client(each.tags)
        ]

    def _silent_hosts(self, service: str) -> list[BlockedRecord]:
        """The silent agents that have an instance of `service`, which must be folded."""
        reader = self.state.machine.reader
        return [
            BlockedRecord(name, "agent", name, instance.name, "no-contact", "")
            for name in self.silent_agents()
            for instance in islice(INSTANCES.scan(reader, service, fold(name)), 1)
            if instance.node == name
        ]

    def _is_silent(self, member: Member) -> bool:
        if not _must_report(member):
            return False
        silent_s = time.monotonic() - max(self._heard_at_s[member.name], self._term_began_s)
        if OUTDATED_TAG in member.tags:
            return silent_s > OUTDATED_SILENT_S
        if member.name in self._connected:
            return silent_s > SILENT_S
        return silent_s > UNCONNECTED_S + spread_s(len(self._members))

    def _note_term(self) -> None:
        """Restart the silence timers in a new term: earlier reports went to another leader."""
        if self._term != self.consensus.term:
            self._term = self.consensus.term
            self._term_began_s = time.monotonic()
            self._connected.clear()

    async def _proven(self, proof: AgentProof) -> Member:
        await self.state.read_barrier(ReadOptions())
        member = self._members.get(proof.node)
        if member is None or member.tags.get(PROOF_TAG) != proof_tag(proof.secret):
            raise Rejected("the leader's gossip does not know the caller as the agent of this node")
        return member

    def _note_blocked(self, node: str, records: tuple[BlockedRecord, ...]) -> None:
        texts = (text for each in records for text in astuple(each))
        if len(records) > BLOCKED_MAX or any(len(text) > TEXT_MAX for text in texts):
            raise TooLarge("the report of a sync is too large")
        if records:
            self._blocked[node] = time.monotonic(), tuple(replace(r, node=node) for r in records)
        else:
            self._blocked.pop(node, None)

    def _epoch(self, name: str) -> Epoch:
        if not self.consensus.is_leader:
            raise NotLeader(self.consensus.leader_id)
        reader = self.state.machine.reader
        node = get_node(reader, name)
        return Epoch(
            id=self._epoch_id(),
            node_index=node.create_index if node else 0,
            adjusted_index=max_index(reader, adjusted_index(name)),
            acl_index=acl_index(reader) if self._lacks_token(name) else 0,
        )

    def _epoch_id(self) -> str:
        return f"{self._run_id}/{self.consensus.term}/{last_loss(self.state.machine.reader).index}"

    def _lacks_token(self, name: str) -> bool:
        _, records = self._blocked.get(name, (0.0, ()))
        return any(each.cause == "unknown-token" for each in records)

    async def _wait_for_change(self, name: str, limit_s: float) -> None:
        topics = [node_topic(name), adjusted_topic(name), LEADERSHIP]
        if self._lacks_token(name):
            topics.append(PERMISSIONS_TOPIC)
        with self.state.machine.topics.waiting(tuple(topics)) as changed:
            await is_set_within(changed.event, limit_s)


def _listed(names: tuple[str, ...]) -> str:
    text = ", ".join(names)
    return text if len(text) <= TEXT_MAX else f"{text[:TEXT_MAX].rpartition(', ')[0]} and more"


def _must_report(member: Member) -> bool:
    return member.status is MemberStatus.ALIVE and PROOF_TAG in member.tags


def _owns_node(reader: Reader, member: Member) -> bool:
    node = get_node(reader, member.name)
    return node is not None and (node.node, node.id) == (member.name, member.tags.get("id"))

"""The Serf layer: adds graceful leaves, user events and queries to SWIM.

SWIM carries Serf's messages and state as opaque bytes. Serf orders facts by Lamport time, and SWIM
by incarnation. `SerfCore` does no I/O: messages and time come in through methods, and `take_output`
returns the effects. It calls SWIM through `SwimLayer`, and SWIM calls it as its `Delegate`.

Each part has its file: `member_table` holds the members, `intents` handles their joins and leaves,
`events` user events, and `queries` queries. `leave` and `gone_members` do the work that takes
time, and `clusters` keeps other clusters out. They share a `SerfContext`.

Source: gossip.md, section 8.
"""

from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence

from registry.errors import RemoteProtocolError, TooLarge
from registry.membership.addresses import unpack_ip
from registry.membership.interfaces import ANYBODY, CheckSteps, Recipient
from registry.membership.merge_rules import has_server
from registry.membership.serf.clusters import ClusterFilter
from registry.membership.serf.conflict import ConflictNotes
from registry.membership.serf.context import MemberPhase, SerfContext
from registry.membership.serf.coordinate import CoordinateClient
from registry.membership.serf.events import EventHandling
from registry.membership.serf.gone_members import GoneMembers
from registry.membership.serf.intents import IntentHandling
from registry.membership.serf.leave import Leaving
from registry.membership.serf.member_table import member_of, possible_servers
from registry.membership.serf.messages import (
    EventSlot,
    JoinIntent,
    LeaveIntent,
    QueryMessage,
    QueryResponse,
    RelayMessage,
    SerfMessage,
    State,
    UserEventMessage,
    decode,
    decode_coordinate,
    decode_state,
    encode,
    encode_coordinate,
    encode_tags,
)
from registry.membership.serf.queries import QueryHandling
from registry.membership.serf.snapshot import (
    EVENT_CLOCK,
    MEMBER_CLOCK,
    QUERY_CLOCK,
    SnapshotState,
    SnapshotWrite,
)
from registry.membership.serf.values import SerfOutput
from registry.membership.swim.wire import SwimNode
from registry.values.coordinates import Coordinate
from registry.values.members import Member

#: Nodes whose tags are decoded in one step, which takes a few milliseconds at most.
_DECODED_PER_STEP = 100


class SerfCore:
    """One member's view of its pool. Call `at(now_ms)` before each input.

    Requests of the application go to the parts `intents`, `events`, `queries` and `leaving`.
    """

    def __init__(self, context: SerfContext, previous: SnapshotState | None = None) -> None:
        self._context = context
        self._coordinates = CoordinateClient(context.rng)
        self._gone = GoneMembers(context, self._coordinates)
        self._conflicts = ConflictNotes(context)
        self.clusters = ClusterFilter(context, self._gone)
        self.intents = IntentHandling(context, self._gone)
        self.events = EventHandling(context)
        self.queries = QueryHandling(context)
        self.leaving = Leaving(context, self.intents)
        if previous is not None:
            self._resume(previous.clocks)

    def _resume(self, clocks: Mapping[str, int]) -> None:
        """Continue from the Lamport times at which this agent's last run ended."""
        self._catch_up(clocks[MEMBER_CLOCK], clocks[EVENT_CLOCK], clocks[QUERY_CLOCK])
        self.events.seen.ignore_before(clocks[EVENT_CLOCK] + 1)
        self.queries.seen.ignore_before(clocks[QUERY_CLOCK] + 1)

    def _catch_up(self, member_time: int, event_time: int, query_time: int) -> None:
        self.intents.clock.catch_up(member_time)
        self.events.seen.clock.catch_up(event_time)
        self.queries.seen.clock.catch_up(query_time)

    def set_tags(self, tags: Mapping[str, str]) -> None:
        """Replace our tags and announce them to all members. Raises `TooLarge`."""
        self._context.lower.update_meta(encode_tags(dict(tags)))
        self._context.tags = dict(tags)

    # State.

    @property
    def phase(self) -> MemberPhase:
        return self._context.phase

    @property
    def members(self) -> list[Member]:
        return list(self._context.members)

    @property
    def local_member(self) -> Member:
        member = self._context.members.get(self._context.name)
        assert member is not None, "the SWIM layer reports this member first"
        return member

    @property
    def coordinate(self) -> Coordinate:
        return self._coordinates.own

    def coordinate_of(self, name: str) -> Coordinate | None:
        return self.coordinate if name == self._context.name else self._coordinates.of(name)

    def statistics(self) -> dict[str, int]:
        members = self._context.members
        return {
            "members": len(members),
            "failed": len(members.failed()),
            "left": len(members.left),
            "member_time": self.intents.clock.time,
            "event_time": self.events.seen.clock.time,
            "query_time": self.queries.seen.clock.time,
            "intent_queue": len(self.intents.outbox),
            "event_queue": len(self.events.outbox),
            "query_queue": len(self.queries.outbox),
            "coordinate_resets": self._coordinates.resets,
            "refused": self._context.refused,
        }

    # Time and effects.

    def at(self, now_ms: int) -> None:
        """Set the current time, which the following method calls use."""
        self._context.now_ms = now_ms

    def take_output(self) -> list[SerfOutput]:
        outputs, self._context.outputs = self._context.outputs, []
        return outputs

    def take_snapshot_write(self) -> SnapshotWrite | None:
        """Return the write to the snapshot file that is due, or None."""
        snapshot = self._context.snapshot
        now_ms = self._context.now_ms
        if snapshot is None:
            return None
        snapshot.clock(MEMBER_CLOCK, self.intents.clock.time - 1, now_ms)
        snapshot.clock(QUERY_CLOCK, self.queries.newest_time, now_ms)
        return snapshot.take_write(now_ms)

    def next_deadline_ms(self) -> int:
        deadlines = (
            self._gone.next_deadline_ms(),
            self.queries.next_deadline_ms(),
            self.leaving.next_deadline_ms(),
            self._context.snapshot.next_deadline_ms if self._context.snapshot else None,
        )
        return min(deadline for deadline in deadlines if deadline is not None)

    def advance(self) -> None:
        """Run all timers that have expired."""
        self.queries.advance()
        self._gone.advance()
        self.leaving.advance()

    # Delegate: members.

    def meta(self) -> bytes:
        return encode_tags(self._context.tags)

    def node_joined(self, node: SwimNode) -> None:
        self._context.publish(self._context.members.joined(member_of(node)))

    def node_left(self, node: SwimNode) -> None:
        self._context.publish(self._context.members.gone(node.name, self._context.now_ms))

    def node_updated(self, node: SwimNode) -> None:
        self._context.publish(self._context.members.updated(member_of(node)))

    def conflict(self, existing: SwimNode, other: SwimNode) -> None:
        """Log that two addresses claim one name."""
        self._conflicts.add(existing, other)

    def is_same_agent(self, existing: SwimNode, other: SwimNode) -> bool:
        """Whether both nodes have the same node id, which an agent keeps across restarts."""
        node_id = member_of(existing).tags.get("id", "")
        return bool(node_id) and node_id == member_of(other).tags.get("id")

    def merge_error(self, nodes: Sequence[SwimNode]) -> CheckSteps:
        members = yield from _members_of(nodes)
        return self._context.settings.merge_error(members)

    def reply_error(self, nodes: Sequence[SwimNode]) -> CheckSteps:
        foreign = self._context.settings.foreign_servers
        if foreign is None:
            return None
        servers = yield from _members_of(possible_servers(nodes))
        if foreign.was_one(self._context.settings.tags, servers):
            return None
        reason = foreign.pool_error(servers)
        return reason if reason and has_server(self._context.members) else None

    def cluster_error(self, nodes: Sequence[SwimNode], *, join: bool) -> CheckSteps:
        members = yield from _members_of(nodes)
        return self.clusters.state_error(members, join=join)

    def is_foreign(self, node: SwimNode) -> bool:
        return self.clusters.alive_error(member_of(node)) is not None

    def alive_error(self, node: SwimNode) -> str | None:
        if (node.name, node.address) == (self._context.name, self._context.address):
            return None  # never reject our own alive message; the other members judge that
        member = member_of(node)
        return self._context.settings.merge_error([member]) or self.clusters.alive_error(member)

    def ack_payload(self) -> bytes:
        return encode_coordinate(self.coordinate)

    def ping_completed(self, name: str, rtt_ms: float, payload: bytes) -> None:
        try:
            coordinate = decode_coordinate(payload)
        except RemoteProtocolError as error:
            self._context.refuse(error)
            return
        if coordinate and not self._coordinates.update(name, coordinate, rtt_ms / 1000.0):
            self._context.refused += 1

    # Delegate: messages.

    def has_broadcasts(self) -> bool:
        return bool(self.intents.outbox or self.queries.outbox or self.events.outbox)

    def broadcasts(self, limit: int, overhead: int, recipient: Recipient = ANYBODY) -> list[bytes]:
        """Return queued gossip for a packet: joins and leaves, then queries, then user events."""
        taken: list[bytes] = []
        for outbox in (self.intents.outbox, self.queries.outbox, self.events.outbox):
            room = limit - sum(len(message) + overhead for message in taken)
            taken += outbox.take(room, overhead, len(self._context.members), recipient)
        return taken

    def message_received(self, data: bytes) -> None:
        """Handle a Serf message that came by gossip or directly."""
        try:
            self._handle(decode(data), data)
        except (RemoteProtocolError, TooLarge) as error:
            self._context.refuse(error)

    def _handle(self, message: SerfMessage, data: bytes) -> None:
        """Dispatch a message to its handler, and gossip it on if it was new."""
        match message:
            case JoinIntent(l_time, node):
                if self.intents.receive_join(node, l_time):
                    self.intents.outbox.put(data)
            case LeaveIntent(l_time, node, prune):
                if self.intents.receive_leave(node, l_time, prune=prune):
                    self.intents.outbox.put(data)
            case UserEventMessage():
                if self.events.receive(message):
                    self.events.outbox.put(data)
            case QueryMessage():
                if self.queries.receive(message):
                    self.queries.outbox.put(data)
            case QueryResponse():
                self.queries.receive_response(message)
            case RelayMessage(target):
                self._context.lower.send_user((unpack_ip(target.ip), target.port), message.inner)
            case _:
                raise RemoteProtocolError(f"{type(message).__name__} does not travel by itself")

    # Delegate: push/pull (8.6).

    def local_state(self, *, join: bool) -> bytes:
        """Encode our Lamport clocks, member statuses and recent events for a state exchange."""
        members = self._context.members
        state = State(
            l_time=self.intents.clock.time,
            status_times=members.status_times(),
            left_members=tuple(members.left),
            event_l_time=self.events.seen.clock.time,
            events=tuple(EventSlot(*slot) for slot in self.events.seen.slots()),
            query_l_time=self.queries.seen.clock.time,
        )
        return encode(state)

    def merge_remote_state(self, data: bytes, *, join: bool) -> Iterator[None]:
        """Merge the Serf state of a push/pull step by step, without gossiping it on."""
        try:
            state = yield from decode_state(data)
        except RemoteProtocolError as error:
            self._context.refuse(error)
            return
        # The sender's clocks hold the next unused time, so subtract 1 for the last used time.
        self._catch_up(state.l_time - 1, state.event_l_time - 1, state.query_l_time - 1)
        yield from self.intents.merge(state)
        yield from self.events.merge(state.events, state.event_l_time, join=join)


def _members_of(nodes: Iterable[SwimNode]) -> Generator[None, None, list[Member]]:
    members = []
    for node in nodes:
        members.append(member_of(node))
        if not len(members) % _DECODED_PER_STEP:
            yield
    return members

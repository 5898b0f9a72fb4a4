"""The Serf layer: members and why they are gone, user events and queries, on top of a SWIM layer.

The SWIM layer carries its messages without reading them, and its state at the end of push/pull. The
Serf layer orders facts by Lamport time, the SWIM layer by incarnation. `SerfCore` is a plain
object: messages and time come in through methods, effects are returned by `take_output`, and calls
to the SWIM layer go through `LowerLayer`. It implements the SWIM layer's `Delegate`.

Each part has its file: `member_table` holds the members, `intent_handling` handles their joins and
leaves, `event_handling` user events, and `query_handling` queries; `state_exchange` merges all that
with another member's state. `leaving`, `reconnecting` and `reaper` do the work that takes time.
`outbox` holds the messages to send, `journal` the facts for the next run. They share a
`SerfContext`.

Source: gossip.md, section 8.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from registry.errors import RemoteProtocolError, TooLarge
from registry.membership.addresses import unpack_ip
from registry.membership.interfaces import ANYBODY, Recipient
from registry.membership.member_view import member_of
from registry.membership.merge_rules import MergeRules
from registry.membership.serf.context import MemberPhase, SerfContext
from registry.membership.serf.coordinate import CoordinateClient
from registry.membership.serf.event_handling import EventHandling
from registry.membership.serf.intent_handling import IntentHandling
from registry.membership.serf.journal import Journal
from registry.membership.serf.leaving import Leaving
from registry.membership.serf.messages import (
    JoinIntent,
    LeaveIntent,
    QueryMessage,
    QueryResponse,
    RelayMessage,
    UserEventMessage,
    decode,
    decode_coordinate,
    encode_coordinate,
    encode_tags,
)
from registry.membership.serf.outbox import Outboxes
from registry.membership.serf.query_handling import NewQuery, QueryHandling
from registry.membership.serf.reaper import MemberReaper
from registry.membership.serf.reconnecting import Reconnecting
from registry.membership.serf.snapshot import SnapshotLog, SnapshotState, SnapshotWrite
from registry.membership.serf.state_exchange import StateExchange
from registry.membership.serf.values import MemberEvent, QueryEvent, SerfOutput
from registry.membership.swim.conflict_notes import ConflictNotes
from registry.membership.swim.wire import SwimNode
from registry.values.coordinates import Coordinate
from registry.values.members import Member, MemberStatus


class SerfCore:
    """One member's view of its pool. Call `at(now_ms)` before each input."""

    def __init__(
        self,
        context: SerfContext,
        *,
        rules: MergeRules,
        retransmit_mult: int,
        snapshot: SnapshotLog | None = None,
        previous: SnapshotState | None = None,
    ) -> None:
        #: The pool does not list this member. Another node may have its name there: see `leave`.
        self.is_refused = False
        self._context = context
        self._rules = rules
        self._meta = encode_tags(dict(context.tags))
        self._outboxes = boxes = Outboxes(retransmit_mult)
        self._journal = journal = Journal(context, snapshot)
        self._coordinates = CoordinateClient(context.rng)
        self._reaper = MemberReaper(context, self._coordinates)
        self._intents = IntentHandling(context, boxes.intents, journal=journal, reaper=self._reaper)
        self._events = EventHandling(context, boxes.events, journal)
        self._queries = QueryHandling(context)
        self._states = StateExchange(
            context, intents=self._intents, events=self._events, queries=self._queries
        )
        self._leaving = Leaving(context, self._intents, journal)
        self._reconnecting = Reconnecting(context)
        self._conflicts = ConflictNotes(context)
        self._handlers: dict[type[Any], Callable[[Any, bytes], None]] = {
            JoinIntent: self._on_join_intent,
            LeaveIntent: self._on_leave_intent,
            UserEventMessage: self._on_user_event,
            QueryMessage: self._on_query,
            QueryResponse: lambda response, _: self._queries.receive_response(response),
            RelayMessage: self._on_relay,
        }
        if previous is not None:
            self._resume(previous)

    def _resume(self, previous: SnapshotState) -> None:
        """Continue from the Lamport times at which this agent's last run ended."""
        self._intents.clock.catch_up(previous.clock)
        self._events.clock.catch_up(previous.event_clock)
        self._queries.catch_up(previous.query_clock)
        self._events.ignore_before(previous.event_clock + 1)
        self._queries.ignore_before(previous.query_clock + 1)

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
            "failed": len(members.having(MemberStatus.FAILED)),
            "left": len(members.having(MemberStatus.LEFT)),
            "member_time": self._intents.clock.time,
            "event_time": self._events.clock.time,
            "query_time": self._queries.time,
            "intent_queue": len(self._outboxes.intents),
            "event_queue": len(self._outboxes.events),
            "query_queue": len(self._outboxes.queries),
            "coordinate_resets": self._coordinates.resets,
            "refused": self._context.refused,
        }

    # Time and effects.

    def at(self, now_ms: int) -> None:
        """Set the time of the calls that follow."""
        self._context.now_ms = now_ms

    def take_output(self) -> list[SerfOutput]:
        outputs, self._context.outputs = self._context.outputs, []
        return outputs

    def take_snapshot_write(self) -> SnapshotWrite | None:
        """Return the write to the snapshot file that is due, or None."""
        return self._journal.take_write(
            member_time=self._intents.clock.time - 1, query_time=self._queries.newest_time
        )

    def next_deadline_ms(self) -> int:
        deadlines = (
            self._reaper.next_deadline_ms(),
            self._reconnecting.next_deadline_ms(),
            self._queries.next_deadline_ms(),
            self._leaving.next_deadline_ms(),
            self._journal.next_deadline_ms(),
        )
        return min(deadline for deadline in deadlines if deadline is not None)

    def advance(self) -> None:
        """Do everything that is due."""
        self._queries.advance()
        self._reaper.advance()
        self._reconnecting.advance()
        self._leaving.advance()

    # Delegate: members.

    def meta(self) -> bytes:
        return self._meta

    def node_joined(self, node: SwimNode) -> None:
        self._publish(self._context.members.joined(member_of(node)))

    def node_left(self, node: SwimNode) -> None:
        self._publish(self._context.members.gone(node.name, self._context.now_ms))

    def node_updated(self, node: SwimNode) -> None:
        self._publish(self._context.members.updated(member_of(node)))

    def _publish(self, event: MemberEvent | None) -> None:
        if event is not None:
            self._context.deliver(event)
            self._journal.record_member_event(event)

    def conflict(self, existing: SwimNode, other: SwimNode) -> None:
        """Log that two addresses claim one name. If it is this member's name, start a vote."""
        self._conflicts.add(existing, other)
        if not self._intents.is_about_us(existing.name):
            return
        if self._context.config.resolves_name_conflicts:
            encoded = self._queries.start_name_vote()
            if encoded is not None:
                self._outboxes.queries.add(encoded)

    def is_same_agent(self, existing: SwimNode, other: SwimNode) -> bool:
        """Compare the node ids, which agents keep in their data directory."""
        node_id = member_of(existing).tags.get("id", "")
        return bool(node_id) and node_id == member_of(other).tags.get("id")

    def merge_allowed(self, nodes: Sequence[SwimNode]) -> str | None:
        return self._rules.objection([member_of(node) for node in nodes])

    def alive_allowed(self, node: SwimNode) -> str | None:
        if (node.name, node.address) == (self._context.name, self._context.address):
            return None  # whether this member may be in the pool is decided by the other members
        return self._rules.objection([member_of(node)])

    def ack_payload(self) -> bytes:
        return encode_coordinate(self.coordinate)

    def ping_completed(self, name: str, rtt_ms: float, payload: bytes) -> None:
        try:
            coordinate = decode_coordinate(payload)
        except RemoteProtocolError as problem:
            self._context.refuse(problem)
            return
        if coordinate is not None and not self._coordinates.update(
            name, coordinate, rtt_ms / 1000.0
        ):
            self._context.refused += 1

    # Delegate: messages.

    def broadcasts(self, limit: int, overhead: int, recipient: Recipient = ANYBODY) -> list[bytes]:
        """Return messages to add to a packet: intents first, then queries, then events."""
        return self._outboxes.take(limit, overhead, len(self._context.members), recipient)

    def local_state(self, *, join: bool) -> bytes:
        """Return our part of a push/pull, which is the same with and without Join."""
        return self._states.local_state()

    def merge_remote_state(self, data: bytes, *, join: bool) -> None:
        """Merge another member's part of a push/pull. Nothing of it is gossiped on."""
        try:
            self._states.merge(data, join=join)
        except RemoteProtocolError as problem:
            self._context.refuse(problem)

    def message_received(self, data: bytes) -> None:
        """Handle a Serf message that came by gossip or directly."""
        try:
            message = decode(data)
            handle = self._handlers.get(type(message))
            if handle is None:
                raise RemoteProtocolError(f"{type(message).__name__} does not travel by itself")
            handle(message, data)
        except (RemoteProtocolError, TooLarge) as problem:
            self._context.refuse(problem)

    def _on_join_intent(self, intent: JoinIntent, data: bytes) -> None:
        if self._intents.receive_join(intent.node, intent.l_time):
            self._outboxes.intents.add(data)

    def _on_leave_intent(self, intent: LeaveIntent, data: bytes) -> None:
        if self._intents.receive_leave(intent.node, intent.l_time, prune=intent.prune):
            self._outboxes.intents.add(data)

    def _on_user_event(self, event: UserEventMessage, data: bytes) -> None:
        if self._events.receive(event):
            self._outboxes.events.add(data)

    def _on_query(self, query: QueryMessage, data: bytes) -> None:
        if self._queries.receive(query):
            self._outboxes.queries.add(data)

    def _on_relay(self, relay: RelayMessage, data: bytes) -> None:
        self._context.lower.send_user(
            (unpack_ip(relay.dest_addr.ip), relay.dest_addr.port), relay.inner
        )

    # Joining and leaving.

    def announce_join(self) -> None:
        """Tell all members that this member is in the pool. Call it after a successful join."""
        self._intents.announce_join()

    def ignore_old_events(self, *, ignore: bool) -> None:
        """Set whether joins skip the events that happened before them."""
        self._events.ignores_old = ignore

    def leave(self) -> None:
        """Start to leave. The output `Left` follows when the leave is complete."""
        # An intent carries only a name: it would remove another node that has our name (15.14).
        self._leaving.begin(silently=self.is_refused)

    def swim_left(self) -> None:
        """Go on with the leave: the SWIM layer has sent its announcement, or has no receiver."""
        self._leaving.swim_left()

    def force_leave(self, name: str, *, prune: bool = False) -> None:
        """Declare that another member has left. If it is alive, it refutes that."""
        self._intents.force_leave(name, prune=prune)

    # Tags, events and queries.

    def set_tags(self, tags: Mapping[str, str]) -> None:
        """Replace our tags and announce them to all members. Raises `TooLarge`."""
        meta = encode_tags(dict(tags))
        self._context.lower.update_meta(meta)
        # Encoded once per change, because members compare the bytes under one incarnation.
        self._meta = meta
        self._context.tags = dict(tags)

    def user_event(self, name: str, payload: bytes, *, coalesce: bool) -> None:
        """Send an event to all members, including this one. Raises `TooLarge`."""
        self._events.fire(name, payload, coalesce=coalesce)

    def query(self, question: NewQuery) -> int:
        """Query all members. `take_output` returns the answers under this id. Raises `TooLarge`."""
        query_id, encoded = self._queries.ask(question)
        self._outboxes.queries.add(encoded)
        return query_id

    def close_query(self, query_id: int) -> None:
        self._queries.close(query_id)

    def respond(self, event: QueryEvent, payload: bytes) -> None:
        self._queries.respond(event, payload)

    def keyring_persisted(self, token: int, error: str | None) -> None:
        self._queries.keyring_persisted(token, error)

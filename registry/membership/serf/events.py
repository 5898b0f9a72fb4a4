"""User events: sends this member's events to the pool, and delivers each received event once.

Source: gossip.md, sections 8.4 and 8.6.
"""

from collections.abc import Iterable, Iterator

from registry.errors import RemoteProtocolError, TooLarge
from registry.membership.serf.clocks import SeenMessages
from registry.membership.serf.config import USER_EVENT_BYTES_CEILING
from registry.membership.serf.context import SerfContext
from registry.membership.serf.messages import (
    ITEMS_PER_STEP,
    BufferedEvent,
    EventSlot,
    UserEventMessage,
    encode,
)
from registry.membership.serf.snapshot import EVENT_CLOCK
from registry.membership.serf.values import UserEvent
from registry.membership.swim.broadcast import Outbox


class EventHandling:
    """Handles received user events, and sends new ones through `outbox`."""

    def __init__(self, context: SerfContext) -> None:
        #: Whether to discard, during a join, the user events that the pool sent before the join.
        self.ignores_old = False
        self._context = context
        self.outbox = Outbox(context.settings.swim.retransmit_mult)
        #: The recently received events, to detect duplicates by Lamport time, name and payload.
        self.seen = SeenMessages[BufferedEvent](context.config.event_buffer_size)

    def fire(self, name: str, payload: bytes, *, coalesce: bool) -> None:
        """Send an event to all members, including this one. Raises `TooLarge`."""
        limit = self._context.config.user_event_bytes_max
        if len(name.encode()) + len(payload) > limit:
            raise TooLarge(f"user event exceeds configured limit of {limit} bytes before encoding")
        message = UserEventMessage(self.seen.clock.time, name, payload or None, coalesce)
        encoded = encode(message)
        if len(encoded) > min(limit, USER_EVENT_BYTES_CEILING):
            raise TooLarge(
                f"encoded user event exceeds configured limit of {limit} bytes after encoding"
            )
        self.receive(message)
        self.outbox.put(encoded)

    def receive(self, message: UserEventMessage) -> bool:
        """Deliver the event if it is new. Returns whether to gossip it on."""
        event = BufferedEvent(message.name, message.payload)
        return self._accept(message.l_time, event, coalesce=message.coalesce)

    def merge(self, slots: Iterable[EventSlot], their_time: int, *, join: bool) -> Iterator[None]:
        """Deliver the events of a push/pull that this member has not seen yet."""
        if join and self.ignores_old:
            self.seen.ignore_before(min(their_time, self.seen.clock.time))
        events = ((slot.l_time, event) for slot in slots for event in slot.events)
        for number, (l_time, event) in enumerate(events, 1):
            self._accept(l_time, event, coalesce=False)
            if not number % ITEMS_PER_STEP:
                yield

    def _accept(self, l_time: int, event: BufferedEvent, *, coalesce: bool) -> bool:
        # Every push/pull carries the recent events, and fails if it is too long.
        size_bytes = len(event.name.encode()) + len(event.payload or b"")
        if size_bytes > self._context.config.user_event_bytes_max:
            self._context.refuse(RemoteProtocolError(f"a user event of {size_bytes} bytes"))
            return False
        if not self.seen.add(l_time, event):
            return False
        if snapshot := self._context.snapshot:
            snapshot.clock(EVENT_CLOCK, l_time, self._context.now_ms)
        self._context.deliver(UserEvent(l_time, event.name, event.payload or b"", coalesce))
        return True

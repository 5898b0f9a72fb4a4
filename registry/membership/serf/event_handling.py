"""User events: sends this member's events to the pool, and delivers each received event once.

Source: gossip.md, sections 8.4 and 8.6.
"""

from __future__ import annotations

from collections.abc import Iterable

from registry.errors import TooLarge
from registry.membership.serf.config import USER_EVENT_BYTES_CEILING
from registry.membership.serf.context import SerfContext
from registry.membership.serf.events import EventBuffer
from registry.membership.serf.journal import Journal
from registry.membership.serf.messages import BufferedEvent, EventSlot, UserEventMessage, encode
from registry.membership.serf.outbox import Outbox
from registry.membership.serf.values import UserEvent


class EventHandling:
    """Handles received user events, and sends new ones through `outbox`."""

    def __init__(self, context: SerfContext, outbox: Outbox, journal: Journal) -> None:
        #: Whether a join skips the events that happened before it.
        self.ignores_old = False
        self._context = context
        self._outbox = outbox
        self._journal = journal
        self._buffer = EventBuffer(context.config.event_buffer_size)
        self.clock = self._buffer.clock

    def ignore_before(self, least_time: int) -> None:
        """Ignore events with a Lamport time before `least_time`."""
        self._buffer.least_time = max(self._buffer.least_time, least_time)

    def fire(self, name: str, payload: bytes, *, coalesce: bool) -> None:
        """Send an event to all members, including this one. Raises `TooLarge`."""
        limit = self._context.config.user_event_bytes_max
        if len(name.encode()) + len(payload) > limit:
            raise TooLarge(f"user event exceeds configured limit of {limit} bytes before encoding")
        l_time = self.clock.time
        message = UserEventMessage(l_time, name, payload or None, coalesce)
        encoded = encode(message)
        if len(encoded) > min(limit, USER_EVENT_BYTES_CEILING):
            raise TooLarge(
                f"encoded user event exceeds configured limit of {limit} bytes after encoding"
            )
        self.receive(message)
        self._outbox.add(encoded)

    def receive(self, message: UserEventMessage) -> bool:
        """Deliver the event if it is new. Returns whether to gossip it on."""
        event = BufferedEvent(message.name, message.payload)
        return self._accept(message.l_time, event, coalesce=message.coalesce)

    def slots(self) -> list[EventSlot]:
        """Return the recent events for a push/pull, oldest first."""
        return self._buffer.slots()

    def merge(self, slots: Iterable[EventSlot], their_time: int, *, join: bool) -> None:
        """Deliver the new ones among the events of a push/pull."""
        if join and self.ignores_old:
            self.ignore_before(min(their_time, self.clock.time))
        for slot in slots:
            for event in slot.events:
                self._accept(slot.l_time, event, coalesce=False)

    def _accept(self, l_time: int, event: BufferedEvent, *, coalesce: bool) -> bool:
        if not self._buffer.admit(l_time, event):
            return False
        self._journal.record_event_time(l_time)
        self._context.deliver(UserEvent(l_time, event.name, event.payload or b"", coalesce))
        return True

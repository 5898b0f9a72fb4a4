"""Detects which user events are new.

Gossip brings each event several times, and push/pull brings it again. An event is identified by its
Lamport time, name and payload. The buffer is a ring: an event of time t is in slot t mod size. If
an event is more than one ring behind the clock, it may be a repeat and is dropped.

Source: gossip.md, section 8.4 and 8.6.
"""

from __future__ import annotations

from registry.membership.serf.clocks import LamportClock
from registry.membership.serf.messages import BufferedEvent, EventSlot

#: Events with one Lamport time. Usually a few, sent at once by different members; more are dropped.
EVENTS_PER_SLOT_MAX = 256


class EventBuffer:
    """The events of the last `size` Lamport times."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._slots: dict[int, EventSlot] = {}
        self.clock = LamportClock()
        #: Earlier events are ignored: this member joined after them, or its last run had them.
        self.least_time = 0

    def admit(self, l_time: int, event: BufferedEvent) -> bool:
        """Advance the clock and store the event. Returns False if it is a repeat or too old."""
        if (
            not self.clock.witness(l_time)
            or l_time < self.least_time
            or is_behind(l_time, self.clock.time, self._size)
        ):
            return False
        slot = self._slots.get(l_time % self._size)
        if slot is None or slot.l_time != l_time:
            self._slots[l_time % self._size] = EventSlot(l_time, (event,))
            return True
        if event in slot.events or len(slot.events) >= EVENTS_PER_SLOT_MAX:
            return False
        self._slots[l_time % self._size] = EventSlot(l_time, (*slot.events, event))
        return True

    def slots(self) -> list[EventSlot]:
        """The filled slots, oldest first."""
        return sorted(self._slots.values(), key=lambda slot: slot.l_time)


def is_behind(l_time: int, now: int, size: int) -> bool:
    """Whether `l_time` is at least a whole ring of `size` slots behind `now`."""
    return now > size and l_time < now - size

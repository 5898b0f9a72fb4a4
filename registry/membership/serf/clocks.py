"""Lamport clocks: they order messages without relying on any wall clock.

Source: Lamport, "Time, Clocks, and the Ordering of Events in a Distributed System", 1978. Serf
keeps three of them (members, user events, queries), each starting at 1.
"""

from dataclasses import dataclass

#: Above this Lamport time, a clock accepts only small jumps. Otherwise a forged message with the
#: highest 64-bit time could never be superseded.
TIME_MAX = 2**63

#: The largest step that is accepted beyond `TIME_MAX`.
STEP_MAX = 2**16


#: The most messages accepted with the same Lamport time. Usually there are only a few.
MESSAGES_PER_SLOT_MAX = 256


@dataclass(slots=True)
class LamportClock:
    """A counter that is always greater than every time it has witnessed."""

    #: The time that this member's next message will carry.
    time: int = 1

    def take(self) -> int:
        """Return the current time and advance the clock, so that no time is used twice."""
        taken = self.time
        self.time += 1
        return taken

    def witness(self, time: int) -> bool:
        """Advance the clock past `time`, which another member has sent.

        Returns False if the time is implausibly far ahead. The message must then be ignored.
        """
        if time >= max(TIME_MAX, self.time + STEP_MAX):
            return False
        self.time = max(self.time, time + 1)
        return True

    def catch_up(self, time: int) -> None:
        """Advance the clock to the pool's time, but cap a time that is implausibly far ahead."""
        self.witness(min(time, max(TIME_MAX - 1, self.time + STEP_MAX // 2)))


class SeenMessages[T]:
    """Detects duplicate events and queries, which gossip and push/pull deliver routinely.

    It is a ring buffer that remembers the last `size` Lamport times. An older message may be a
    repeat, so it is dropped (gossip.md, 8.4 to 8.6).
    """

    def __init__(self, size: int) -> None:
        self._size = size
        self._slots: dict[int, tuple[int, tuple[T, ...]]] = {}
        self._least_time = 0
        self.clock = LamportClock()

    def ignore_before(self, l_time: int) -> None:
        """Ignore messages older than `l_time`, such as those from before a join or restart."""
        self._least_time = max(self._least_time, l_time)

    def add(self, l_time: int, message: T) -> bool:
        """Advance the clock and store the message. Returns False if it is a repeat or too old."""
        if not self.clock.witness(l_time):
            return False
        if l_time < max(self._least_time, self.clock.time - self._size):
            return False
        slot = self._slots.get(l_time % self._size)
        seen = slot[1] if slot and slot[0] == l_time else ()
        if message in seen or len(seen) >= MESSAGES_PER_SLOT_MAX:
            return False
        self._slots[l_time % self._size] = (l_time, (*seen, message))
        return True

    def slots(self) -> list[tuple[int, tuple[T, ...]]]:
        """Return each stored time with its messages, oldest first."""
        return sorted(self._slots.values())

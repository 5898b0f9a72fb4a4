"""The snapshot file: the live members and the Lamport times of this agent's last run.

A text file with one fact per line, appended as things happen; later lines win:

    alive: NAME IP:PORT      not-alive: NAME      leave
    clock: N                 event-clock: N       query-clock: N      #incarnation: N

A restarted agent reads it to find members to join, and to ignore events that it has already
delivered. This module decides what is written and when; the shell writes it. Only a leave is forced
to the disk, because any other lost line costs no more than one attempt to join.

Source: gossip.md, section 11.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

import msgspec

#: How long `clock` and `not-alive` lines are buffered. `alive` lines are written at once, because a
#: restart needs them to rejoin.
FLUSH_INTERVAL_MS = 500

#: The file is compacted once it exceeds max(minimum, bytes per node * live nodes).
COMPACT_BYTES_MIN, COMPACT_BYTES_PER_NODE = 128 * 1024, 256


#: The names of the three Lamport clocks in the file.
CLOCKS = MEMBER_CLOCK, EVENT_CLOCK, QUERY_CLOCK = "clock", "event-clock", "query-clock"

#: The prefix of the line with our incarnation. Older versions skip it, as "#" starts a comment.
_INCARNATION = "#incarnation:"


@dataclass(slots=True)
class SnapshotState:
    """The state after replaying all lines of a snapshot file. A clock of 0 means unknown."""

    alive: dict[str, str] = field(default_factory=dict)  # name -> "ip:port"
    clocks: dict[str, int] = field(default_factory=lambda: dict.fromkeys(CLOCKS, 0))
    #: The agent's own incarnation when it left, or 0.
    incarnation: int = 0

    def as_file(self) -> SnapshotWrite:
        """Return a write that compacts the file to just this state."""
        alive = [f"alive: {name} {address}" for name, address in self.alive.items()]
        clocks = [f"{clock}: {time}" for clock, time in self.clocks.items()]
        own = [f"{_INCARNATION} {self.incarnation}"] if self.incarnation else []
        return SnapshotWrite(_text(alive + clocks + own), replace=True, sync=True)


class SnapshotWrite(msgspec.Struct, frozen=True):
    """A write to the file: append `text`, or replace the whole file by it."""

    text: str
    replace: bool = False
    sync: bool = False


def replay(
    lines: Iterable[str], *, rejoin_after_leave: bool = False
) -> tuple[SnapshotState, list[str]]:
    """Return the state after `lines`, and the lines that are not valid (for the log)."""
    state = SnapshotState()
    strange = []
    for line in lines:
        kind, _, rest = line.rstrip("\n").partition(" ")
        # A name may contain spaces, an address cannot: split at the last space.
        name, _, address = rest.rpartition(" ")
        if kind == "alive:" and name:
            state.alive[name] = address
        elif kind == "not-alive:":
            state.alive.pop(rest, None)
        elif kind.endswith(":") and kind[:-1] in CLOCKS and _is_time(rest):
            state.clocks[kind[:-1]] = int(rest)
        elif kind == _INCARNATION and _is_time(rest):
            state.incarnation = int(rest)
        elif kind == "leave" and not rest:
            if not rejoin_after_leave:
                state = SnapshotState()
        elif not kind.startswith("#") and kind not in ("", "coordinate:"):
            strange.append(line.rstrip("\n"))
    return state, strange


def _is_time(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) <= 19


class SnapshotLog:
    """Buffers new lines for the snapshot file, and decides when to write them.

    `state` is the content of the file at the start, `size_bytes` its length.
    """

    def __init__(self, state: SnapshotState, size_bytes: int, *, rejoin_after_leave: bool) -> None:
        self.state = state
        self._size_bytes = size_bytes
        self._rejoin_after_leave = rejoin_after_leave
        self._lines: list[str] = []
        #: When `take_write` will have lines to write, or None if there are none.
        self.next_deadline_ms: int | None = None
        self._left = False

    def alive(self, name: str, address: str, now_ms: int) -> None:
        if not self._left and name.isprintable():  # a line feed in a name would forge a line
            self.state.alive[name] = address
            self._add(f"alive: {name} {address}", now_ms)

    def not_alive(self, name: str, now_ms: int) -> None:
        if not self._left and self.state.alive.pop(name, None) is not None:
            self._add(f"not-alive: {name}", now_ms + FLUSH_INTERVAL_MS)

    def clock(self, name: str, time: int, now_ms: int) -> None:
        """Record a Lamport clock's time. After a leave, only the member clock is still recorded."""
        if time > self.state.clocks[name] and (name == MEMBER_CLOCK or not self._left):
            self.state.clocks[name] = time
            self._add(f"{name}: {time}", now_ms + FLUSH_INTERVAL_MS)

    def incarnation(self, number: int, now_ms: int) -> None:
        """Record our incarnation at a leave.

        The next run starts with a higher incarnation, so that delayed news of this leave cannot
        remove it from the pool.
        """
        self.state.incarnation = number
        self._add(f"{_INCARNATION} {number}", now_ms)

    def leave(self, now_ms: int) -> None:
        """Record that this agent leaves on purpose, so that its next start does not rejoin."""
        if self._left:
            return
        self._left = True
        if not self._rejoin_after_leave:
            self.state = SnapshotState()
        self._add("leave", now_ms)

    def take_write(self, now_ms: int) -> SnapshotWrite | None:
        """Return the buffered lines as a write to the file, or None if they are not due yet."""
        if self.next_deadline_ms is None or now_ms < self.next_deadline_ms:
            return None
        self.next_deadline_ms = None
        lines, self._lines = self._lines, []
        text = _text(lines)
        self._size_bytes += len(text.encode())
        bytes_max = max(COMPACT_BYTES_MIN, COMPACT_BYTES_PER_NODE * len(self.state.alive))
        if self._left or self._size_bytes <= bytes_max:
            return SnapshotWrite(text, sync="leave" in lines)
        write = self.state.as_file()
        self._size_bytes = len(write.text.encode())
        return write

    def _add(self, line: str, due_ms: int) -> None:
        self._lines.append(line)
        if self.next_deadline_ms is None or due_ms < self.next_deadline_ms:
            self.next_deadline_ms = due_ms


def _text(lines: list[str]) -> str:
    return "".join(f"{line}\n" for line in lines)

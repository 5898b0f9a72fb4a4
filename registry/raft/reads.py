"""Reads without a log entry: heartbeat rounds (ReadIndex, R-35) and the leader's lease (R-36).

A *round* is a set of heartbeats sent together. Requests carry the number of the latest round, and
replies repeat it. So a reply proves that its sender followed this leader at or after the start of
that round. A reply to an earlier round proves nothing about a read that arrived later.

    read arrives      round 7 begins              a quorum has answered 7 (or a later one)
    ─────┴─────────────────┴──────────────────────────────┴───────────────
         waits             takes commit as its index      confirmed: answer once applied

The lease extends a round's proof: until the round's *start* + T - margin no other server can win an
election, because the quorum that answered refuses votes for T after hearing from us (R-16).

Source: Ongaro thesis, section 6.4 and 6.4.1.
"""

from collections import deque
from dataclasses import dataclass

#: The most unconfirmed rounds that are remembered. It only matters with `check_quorum` off, because
#: a leader without a quorum otherwise steps down much earlier.
_ROUNDS_MAX = 64


@dataclass(slots=True)
class _WaitingRound:
    """Reads that can be answered at `index` once round `number` is confirmed."""

    number: int
    index: int
    contexts: list[int]


class Rounds:
    """The heartbeat rounds of one leadership, the reads that wait for them, and the lease."""

    __slots__ = ("_begun", "_lease_ticks", "_void_up_to", "_waiting_rounds", "confirmed",
                 "confirmed_at", "current", "lease_until", "waiting")  # fmt: skip

    def __init__(self, lease_ticks: int) -> None:
        self._lease_ticks = lease_ticks
        self.current = 0  # number of the latest round
        self.confirmed = 0  # the latest round that a quorum has answered
        self.confirmed_at: int | None = None  # the tick at which the round `confirmed` began
        self.lease_until = 0  # the first tick after the lease
        self.waiting: list[int] = []  # reads that arrived after the latest round began
        self._begun: deque[tuple[int, int]] = deque(maxlen=_ROUNDS_MAX)  # (number, tick)
        self._waiting_rounds: deque[_WaitingRound] = deque()
        self._void_up_to = 0  # rounds up to this number must not extend the lease

    def __len__(self) -> int:
        """Number of unanswered reads."""
        return len(self.waiting) + sum(len(r.contexts) for r in self._waiting_rounds)

    def begin(self, now: int, read_index: int | None) -> int:
        """Begin a round and return its number.

        Waiting reads join the round, and will be answered at `read_index`. If `read_index` is None,
        they wait for a later round (R-34).
        """
        self.current += 1
        self._begun.append((self.current, now))
        if self.waiting and read_index is not None:
            self._waiting_rounds.append(_WaitingRound(self.current, read_index, self.waiting))
            self.waiting = []
        return self.current

    def confirm(self, number: int) -> list[tuple[int, int]]:
        """Extend the lease, because a quorum has answered round `number`. Returns the reads that
        can be answered now as (context, index)."""
        assert self.confirmed < number <= self.current, "rounds are confirmed in order (I-15)"
        self.confirmed = number
        while self._begun and self._begun[0][0] <= number:
            begun, tick = self._begun.popleft()
            self.confirmed_at = tick
            if begun > self._void_up_to:
                self.lease_until = tick + self._lease_ticks
        answered = []
        while self._waiting_rounds and self._waiting_rounds[0].number <= number:
            done = self._waiting_rounds.popleft()
            answered += [(context, done.index) for context in done.contexts]
        return answered

    def void_lease(self) -> None:
        """End the lease after a clock jump. Earlier rounds cannot extend it either."""
        self.lease_until = 0
        self._void_up_to = self.current

    def take_all(self) -> list[int]:
        """Remove and return the contexts of all waiting reads, which the caller must fail."""
        contexts = [c for r in self._waiting_rounds for c in r.contexts] + self.waiting
        self._waiting_rounds.clear()
        self.waiting = []
        return contexts

"""A queue of requests that is fair among callers, and refuses requests only under real overload.

Callers take turns, and so do the kinds of requests of each caller. So a flood delays mostly its own
requests. A request is refused if it has waited too long *and* the queue is overloaded.

A long wait alone does not prove overload: a pause, a slow disk or an election causes one too. But
then the queue grows only once, whereas an overloaded queue keeps falling behind while it works. So
the queue tracks its *excess*: requests arrived minus requests started, since it was last empty. It
checks the excess once per *round*, and is overloaded if the excess keeps reaching new highs.
"""

import asyncio
import logging
import math
import time
from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Any, Final

from registry.errors import WaitedTooLong
from registry.runtime.log_limiter import LogLimiter

logger = logging.getLogger("registry.runtime.shares")

#: The longest wait in an overloaded queue. A request may pass several queues.
WAIT_S_MAX: Final = 0.4

#: The shortest time between two checks for overload. A stall of any length counts as one round.
ROUND_S: Final = 0.25

#: Overload can begin only after this many rounds in which the excess reached a new high. Each round
#: without a new high lowers that count by one.
GROWING_ROUNDS: Final = 4

#: Overload ends after this time without a new highest excess. An empty queue does not end it,
#: because senders that back off empty the queue for a moment.
CALM_S: Final = 1.5

#: Overload cannot begin while a queue's excess (arrivals minus starts) is at most this. By default,
#: even a single address may have about this many requests open.
EXCESS_MAX: Final = 256

#: The higher limit on the excess that applies while no client gives up, as in a mass start.
BURST_MAX: Final = 12_000

#: Once a request has waited this long, we assume that clients are giving up, and apply
#: `EXCESS_MAX`. This does not hold if the requests arrived in one burst.
PATIENCE_S: Final = 1.5

#: A client that gives up after a long wait counts as this many queued requests. Without that, a few
#: costly requests could overload the queue unnoticed.
_GIVEN_UP_EXCESS: Final = 32

#: Requests are refused in batches of this size, which is cheaper. A batch takes a few milliseconds.
_REFUSED_AT_ONCE: Final = 128
_REFUSAL_PAUSE_S: Final = 0.05

#: Counts over all queues of this process, for the metrics.
totals = Counter({"waiting": 0, "refused": 0, "abandoned": 0})

#: Identifies the requests that share one turn in the queue: (caller, kind, narrower kind, …).
Flow = tuple[Hashable, ...]


@dataclass(slots=True, eq=False)
class Ticket:
    """A waiting request. Unless it is withdrawn, either `start` or `refuse` is called, once."""

    queue: FairQueue
    flow: Flow
    start: Callable[[], object]
    refuse: Callable[[], object]
    arrived_s: float
    #: Called at the request's turn. If it says that the client has left, the request is refused.
    has_left: Callable[[], bool] | None = None

    def withdraw(self) -> None:
        self.queue.withdraw(self)


class FairQueue:
    """Waiting requests, served round-robin by caller.

    The owner calls `start_next` when it has room, and `shed` when it has made progress.
    """

    def __init__(self, wait_s_max: float = WAIT_S_MAX) -> None:
        self._wait_s_max = wait_s_max
        #: All waiting requests, oldest first.
        self.tickets: OrderedDict[Ticket, None] = OrderedDict()
        #: The same tickets as a tree, with one level for each part of a flow. At each level, the
        #: first entry has the next turn.
        self.callers: OrderedDict[Any, Any] = OrderedDict()
        self._excess = self._record = self._growing_rounds = 0
        self._round_ends_s = self._overload_ends_s = self._next_refusals_s = 0.0
        self._had_backlog = self._has_lost_client = False
        self._prefers_newest = False
        self._log_limiter = LogLimiter()

    @property
    def oldest(self) -> Ticket:
        return next(iter(self.tickets))

    @property
    def is_overloaded(self) -> bool:
        return time.monotonic() < self._overload_ends_s

    def add(self, flow: Flow, start: Callable[[], object], refuse: Callable[[], object]) -> Ticket:
        ticket = Ticket(self, flow, start, refuse, time.monotonic())
        if not self.tickets and not self.is_overloaded:
            self._excess = self._record = self._growing_rounds = 0
            self._had_backlog = self._has_lost_client = self._prefers_newest = False
            self._round_ends_s = ticket.arrived_s + ROUND_S
        branch = self.callers
        for name in flow:
            if name not in branch:
                branch[name] = OrderedDict()
            branch = branch[name]
        branch[ticket] = self.tickets[ticket] = None
        self._excess += 1
        totals["waiting"] += 1
        return ticket

    def start_next(self) -> None:
        for _ in range(min(len(self.tickets), _REFUSED_AT_ONCE)):
            branch: Any = self.callers
            while branch is not None:
                first = next(iter(branch))
                if self._prefers_newest and isinstance(first, Ticket):
                    first = next(reversed(branch))
                    self._prefers_newest = False
                branch.move_to_end(first)
                branch = branch[first]
            if not (first.has_left and first.has_left()):
                self._remove(first)
                self._excess -= 1
                first.start()
                return
            self.withdraw(first)
            first.refuse()

    def withdraw(self, ticket: Ticket) -> None:
        """Remove a request whose client has left, if it still waits."""
        if ticket in self.tickets:
            self._remove(ticket)
            totals["abandoned"] += 1
            self._count_given_up(time.monotonic() - ticket.arrived_s)

    def note_wasted(self, waited_s: float) -> None:
        """Record that a client gave up on a running request, which had waited `waited_s`.

        After a long wait, the next oldest clients are about to give up too. So start a recent
        request next; otherwise no request might ever succeed.
        """
        self._prefers_newest = waited_s > self._wait_s_max
        self._count_given_up(waited_s)

    def _count_given_up(self, waited_s: float) -> None:
        if waited_s > self._wait_s_max:
            self._excess += _GIVEN_UP_EXCESS
            self._has_lost_client = True

    def note_backlog(self) -> None:
        """Record that requests arrive in a burst, so that a long wait alone is not overload."""
        self._had_backlog = True

    def shed(self) -> None:
        """If the queue is overloaded, refuse the requests that have waited too long."""
        now_s = time.monotonic()
        if now_s >= self._round_ends_s and self._wait_s_max < math.inf:
            self._end_round(now_s)
        is_due = self._next_refusals_s <= now_s < self._overload_ends_s
        if is_due and self.refuse_older(self._wait_s_max):
            self._next_refusals_s = now_s + _REFUSAL_PAUSE_S

    def refuse_older(self, wait_s: float) -> bool:
        """Refuse one batch of requests older than `wait_s`. Returns False if more may be left."""
        now_s = time.monotonic()
        for _ in range(_REFUSED_AT_ONCE):
            if not self.tickets or now_s - self.oldest.arrived_s <= wait_s:
                return True
            self._refuse(self.oldest)
        return False

    def _end_round(self, now_s: float) -> None:
        self._round_ends_s = now_s + ROUND_S
        if self._excess <= self._record:
            self._growing_rounds = max(0, self._growing_rounds - 1)
            return
        self._record = self._excess
        self._growing_rounds = min(self._growing_rounds + 1, GROWING_ROUNDS)
        is_late = bool(self.tickets) and now_s - self.oldest.arrived_s > PATIENCE_S
        loses_clients = self._has_lost_client or (is_late and not self._had_backlog)
        allowed = EXCESS_MAX if loses_clients else BURST_MAX
        begins = self._growing_rounds == GROWING_ROUNDS and self._excess > allowed
        if begins or self.is_overloaded:
            self._overload_ends_s = now_s + CALM_S
            self._has_lost_client = True

    def _refuse(self, ticket: Ticket) -> None:
        if self._log_limiter.allows():
            caller: Any = ticket.flow[0]
            text = "overloaded, refusing requests that have waited too long: caller=%s"
            logger.warning(text, "".join(caller[-1:]))
        self._remove(ticket)
        totals["refused"] += 1
        ticket.refuse()

    def _remove(self, ticket: Ticket) -> None:
        del self.tickets[ticket]
        totals["waiting"] -= 1
        # Remove the ticket from the tree, together with the branches that would become empty.
        fork = branch = self.callers
        cut = ticket.flow[0]
        for name in (*ticket.flow, ticket):
            if len(branch) > 1:
                fork = branch
                cut = name
            branch = branch[name]
        del fork[cut]


class Waiter:
    """The place of a task in a queue. `on_start` is called before the task wakes."""

    def __init__(
        self, queue: FairQueue, flow: Flow, on_start: Callable[[], object] = lambda: None
    ) -> None:
        self.has_started = False
        self.waited_s = 0.0
        self._on_start = on_start
        self._decided = asyncio.Event()
        self._ticket = queue.add(flow, self._start, self._decided.set)

    def _start(self) -> None:
        self.has_started, self.waited_s = True, time.monotonic() - self._ticket.arrived_s
        self._on_start()
        self._decided.set()

    async def wait(self) -> None:
        """Wait for the turn, or raise `WaitedTooLong`. Call this only once."""
        try:
            await self._decided.wait()
        finally:
            self._ticket.withdraw()
            del self._ticket  # breaks a reference cycle
        if not self.has_started:
            raise WaitedTooLong

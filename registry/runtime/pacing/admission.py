"""Limits how many new requests start in one iteration of the event loop.

If all requests started at once, Raft and gossip would wait behind them, and none could be refused.
So only a *window* of requests starts per iteration, and the rest wait in a `FairQueue`. Each
urgency has its own *lane* with the same time budget, so a flood in one lane cannot starve another.

Refusing a request after it has waited is costly, above all if it was forwarded to the leader. So
after such a refusal its flow (caller and kind of request) *backs off*: the flow's open requests are
capped, and requests beyond the cap are refused on arrival.
"""

import asyncio
import math
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import Context
from dataclasses import dataclass
from typing import Final
from weakref import WeakValueDictionary

from registry.errors import WaitedTooLong
from registry.runtime.fairness.fair_queue import (
    EXCESS_MAX,
    WAIT_S_MAX,
    FairQueue,
    Flow,
    Ticket,
    Waiter,
    totals,
)
from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.fairness.priority import HIGH_PRIORITY_WAIT_S_MAX, Priority
from registry.runtime.fairness.slots import Slots
from registry.runtime.pacing.bursts import STEPS_PER_ITERATION

#: The CPU time that one lane may spend on starting requests in one iteration.
SLICE_S: Final = 0.004

#: A lane's window (requests started per iteration) doubles at most once in this time. It must grow
#: slowly, because a request that begins by waiting for I/O looks cheaper than it is.
_GROWTH_S: Final = 0.02

#: How many requests start per iteration while a port cannot keep up with accepting connections.
_YIELDING_WINDOW: Final = 4

#: How many TLS handshakes start per iteration. The number is fixed, because their cost arises in
#: later iterations and cannot be measured.
HANDSHAKES_AT_ONCE: Final = 2

#: The longest wait of a handshake under overload. It is longer than for a request, because few
#: handshakes start at once.
HANDSHAKE_WAIT_S_MAX: Final = 0.8

#: How many long reads compute at a time. With more, each would only take longer.
_LONG_READS_MAX: Final = 8

#: After a refusal, a caller's open requests of that kind are capped for `BACK_OFF_S`. Each request
#: that then succeeds raises the cap by `_RAISE`.
BACK_OFF_S: Final = 1.0
_RAISE: Final = 1 / 8


@dataclass(slots=True)
class _Limit:
    """How many requests a flow may have open."""

    requests: float
    until_s: float
    was_reached: bool = False  # whether the limit refused a request since the last success


class Lane:
    """The queue for one urgency. It starts as many requests per iteration as fit in `SLICE_S`.

    To measure the requests' cost, it schedules `_next_iteration` before the first steps of their
    tasks, and `_measure` after those steps.
    """

    def __init__(self, wait_s_max: float, window_max: int = STEPS_PER_ITERATION) -> None:
        self._queue = FairQueue(wait_s_max)
        self._loop = asyncio.get_running_loop()
        self._may_refuse = wait_s_max < math.inf
        #: For each flow, the number of requests between `enter` and `leave`.
        self._open: dict[Flow, int] = {}
        #: The flows that are backing off, in the order in which their limits expire.
        self.limits: OrderedDict[Flow, _Limit] = OrderedDict()
        self._context = Context()  # empty, so that no request inherits another's context variables
        self._window_max = window_max
        self._window = window_max
        self._started = 0
        self._began_s = self._grows_at_s = self._cost_s = 0.0
        self._is_active = False

    @property
    def is_crowded(self) -> bool:
        return bool(self.limits) or len(self._queue.tickets) > EXCESS_MAX

    def has_open(self, flow: Flow) -> bool:
        return flow in self._open

    def refuses(self, flow: Flow) -> bool:
        """Whether a new request must be refused at once."""
        limits = self.limits
        while limits and next(iter(limits.values())).until_s <= time.monotonic():
            limits.popitem(last=False)
        limit = limits.get(flow) if limits else None
        if limit is None or self._open.get(flow, 0) < limit.requests:
            return False
        limit.was_reached = True
        totals["refused"] += 1
        return True

    def enter(
        self, flow: Flow, start: Callable[[], object], refuse: Callable[[], object]
    ) -> Ticket | None:
        """Start a request now and return None, or queue it. Call `leave` when the request ends."""
        self._open[flow] = self._open.get(flow, 0) + 1
        self._activate()
        if self._started >= self._window or self._queue.tickets:
            return self._queue.add(flow, start, refuse)
        start()
        self._count_start()
        return None

    def leave(self, flow: Flow, *, was_refused: bool = False) -> None:
        """End a request.

        If it `was_refused` for overload, here or on another agent, briefly cap the number of its
        flow's open requests.
        """
        if left := self._open.pop(flow) - 1:
            self._open[flow] = left
        if left and was_refused and self._may_refuse:
            self._back_off(flow, left)
        elif self.limits and (limit := self.limits.get(flow)):
            limit.requests += _RAISE
            if limit.was_reached:
                self._back_off(flow, limit.requests)

    @contextmanager
    def counting(self, flow: Flow) -> Iterator[None]:
        """Count a request as open during the block. Raises `WaitedTooLong` at the flow's limit."""
        if self.refuses(flow):
            raise WaitedTooLong
        self._open[flow] = self._open.get(flow, 0) + 1
        was_refused = False
        try:
            yield
        except WaitedTooLong:
            was_refused = True
            raise
        finally:
            self.leave(flow, was_refused=was_refused)

    def _back_off(self, flow: Flow, requests: float) -> None:
        self.limits[flow] = _Limit(requests, time.monotonic() + BACK_OFF_S)
        self.limits.move_to_end(flow)

    async def wait_for_slice(self, flow: Flow) -> None:
        """Make a running task wait in the queue like a new request. Raises `WaitedTooLong`."""
        self._activate()
        await Waiter(self._queue, flow).wait()

    def yield_to_input(self) -> None:
        """Start fewer requests, so that a port has time to move its backlog into the queue."""
        self._window = min(self._window, _YIELDING_WINDOW)
        self._queue.note_backlog()

    def _count_start(self) -> None:
        self._started = count = self._started + 1
        if count == self._window or count in (2, 8):
            self._loop.call_soon(self._measure, count)

    def _activate(self) -> None:
        if not self._is_active:
            self._is_active = True
            self._loop.call_soon(self._next_iteration, context=self._context)

    def _next_iteration(self) -> None:
        if self._cost_s:
            self._resize(min(math.ceil(SLICE_S / self._cost_s), self._window_max))
        self._is_active = False
        self._started = 0
        self._cost_s = 0.0
        if self._queue.tickets:
            self._activate()
            self._queue.shed()
        while self._queue.tickets and self._started < self._window:
            self._queue.start_next()
            self._count_start()
        self._began_s = time.thread_time()

    def _resize(self, fitting: int) -> None:
        if fitting <= self._window:
            self._window = fitting
        elif self._loop.time() >= self._grows_at_s:
            self._window = min(fitting, 2 * self._window)
            self._grows_at_s = self._loop.time() + _GROWTH_S

    def _measure(self, count: int) -> None:
        self._cost_s = max((time.thread_time() - self._began_s) / count, 1e-6)


class Lanes(dict[Priority, Lane]):
    """The admission queues of one event loop, by urgency. Each `Listener` keeps them alive."""

    def __init__(self) -> None:
        super().__init__()
        self[Priority.HIGH] = Lane(HIGH_PRIORITY_WAIT_S_MAX)
        self[Priority.NORMAL] = Lane(WAIT_S_MAX)
        self[Priority.BLOCKING] = Lane(math.inf)
        #: New TLS connections, whose urgency is not known yet.
        self.handshakes = Lane(HANDSHAKE_WAIT_S_MAX, HANDSHAKES_AT_ONCE)
        self.long_reads = Slots(_LONG_READS_MAX, math.inf)


_lanes: WeakValueDictionary[int, Lanes] = WeakValueDictionary()


def running_lanes() -> Lanes:
    key = id(asyncio.get_running_loop())
    if (lanes := _lanes.get(key)) is None:
        lanes = _lanes[key] = Lanes()
    return lanes


async def run_long[T](kind: str, work: Callable[[], Awaitable[T]]) -> T:
    """Run a long computation when it is the caller's time slice. It is never refused.

    Each `kind` of a caller's work has its own time slice. So the final steps of a read, which free
    its memory, do not wait behind a flood of new reads.

    The agent's own work does not wait. `work` must not call `run_long`, which could deadlock.
    """
    if not (caller := current_caller.get()):
        return await work()
    return await running_lanes().long_reads.run(caller, kind, 1, work)

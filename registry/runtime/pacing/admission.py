"""Starts the requests of all ports, as many in one iteration of the event loop as keep it short.

Otherwise the loop would be the queue: Raft, probes and new connections would wait behind all that
has arrived, and nothing could be refused. The other requests wait in a `FairQueue`.

Each lane has the same time in an iteration. So a flood in one lane, also in that of the vital
requests, takes only its share.

A refusal after a wait is costly, most of all in a later queue, such as that of the leader. So a
flow that had one backs off: it gets little more requests in than succeed, and the others are
refused when they arrive.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import Context
from dataclasses import dataclass
from typing import Final, TypeVar
from weakref import WeakValueDictionary

from registry.errors import WaitedTooLong
from registry.runtime.fair_queue import (
    EXCESS_MAX,
    WAIT_S_MAX,
    FairQueue,
    Flow,
    Ticket,
    Turn,
    totals,
)
from registry.runtime.pacing.bursts import STEPS_PER_ITERATION
from registry.runtime.shares import VITAL_WAIT_S_MAX, Slots, Urgency, current_caller

T = TypeVar("T")

#: The CPU time for the first steps of one lane's requests, in one iteration.
SLICE_S: Final = 0.004

#: The window doubles once in this time at most. Requests seem cheap while they wait for something.
_GROWTH_S: Final = 0.02

#: The window while input is backed up. A port reads many times as much in an iteration.
_YIELDING_WINDOW: Final = 4

#: The TLS handshakes that fill a slice. A lane cannot measure them: they run in later iterations.
HANDSHAKES_AT_ONCE: Final = 2

#: Longer than for a request: with so few at once, a quiet caller's turn comes later.
HANDSHAKE_WAIT_S_MAX: Final = 0.8

#: Long reads that compute at a time. With more, each would only take longer.
_LONG_READS_MAX: Final = 8

#: How long a flow backs off after a refusal, and how much each success raises its limit meanwhile.
BACK_OFF_S: Final = 1.0
_RAISE: Final = 1 / 8


@dataclass(slots=True)
class _Limit:
    """How many requests a flow may have open."""

    requests: float
    until_s: float
    was_reached: bool = False  # since the last success


class Lane:
    """Starts `_window` requests in an iteration, and adapts that number to their cost.

    To start a request is to schedule a step of its task. The callbacks `_next_iteration` and
    `_measure` are scheduled around these steps, so they see their time.
    """

    def __init__(self, wait_s_max: float, window_max: int = STEPS_PER_ITERATION) -> None:
        self._queue, self._loop = FairQueue(wait_s_max), asyncio.get_running_loop()
        self._may_refuse = wait_s_max < math.inf
        #: The requests between `enter` and `leave`.
        self._open: dict[Flow, int] = {}
        #: The first ends first.
        self.limits: OrderedDict[Flow, _Limit] = OrderedDict()
        self._context = Context()  # a request must inherit nothing from another
        self._window_max, self._window, self._started = window_max, window_max, 0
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
        """Start a request now, or return its place in the queue. Call `leave` at its end."""
        self._open[flow] = self._open.get(flow, 0) + 1
        self._activate()
        if self._started >= self._window or self._queue.tickets:
            return self._queue.add(flow, start, refuse)
        start()
        self._count_start()
        return None

    def leave(self, flow: Flow, *, was_refused: bool = False) -> None:
        """`was_refused`: the request has waited too long, in any queue of any agent."""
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
        """`refuses` and `leave` around a request that uses `take_turn`. Raises `WaitedTooLong`."""
        if self.refuses(flow):
            raise WaitedTooLong
        self._open[flow], was_refused = self._open.get(flow, 0) + 1, False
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

    async def take_turn(self, flow: Flow) -> None:
        """Let a task go on as if it started now. Raises `WaitedTooLong`."""
        self._activate()
        await Turn(self._queue, flow).wait()

    def yield_to_input(self) -> None:
        """Start few requests, so that the backlog of a port moves into the fair queue."""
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
        self._is_active, self._started, self._cost_s = False, 0, 0.0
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


class Lanes(dict[Urgency, Lane]):
    """The lanes of one event loop. They last as long as a port refers to them."""

    def __init__(self) -> None:
        super().__init__()
        self[Urgency.VITAL] = Lane(VITAL_WAIT_S_MAX)
        self[Urgency.USUAL] = Lane(WAIT_S_MAX)
        self[Urgency.BLOCKING] = Lane(math.inf)
        #: New TLS connections, whose urgency is not known yet.
        self.handshakes = Lane(HANDSHAKE_WAIT_S_MAX, HANDSHAKES_AT_ONCE)
        self.long_reads = Slots(_LONG_READS_MAX, math.inf)


_lanes: WeakValueDictionary[int, Lanes] = WeakValueDictionary()


def running_lanes() -> Lanes:
    key = id(asyncio.get_running_loop())
    if (lanes := _lanes.get(key)) is None:
        lanes = _lanes[key] = Lanes()
    return lanes


async def run_long(kind: str, work: Callable[[], Awaitable[T]]) -> T:
    """Run a computation of many slices when it is the caller's turn. It is never refused.

    The kinds of one caller take turns too. So a flood of one read delays other work little, and the
    later steps of a read, which free its memory, do not wait behind all the reads that are to come.

    The agent's own work does not wait. `work` must not call `run_long`: it could wait for itself.
    """
    if not (caller := current_caller.get()):
        return await work()
    return await running_lanes().long_reads.run(caller, kind, 1, work)

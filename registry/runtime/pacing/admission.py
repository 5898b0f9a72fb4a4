"""Starts the requests of all ports, as many in one iteration of the event loop as keep it short.

Otherwise the loop would be the queue: Raft, probes and new connections would wait behind all that
has arrived, and nothing could be refused. The other requests wait in a `FairQueue`.

Each lane has the same time in an iteration. So a flood in one lane, also in that of the vital
requests, takes only its share.
"""

from __future__ import annotations

import asyncio
import math
import time
from contextvars import Context
from typing import Final
from weakref import WeakValueDictionary

from registry.runtime.fair_queue import FairQueue
from registry.runtime.pacing.bursts import STEPS_PER_ITERATION
from registry.runtime.shares import VITAL_WAIT_S_MAX, Urgency

#: The CPU time for the first steps of one lane's requests, in one iteration.
SLICE_S: Final = 0.004

#: The window doubles once in this time at most. Requests seem cheap while they wait for something.
_GROWTH_S: Final = 0.02


class Lane:
    """Starts `_window` requests in an iteration, and adapts that number to their cost.

    To start a request is to schedule a step of its task. The callbacks `_next_iteration` and
    `_measure` are scheduled around these steps, so they see their time.
    """

    def __init__(self, queue: FairQueue) -> None:
        self._queue, self._loop = queue, asyncio.get_running_loop()
        self._context = Context()  # a request must inherit nothing from another
        self._window, self._started = STEPS_PER_ITERATION, 0
        self._began_s = self._grows_at_s = self._cost_s = 0.0
        self._is_active = False

    def has_room(self) -> bool:
        """If so, create the request's task and call `count_start`. Otherwise add it to `queue`."""
        self._activate()
        return self._started < self._window and not self._queue.tickets

    def queue(self) -> FairQueue:
        self._activate()
        return self._queue

    def count_start(self) -> None:
        self._started = count = self._started + 1
        if count == self._window or count in (2, 8):
            self._loop.call_soon(self._measure, count)

    def _activate(self) -> None:
        if not self._is_active:
            self._is_active = True
            self._loop.call_soon(self._next_iteration, context=self._context)

    def _next_iteration(self) -> None:
        if self._cost_s:
            self._resize(min(math.ceil(SLICE_S / self._cost_s), STEPS_PER_ITERATION))
        self._is_active, self._started, self._cost_s = False, 0, 0.0
        if self._queue.tickets:
            self._activate()
            self._queue.shed()
        while self._queue.tickets and self._started < self._window:
            self._queue.start_next()
            self.count_start()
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


_lanes: WeakValueDictionary[int, Lanes] = WeakValueDictionary()


def running_lanes() -> Lanes:
    key = id(asyncio.get_running_loop())
    if (lanes := _lanes.get(key)) is None:
        lanes = _lanes[key] = Lanes()
        lanes[Urgency.VITAL] = Lane(FairQueue(VITAL_WAIT_S_MAX))
        lanes[Urgency.USUAL] = Lane(FairQueue())
        lanes[Urgency.BLOCKING] = Lane(FairQueue(math.inf))
    return lanes

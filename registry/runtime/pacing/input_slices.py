"""Lets the connections of one port take turns at having their input handled.

Input costs time before it is a request that could be refused, and some input never becomes a
request: pings, gossip, questions with a cached answer. Its size says little about that cost. So the
time is measured, and once a port has used `SLICE_S`, further input waits in a `FairQueue`.
"""

import asyncio
import math
import time
from collections.abc import Callable
from contextvars import copy_context
from functools import partial

from registry.runtime.fairness.fair_queue import FairQueue, Ticket
from registry.runtime.fairness.flow_keys import FlowKey
from registry.runtime.pacing.admission import SLICE_S


class InputSlices:
    """Runs short steps for about `SLICE_S` per iteration of the event loop.

    No step is refused. The queue is bounded because each connection or lookup has at most one
    step in it.
    """

    def __init__(self) -> None:
        self._queue = FairQueue(math.inf)
        #: Reset only after it has reached `SLICE_S`, so that a light load needs few callbacks.
        self._used_s = 0.0
        self._is_full = False

    def call(self, caller: FlowKey, step: Callable[[], object]) -> Ticket | None:
        """Call `step` now and return None, or queue it if the port's time is used up."""
        if self._is_full:
            return self.defer(caller, step)
        self._measure(step)
        return None

    def defer(self, caller: FlowKey, step: Callable[[], object]) -> Ticket:
        """Queue `step` behind the caller's other steps."""
        self._end_slice()
        return self._queue.add((caller,), partial(copy_context().run, step), step)

    async def run[T](self, caller: FlowKey, step: Callable[[], T]) -> T:
        """Like `call`, but wait for the result of `step`."""
        if not self._is_full:
            return self._measure(step)
        result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        ticket = self.defer(caller, partial(_resolve, result, step))
        try:
            return await result
        finally:
            ticket.withdraw()
            del result, ticket  # an error's traceback would form a reference cycle with them

    def _measure[T](self, step: Callable[[], T]) -> T:
        began_s = time.perf_counter()
        try:
            return step()
        finally:
            self._used_s += time.perf_counter() - began_s
            if self._used_s >= SLICE_S:
                self._end_slice()

    def _end_slice(self) -> None:
        if not self._is_full:
            self._is_full = True
            asyncio.get_running_loop().call_soon(self._next_iteration)

    def _next_iteration(self) -> None:
        self._used_s = 0.0
        self._is_full = False
        try:
            while self._queue.tickets and self._used_s < SLICE_S:
                self._measure(self._queue.start_next)
        finally:
            if self._queue.tickets:
                self._end_slice()


def _resolve[T](result: asyncio.Future[T], step: Callable[[], T]) -> None:
    if not result.cancelled():
        try:
            result.set_result(step())
        except Exception as error:
            result.set_exception(error)
            del result  # as in `InputSlices.run`

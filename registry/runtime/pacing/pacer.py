"""Spreads the work of many coroutines over the iterations of their event loop.

One caller can have thousands of blocking reads, and one change wakes them all. In a single
iteration they would stop Raft for seconds, and fill the memory before any response is counted.
"""

import asyncio
import heapq
import itertools
import time
import types
from collections.abc import Callable, Coroutine, Generator
from contextlib import closing
from typing import Any, Final

#: Once coroutines have used this much time in one loop iteration, the rest wait for the next.
SLICE_S: Final = 0.003

#: How many waiting coroutines are woken per iteration. About this many short steps fill a slice.
_WOKEN_MAX: Final = 64


class Pacer:
    """Limits the time that one caller's coroutines take per loop iteration.

    The oldest coroutine resumes first, so that few of them are half finished at a time.
    """

    def __init__(self, clock: Callable[[], float] = time.perf_counter) -> None:
        self._clock = clock
        self._used_s = 0.0
        self._is_refill_due = False
        self._ranks = itertools.count()
        #: A heap of (rank, tie-break, future). The tie-break avoids comparing futures.
        self._waiting: list[tuple[int, int, asyncio.Future[None]]] = []

    @types.coroutine
    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> Generator[Any, None, T]:
        """Like `await coroutine`, but pause it whenever this iteration's time is used up."""
        rank = next(self._ranks)
        error: BaseException | None = None  # thrown into the coroutine at its next step
        with closing(coroutine):
            while True:
                while self._used_s >= SLICE_S:
                    try:
                        yield from self._next_slice(rank)
                    except asyncio.CancelledError as cancellation:
                        # Pace cancellations too: a read that times out still has to build its
                        # response.
                        error = cancellation
                began_s = self._clock()
                try:
                    awaited = coroutine.send(None) if error is None else coroutine.throw(error)
                except StopIteration as end:
                    result: T = end.value
                    return result
                finally:
                    error = None
                    self._used_s += self._clock() - began_s
                    self._schedule_refill()
                try:
                    yield awaited
                except (Exception, asyncio.CancelledError) as thrown:
                    error = thrown

    def _next_slice(self, rank: int) -> asyncio.Future[None]:
        waiter = asyncio.get_running_loop().create_future()
        heapq.heappush(self._waiting, (rank, next(self._ranks), waiter))
        return waiter

    def _schedule_refill(self) -> None:
        if not self._is_refill_due:
            self._is_refill_due = True
            asyncio.get_running_loop().call_soon(self._refill)

    def _refill(self) -> None:
        self._used_s = 0.0
        self._is_refill_due = False
        for _ in range(min(_WOKEN_MAX, len(self._waiting))):
            if not (waiter := heapq.heappop(self._waiting)[-1]).done():
                waiter.set_result(None)
        if self._waiting:
            self._schedule_refill()

"""Runs a piece of work once for all callers that ask for it under the same key.

The three methods differ in how late a caller may join. Each returns the result of the work or
raises its error. The callers own the work's task together: the last one to leave cancels it.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable
from dataclasses import dataclass, field
from typing import Any, Final
from weakref import WeakValueDictionary

from registry.runtime.tasks import result_within

#: How many callers get the result per event loop iteration, since each then does some work.
WOKEN_AT_ONCE: Final = 50


@dataclass(slots=True)
class _Flight:
    #: The future of each caller, as an ordered set.
    callers: dict[asyncio.Future[Any], None] = field(default_factory=dict)
    task: asyncio.Task[None] = field(init=False)


class SingleFlight:
    """Merges concurrent calls with the same key. Use each key with only one of the methods."""

    def __init__(self) -> None:
        self._open: dict[Hashable, _Flight] = {}
        self._locks: WeakValueDictionary[Hashable, asyncio.Lock] = WeakValueDictionary()

    def __contains__(self, key: Hashable) -> bool:
        return key in self._open

    async def join[T](
        self,
        key: Hashable,
        work: Callable[[], Awaitable[T]],
        timeout_s: float | None = None,
    ) -> T:
        """Share work that may have started before this call, such as a blocking read.

        Raises `TimeoutError` after `timeout_s`. The work may be stuck then, so later callers start
        it anew.
        """
        loop = asyncio.get_running_loop()
        if (flight := self._open.get(key)) is None:
            flight = self._open[key] = _Flight()
            flight.task = loop.create_task(self._run(key, flight, work))
        result: asyncio.Future[T] = loop.create_future()
        flight.callers[result] = None
        try:
            return await result_within(result, timeout_s)
        except TimeoutError:
            self._close(key, flight)
            raise
        finally:
            del flight.callers[result]
            if not flight.callers and flight.task.cancel():
                self._close(key, flight)
                await asyncio.wait([flight.task])

    async def together[T](self, key: Hashable, work: Callable[[], Awaitable[T]]) -> T:
        """Share only work that starts after this call, so the result cannot be outdated.

        All callers from the same iteration of the event loop share one run.
        """

        def start() -> Awaitable[T]:
            del self._open[key]
            return work()

        return await self.join(key, start)

    async def queued[T](self, key: Hashable, work: Callable[[], Awaitable[T]]) -> T:
        """Like `together`, but runs never overlap. Callers during a run share the next run."""

        async def start() -> T:
            async with self._locks.setdefault(key, asyncio.Lock()):
                del self._open[key]
                return await work()

        return await self.join(key, start)

    async def _run(
        self, key: Hashable, flight: _Flight, work: Callable[[], Awaitable[object]]
    ) -> None:
        try:
            try:
                value = await work()
            finally:
                self._close(key, flight)
            async for caller in _waiting(flight):
                caller.set_result(value)
        except Exception as error:  # passed on to every caller
            async for caller in _waiting(flight):
                caller.set_exception(error)
        finally:
            for caller in flight.callers:  # still waiting only if the work itself was cancelled
                caller.cancel()

    def _close(self, key: Hashable, flight: _Flight) -> None:
        if self._open.get(key) is flight:
            del self._open[key]


async def _waiting(flight: _Flight) -> AsyncIterator[asyncio.Future[Any]]:
    """Yield the callers that still wait, `WOKEN_AT_ONCE` in each iteration of the event loop."""
    for count, caller in enumerate(list(flight.callers)):
        if count and not count % WOKEN_AT_ONCE:
            await asyncio.sleep(0)
        if not caller.done():
            yield caller

"""Runs a read once for all clients that request it at the same time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from typing import Any, Final, TypeVar

from registry.errors import RegistryError

T = TypeVar("T")

#: Most clients that get the shared result per turn of the event loop. Each then does some work.
ANSWERED_AT_ONCE: Final = 50

#: A future for each waiting client. It gets the answer, or the clients for which it has to read.
_Places = list[asyncio.Future[Any]]


class SharedReads:
    """Lets clients share reads: the first client reads, the others wait for its result."""

    def __init__(self) -> None:
        #: Kind of read -> clients that wait for its result. Removed when no more clients may join.
        self._joined: dict[Hashable, _Places] = {}
        self._locks: dict[Hashable, asyncio.Lock] = {}

    async def wait(self, kind: Hashable, read: Callable[[], Awaitable[T]]) -> T:
        """Share a read that blocks until something changes. Clients may join while it blocks."""
        return await self._share(kind, read)

    async def get(self, kind: Hashable, read: Callable[[], Awaitable[T]]) -> T:
        """Share a read that starts after this call, so that no client goes back in time.

        Only one read of a kind runs at a time. Clients that come meanwhile share the next one.
        """

        async def begin() -> T:
            await asyncio.sleep(0)  # lets other clients join that the same change woke up
            lock = self._locks.setdefault(kind, asyncio.Lock())
            async with lock:
                del self._joined[kind]
                try:
                    return await read()
                finally:
                    if kind not in self._joined:  # otherwise the next reader waits for this lock
                        del self._locks[kind]

        return await self._share(kind, begin)

    def together(self, kind: Hashable, read: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        """Like `get`, but for the clients of one turn only. It never waits for an earlier read."""

        async def begin() -> T:
            await asyncio.sleep(0)
            del self._joined[kind]
            return await read()

        return self._share(kind, begin)

    async def _share(self, kind: Hashable, read: Callable[[], Awaitable[T]]) -> T:
        loop = asyncio.get_running_loop()
        joined: _Places = []
        while (others := self._joined.get(kind)) is not None:
            place: asyncio.Future[asyncio.Future[T] | _Places] = loop.create_future()
            others += (*joined, place)
            try:
                shared = await place
            except asyncio.CancelledError:
                if not place.cancelled() and isinstance(shared := place.result(), list):
                    _hand_over(shared)
                raise
            if not isinstance(shared, list):
                return shared.result()
            joined = shared
        self._joined[kind] = joined
        answer: asyncio.Future[T] = loop.create_future()
        try:
            try:
                answer.set_result(await read())
            except RegistryError as problem:
                answer.set_exception(problem)
            self._close(kind, joined)
            while joined:
                _deliver(joined[:ANSWERED_AT_ONCE], answer)
                del joined[:ANSWERED_AT_ONCE]
                await asyncio.sleep(0)
            return answer.result()
        finally:
            self._close(kind, joined)
            _hand_over(joined)

    def _close(self, kind: Hashable, joined: _Places) -> None:
        if self._joined.get(kind) is joined:
            del self._joined[kind]


def _deliver(places: _Places, answer: asyncio.Future[Any]) -> None:
    for place in places:
        if not place.done():
            place.set_result(answer)


def _hand_over(places: _Places) -> None:
    """Wake one client to replace a cancelled reader. The newest is likely to stay the longest."""
    while places:
        if not (place := places.pop()).done():
            place.set_result(places)
            return

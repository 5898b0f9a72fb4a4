"""`Changes`: the one iterator over whatever the client follows, and the feeds that it reads."""

import copy
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from typing import Any, Protocol, override

import httpx

from .connection import Connection, Watch
from .errors import Unavailable
from .tasks import Latest


class Feed[T](Protocol):
    """The states of one thing, for one reader.

    A feed keeps nothing that belongs to an event loop between calls, so it works after a fork.
    """

    @property
    def error(self) -> str:
        """Why the last state may be out of date; "" if it is current."""

    async def present(self) -> T:
        """Return the present state."""

    async def changed(self) -> T:
        """Wait for a state that differs from the last one returned, through any outage."""


class Changes[T](AsyncGenerator[T]):
    """Yields the present state, and then the state after each change, through any outage.

    A slow reader skips to the newest state. Unlike a plain generator, it can be used again after
    an error or a cancellation, such as a timeout around `anext`. It ends when the client closes.
    """

    def __init__(self, connection: Connection, feed: Feed[T]) -> None:
        self._connection = connection
        self._feed = feed
        self._has_begun = False
        self._is_closed = False

    @property
    def error(self) -> str:
        """Why the last state may be out of date; "" if it is current. Any thread may read it."""
        return self._feed.error

    @override
    async def asend(self, value: None) -> T:
        if not (self._is_closed or self._connection.is_closed):
            async with self._connection.until_closed():
                state = await (self._feed.changed() if self._has_begun else self._feed.present())
                self._has_begun = True
                return state
        raise StopAsyncIteration

    @override
    async def athrow(self, *error: Any) -> T:
        self._is_closed = True
        return await super().athrow(*error)  # raises the error


class MemoryFeed[T]:
    """The states of a value that a background task keeps current. `latest` finds that value."""

    _known: T

    def __init__(
        self,
        latest: Callable[[], Awaitable[Latest[T]]],
        error: Callable[[], str],
        is_same: Callable[[T, T], bool],
    ) -> None:
        self._latest = latest
        self._error = error
        self._is_same = is_same

    @property
    def error(self) -> str:
        return self._error()

    async def present(self) -> T:
        self._known = (await self._latest()).value
        return self._known

    async def changed(self) -> T:
        latest = await self._latest()
        while self._is_same(latest.value, self._known):
            await latest.replaced()
        self._known = latest.value
        return self._known


class WatchFeed[T]:
    """The states that `parse` finds in the responses of a watch. Raises `Refused`.

    It sends requests only while its reader waits, so it needs no cleanup. The reader gets copies,
    because it may modify a list.
    """

    _known: T

    def __init__(self, watch: Watch, parse: Callable[[httpx.Response], T]) -> None:
        self._watch = watch
        self._parse = parse

    @property
    def error(self) -> str:
        return self._watch.freshness.error

    async def present(self) -> T:
        self._known = self._parse(await self._watch.first())
        return copy.copy(self._known)

    async def changed(self) -> T:
        while True:
            with suppress(Unavailable):
                if (state := self._parse(await self._watch.next())) != self._known:
                    self._known = state
                    return copy.copy(state)

"""Blocking reads of the same thing share one read, one encoding and one pass over the sockets."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, field
from typing import Final

from registry.http.api import ApiResponse

#: Watchers that are answered in one turn of the event loop. That takes about 3 ms.
WOKEN_AT_ONCE: Final = 100

_Place = asyncio.Future[ApiResponse | None]
_Send = Callable[[ApiResponse], None] | None


@dataclass(slots=True)
class _Group:
    """The watchers own the task together: the last one to leave cancels it."""

    places: dict[_Place, _Send] = field(default_factory=dict)
    task: asyncio.Task[None] = field(init=False)


class WatcherGroups:
    """The groups of watchers that still wait for their change."""

    def __init__(self) -> None:
        self._open: dict[Hashable, _Group] = {}

    def __contains__(self, name: Hashable) -> bool:
        return name in self._open

    async def wait(
        self,
        name: Hashable,
        wait_s: float,
        read: Callable[[], Awaitable[ApiResponse]],
        send: _Send = None,
    ) -> ApiResponse | None:
        """Join a group and return its response. A new group gets it from `read`.

        Returns None after `wait_s`. Raises the errors of the read. `send` gets the response first.
        """
        loop = asyncio.get_running_loop()
        if (group := self._open.get(name)) is None:
            group = self._open[name] = _Group()
            group.task = loop.create_task(self._serve(name, group, read))
        place: _Place = loop.create_future()
        group.places[place] = send
        timer = loop.call_later(wait_s, _release, place, None)
        try:
            if (response := await place) is None:
                # The read may sleep on a server that is cut off. The next request needs a new one.
                self._close(name, group)
            return response
        finally:
            timer.cancel()
            del group.places[place]
            if not group.places:
                self._close(name, group)
                group.task.cancel()

    async def _serve(
        self, name: Hashable, group: _Group, read: Callable[[], Awaitable[ApiResponse]]
    ) -> None:
        outcome: ApiResponse | Exception
        try:
            outcome = await read()
        except Exception as problem:  # each watcher's request reports it
            outcome = problem
        self._close(name, group)
        if isinstance(outcome, ApiResponse):
            # Continuing a task costs more than its write, so all writes come first.
            for count, (place, send) in enumerate(group.places.copy().items(), 1):
                if send is not None and not place.done():
                    send(outcome)
                if not count % WOKEN_AT_ONCE:
                    await asyncio.sleep(0)
        for count, place in enumerate(list(group.places), 1):
            _release(place, outcome)
            if not count % WOKEN_AT_ONCE:
                await asyncio.sleep(0)

    def _close(self, name: Hashable, group: _Group) -> None:
        if self._open.get(name) is group:
            del self._open[name]


def _release(place: _Place, outcome: ApiResponse | Exception | None) -> None:
    if place.done():
        return
    if isinstance(outcome, Exception):
        place.set_exception(outcome)
    else:
        place.set_result(outcome)

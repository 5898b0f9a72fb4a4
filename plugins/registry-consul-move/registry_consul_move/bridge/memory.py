"""Tracks a connection's memory, so that the server can limit the total of all connections."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from registry.plugin_api import RelayedResponse

#: Converting a response takes several times its size in memory. So only `CONVERSIONS_MAX` large
#: responses are converted at once, even if one change wakes thousands of blocking queries.
_LARGE_BYTES: Final = 16 << 10
CONVERSIONS_MAX: Final = 4


class Memory:
    """Tracks the memory of one connection, and passes it to `report` (`ServerConnection.hold`)."""

    def __init__(self, report: Callable[..., None]) -> None:
        self._report = report
        self._unfinished_bytes = self._unsent_bytes = self._response_bytes = 0
        #: How many calls use each part of a response, by its `id`. A shared part counts only once.
        self._users = Counter[int]()
        self._turns = asyncio.Semaphore(CONVERSIONS_MAX)
        self._converting: set[asyncio.Task[Any]] = set()
        self._responses: dict[asyncio.Task[Any], list[RelayedResponse]] = {}

    def hold(self, *, unfinished_bytes: int, unsent_bytes: int) -> None:
        """Record the bytes that the streams hold in partial requests and unsent replies."""
        self._unfinished_bytes = unfinished_bytes
        self._unsent_bytes = unsent_bytes
        self._report_all()

    async def receive(self, sending: Awaitable[RelayedResponse]) -> RelayedResponse:
        """Await a response of the HTTP API. For a large response, also wait for a conversion slot.

        The response's memory counts until the current task ends. The slot is freed then, or at the
        task's next request.
        """
        task = asyncio.current_task()
        assert task is not None, "a coroutine runs in a task"
        self._end_turn(task)
        response = await sending
        for part in response.parts:
            self._response_bytes += 0 if self._users[id(part)] else len(part)
            self._users[id(part)] += 1
        if task not in self._responses:
            task.add_done_callback(self._release)
        self._responses.setdefault(task, []).append(response)
        self._report_all()
        if sum(map(len, response.parts)) > _LARGE_BYTES:
            await self._turns.acquire()
            self._converting.add(task)
        return response

    @contextmanager
    def step(self) -> Iterator[None]:
        """Stop counting the current task's responses after the block, not when the task ends."""
        task = asyncio.current_task()
        assert task is not None, "a coroutine runs in a task"
        try:
            yield
        finally:
            task.remove_done_callback(self._release)
            self._release(task)

    def _release(self, task: asyncio.Task[Any]) -> None:
        self._end_turn(task)
        for part in (part for each in self._responses.pop(task, ()) for part in each.parts):
            self._users[id(part)] -= 1
            if not self._users[id(part)]:
                del self._users[id(part)]
                self._response_bytes -= len(part)
        self._report_all()

    def _end_turn(self, task: asyncio.Task[Any]) -> None:
        if task in self._converting:
            self._converting.remove(task)
            self._turns.release()

    def _report_all(self) -> None:
        self._report(
            unfinished_bytes=self._unfinished_bytes,
            unsent_bytes=self._unsent_bytes + self._response_bytes,
        )

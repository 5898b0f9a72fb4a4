"""The background tasks of a client, and the values that they keep current."""

import asyncio
import logging
from collections.abc import Coroutine
from typing import Any
from weakref import WeakValueDictionary

from . import forks

logger = logging.getLogger(__package__)


class Tasks:
    """The parent of all tasks of a client.

    A `TaskGroup` around the application's block would wrap the application's exceptions in groups,
    and could not be left from another task, as test fixtures do.
    """

    def __init__(self) -> None:
        self._running: set[asyncio.Task[None]] = set()
        self._cleanups: set[asyncio.Task[None]] = set()
        self._is_closed = False

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` until it is cancelled or the client closes."""
        task = self._add(work, self._running)
        if self._is_closed:
            task.cancel()
        return task

    async def clean_up(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` to its end, even if the caller is cancelled. It must limit its own time."""
        await asyncio.wait([self._add(work, self._cleanups)])

    async def close(self) -> None:
        """Cancel the tasks, and wait for them and for all cleanups."""
        self._is_closed = True
        for task in self._running:
            task.cancel()
        while tasks := self._running | self._cleanups:
            await asyncio.wait(tasks)

    def after_fork(self) -> None:
        """Forget the tasks of the parent process."""
        forks.inherited.append(self._running | self._cleanups)
        self._running = set()
        self._cleanups = set()

    def _add(
        self, work: Coroutine[Any, Any, None], tasks: set[asyncio.Task[None]]
    ) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        task.add_done_callback(_log_failure)
        return task


def _log_failure(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (error := task.exception()):
        logger.error("a task of the client has failed", exc_info=error)


class Turns:
    """A mutex for each name, kept while it is in use."""

    def __init__(self) -> None:
        self._mutexes = WeakValueDictionary[object, asyncio.Lock]()

    def of(self, name: object) -> asyncio.Lock:
        return self._mutexes.setdefault(name, asyncio.Lock())


class Latest[T]:
    """A value that a task replaces. Any thread may read `value`."""

    def __init__(self, value: T) -> None:
        self.value = value
        self._replaced = asyncio.Event()

    def after_fork(self) -> None:
        """Forget the waiters of the parent process."""
        forks.inherited.append(self._replaced)
        self._replaced = asyncio.Event()

    def set(self, value: T) -> None:
        self.value = value
        self._replaced.set()
        self._replaced = asyncio.Event()

    async def replaced(self) -> None:
        """Wait for the next `set`."""
        await self._replaced.wait()

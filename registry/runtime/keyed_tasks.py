"""One supervised task per item of a set that can change at run time."""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import Any

from registry.runtime.supervisor import supervise


class KeyedTasks[T]:
    """Runs `serve` for each item of the latest `replace`, while `run` is running.

    If an item is replaced by another item with the same name, the old task is cancelled, and ends
    before the new task starts. `run` may be called again after it has ended, but not twice at once.
    """

    def __init__(
        self,
        serve: Callable[[T], Coroutine[Any, Any, None]],
        on_failure: Callable[[T, Exception], None] | None = None,
    ) -> None:
        self._serve = serve
        self._on_failure = on_failure
        self._wanted: dict[str, T] = {}
        self._changed = asyncio.Event()

    def replace(self, wanted: Mapping[str, T]) -> None:
        self._wanted = dict(wanted)
        self._changed.set()

    async def run(self) -> None:
        """Run the tasks until cancelled. A task that fails starts again alone."""
        running: dict[str, tuple[T, asyncio.Task[None]]] = {}
        async with asyncio.TaskGroup() as group:
            while True:
                self._changed.clear()
                await self._end(running)
                for name, thing in self._wanted.items():
                    if name not in running:
                        running[name] = (thing, group.create_task(self._supervise(thing)))
                await self._changed.wait()

    async def _supervise(self, thing: T) -> None:
        on_failure = partial(self._on_failure, thing) if self._on_failure else None
        await supervise(partial(self._serve, thing), on_failure)

    async def _end(self, running: dict[str, tuple[T, asyncio.Task[None]]]) -> None:
        """Cancel the tasks of removed or replaced items, and wait until they have ended."""
        wanted = self._wanted
        gone = [name for name, (thing, _) in running.items() if wanted.get(name) != thing]
        ending = [running.pop(name)[1] for name in gone]
        for task in ending:
            task.cancel()
        if ending:
            await asyncio.wait(ending)

"""One task per item, while items are added, replaced and removed."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from registry.runtime.keyed_tasks import KeyedTasks
from support.timing.waiting import until


class Serving:
    """Records the items whose tasks are running."""

    def __init__(self) -> None:
        self.served: set[str] = set()
        self.begun: list[str] = []
        self.failing = asyncio.Event()

    async def serve(self, thing: str) -> None:
        assert thing not in self.served
        self.served.add(thing)
        self.begun.append(thing)
        try:
            await self.failing.wait()
            raise LookupError(thing)
        finally:
            self.served.discard(thing)


@asynccontextmanager
async def running(tasks: KeyedTasks[str]) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        task = group.create_task(tasks.run())
        yield
        task.cancel()


async def test_items_are_added_replaced_and_removed() -> None:
    serving = Serving()
    tasks = KeyedTasks(serving.serve)
    tasks.replace({"a": "a1"})
    async with running(tasks):
        await until(lambda: serving.served == {"a1"})
        tasks.replace({"a": "a1", "b": "b1"})
        await until(lambda: serving.served == {"a1", "b1"})
        tasks.replace({"a": "a2", "b": "b1"})
        await until(lambda: serving.served == {"a2", "b1"})
        tasks.replace({})
        await until(lambda: not serving.served)
    assert serving.begun == ["a1", "b1", "a2"]


async def test_run_can_be_called_again() -> None:
    serving = Serving()
    tasks = KeyedTasks(serving.serve)
    tasks.replace({"a": "a1"})
    for _ in range(2):
        async with running(tasks):
            await until(lambda: serving.served == {"a1"})
        assert not serving.served
    assert serving.begun == ["a1", "a1"]


async def test_a_failed_task_ends_all() -> None:
    serving = Serving()
    tasks = KeyedTasks(serving.serve)
    tasks.replace({"a": "a1", "b": "b1"})
    serving.failing.set()
    with pytest.raises(ExceptionGroup):
        await tasks.run()

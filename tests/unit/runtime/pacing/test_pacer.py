"""`Pacer`, with a clock that only the coroutines advance."""

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

import pytest

from registry.runtime.pacing.pacer import SLICE_S, Pacer


class Work:
    def __init__(self, tasks: asyncio.TaskGroup) -> None:
        self._tasks = tasks
        self.steps: list[int] = []
        self._pacer = Pacer(lambda: 2 * SLICE_S * len(self.steps))  # each step uses up a slice

    def start(self, coroutine: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        async def run() -> Any:
            try:
                return await self._pacer.run(coroutine)
            except KeyError as error:
                return error

        return self._tasks.create_task(run())

    async def step(self, number: int) -> int:
        self.steps.append(number)
        return number

    async def most_steps_of_an_iteration(self, tasks: list[asyncio.Task[Any]]) -> int:
        most = 0
        while not all(task.done() for task in tasks):
            before = len(self.steps)
            await asyncio.sleep(0)
            most = max(most, len(self.steps) - before)
        return most


@pytest.mark.parametrize("cause", ["event", "timeout"])
async def test_coroutines_that_wake_together_go_on_one_by_one(cause: str) -> None:
    changed = asyncio.Event()
    limits = []

    async def watch(number: int) -> int:
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as limit:
                limits.append(limit)
                await changed.wait()
        return await work.step(number)

    async with asyncio.TaskGroup() as group:
        work = Work(group)
        tasks = [work.start(watch(number)) for number in range(100)]
        await asyncio.sleep(0)
        for limit in limits:
            changed.set() if cause == "event" else limit.reschedule(0)
        assert await work.most_steps_of_an_iteration(tasks) == 1
    assert [task.result() for task in tasks] == work.steps == list(range(100))


async def test_an_old_coroutine_ends_before_most_new_ones_begin() -> None:
    async def twice(number: int) -> None:
        await work.step(number)
        await asyncio.sleep(0)
        await work.step(number)

    async with asyncio.TaskGroup() as group:
        work = Work(group)
        for number in range(100):
            work.start(twice(number))
    assert work.steps[:10].count(0) == 2


async def test_errors_and_cancellations_pass() -> None:
    failure = asyncio.get_running_loop().create_future()

    async def fail() -> None:
        await failure

    async with asyncio.TaskGroup() as group:
        work = Work(group)
        failing, _, waiting, _ = map(work.start, (fail(), *map(work.step, range(3))))
        await asyncio.sleep(0)
        waiting.cancel()
        failure.set_exception(KeyError())
    assert isinstance(failing.result(), KeyError)
    assert (waiting.cancelled(), work.steps) == (True, [0, 2])

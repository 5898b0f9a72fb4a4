"""Steps run at once while a port has time left, and then take turns by caller."""

import asyncio
from functools import partial

import pytest

from registry.runtime.pacing.input_slices import InputSlices


async def test_a_step_runs_at_once_if_none_waits() -> None:
    done = list[str]()
    assert InputSlices().call(("a",), partial(done.append, "a")) is None
    assert done == ["a"]


async def test_a_caller_does_not_wait_for_all_steps_of_a_flood() -> None:
    turns = InputSlices()
    done = list[str]()
    for _ in range(100):
        turns.defer(("flood",), partial(done.append, "flood"))
    assert await turns.run(("other",), lambda: len(done)) == 1
    assert await turns.run(("flood",), lambda: len(done)) == 100


async def test_a_failed_or_cancelled_step_does_not_stop_the_others() -> None:
    turns = InputSlices()
    done = list[str]()
    async with asyncio.TaskGroup() as group:
        cancelled = group.create_task(turns.run(("a",), partial(done.append, "cancelled")))
        turns.defer(("a",), cancelled.cancel)
        with pytest.raises(ZeroDivisionError):
            await turns.run(("a",), lambda: 1 / 0)
    await turns.run(("a",), partial(done.append, "last"))
    assert done == ["last"]

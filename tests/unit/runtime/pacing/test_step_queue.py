"""Costly steps run one at a time, the small ones first."""

import asyncio

from registry.runtime.pacing.step_queue import wait_for_slice


async def test_one_step_for_each_iteration_and_small_ones_first() -> None:
    order: list[int | None] = []

    async def step(size_bytes: int) -> None:
        await wait_for_slice(size_bytes)
        order.append(size_bytes)
        asyncio.get_running_loop().call_soon(order.append, None)

    await asyncio.gather(*map(step, (900_000, 800_000, 700_000, 10)))
    assert order == [900_000, None, 10, None, 700_000, None, 800_000, None]


async def test_a_cancelled_caller_does_not_hold_up_the_others() -> None:
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(wait_for_slice(1)) for _ in range(3)]
        await asyncio.sleep(0)
        tasks[1].cancel()
    assert [task.cancelled() for task in tasks] == [False, True, False]

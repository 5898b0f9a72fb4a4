"""`BurstQueue` keeps the order, and limits the steps of one iteration."""

import asyncio

from registry.runtime.pacing.bursts import STEPS_PER_ITERATION, BurstQueue


async def test_a_burst_is_spread_over_iterations_in_order() -> None:
    bursts = BurstQueue(lambda _: None)
    done = list[int]()
    for number in range(3 * STEPS_PER_ITERATION):
        bursts.run(lambda number=number: done.append(number))
    for iteration in (1, 2, 3):
        assert done == list(range(iteration * STEPS_PER_ITERATION))
        await asyncio.sleep(0)


async def test_a_light_load_never_waits() -> None:
    bursts = BurstQueue(lambda _: None)
    done = list[None]()
    for iteration in range(1, 50):
        for _ in range(7):
            bursts.run(lambda: done.append(None))
        assert len(done) == 7 * iteration
        await asyncio.sleep(0)

"""Waiters whose work is done do not pass the lock one by one."""

import asyncio
from functools import partial

from registry.agent.local.group_lock import GroupLock


async def test_a_group_leaves_together() -> None:
    lock = GroupLock()
    done = set[int]()

    async def work(group: int) -> None:
        async with lock.unless(partial(done.__contains__, group)):
            if group not in done:
                assert lock.locked()
                assert done == set(range(group))
                await asyncio.sleep(0)
                done.add(group)

    everyone = asyncio.gather(*(work(n // 50) for n in range(100)))
    iterations = 0
    while not everyone.done():
        iterations += 1
        await asyncio.sleep(0)
    await everyone
    assert iterations < 20
    assert not lock.locked()

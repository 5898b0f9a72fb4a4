"""The order in which a backlog handles its items."""

import asyncio

from registry.runtime.pacing.backlog import Backlog
from support.timing.waiting import until


async def test_owners_take_turns_and_a_shared_item_joins_the_shortest_queue() -> None:
    handled: list[str] = []
    backlog = Backlog(handled.append, 2)
    for item in ("a1", "a2", "a3", "a4", "a1", "b1", "c1"):
        backlog.add(item, [item[0]])
    backlog.add("shared", "ab")
    backlog.discard("c1")
    async with asyncio.TaskGroup() as group:
        running = group.create_task(backlog.run())
        await until(lambda: len(handled) == 6)
        running.cancel()
    assert handled == ["a1", "b1", "a2", "shared", "a3", "a4"]

"""Joins that run at the same time."""

import asyncio
from itertools import count
from typing import Any

import pytest

from registry.errors import OtherCluster, Unavailable
from registry.membership.addresses import Address
from registry.membership.interfaces import JoinFinished
from registry.membership.shell.joins import Joins


class StubPool:
    """The live core, the cores of both layers in one, of which a join uses little."""

    def __init__(self) -> None:
        self.swim = self.serf = self.events = self.intents = self
        self.ignores_old = False
        self.tokens = count(1)
        self.left = asyncio.Event()

    def now(self) -> StubPool:
        return self

    def raise_if_left(self) -> None:
        pass

    async def validate_join(self, address: Address) -> tuple[()]:
        return ()

    def remove(self, stopped: tuple[()]) -> None:
        pass

    def join(self, address: Address) -> int:
        return next(self.tokens)

    def announce_join(self) -> None:
        pass


async def test_old_events_are_ignored_until_the_last_join_ends() -> None:
    pool: Any = StubPool()
    joins = Joins(pool, pool)
    async with asyncio.TaskGroup() as group:
        first, second = (group.create_task(joins.join(["10.0.0.1"], 8301)) for _ in range(2))
        await asyncio.sleep(0)
        joins.finished(JoinFinished(1, ("10.0.0.1", 8301), None))
        assert await first == 1
        assert pool.ignores_old
        joins.finished(JoinFinished(2, ("10.0.0.1", 8301), None))
        assert await second == 1
        assert not pool.ignores_old


@pytest.mark.parametrize("kind", [OtherCluster, Unavailable])
async def test_the_type_of_a_failure_does_not_depend_on_its_text(kind: type[Unavailable]) -> None:
    pool: Any = StubPool()
    joins = Joins(pool, pool)
    text = "is part of another cluster"
    finished = JoinFinished(1, ("10.0.0.1", 8301), text, kind is OtherCluster)
    asyncio.get_running_loop().call_soon(joins.finished, finished)
    with pytest.raises(Unavailable, match=f"Failed to resolve .*; Failed to join .*{text}") as end:
        await joins.join(["10.0.0.1:port", "10.0.0.1"], 8301)
    assert end.type is kind

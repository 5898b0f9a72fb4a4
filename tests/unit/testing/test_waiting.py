"""A wait that runs out prints the last thing that it saw."""

import asyncio
from itertools import count
from types import SimpleNamespace

import pytest

from registry.testing.process import wait_until
from support.timing.waiting import until


def test_a_wait_prints_results_and_attributes() -> None:
    leader = SimpleNamespace(term=7)
    terms = count()

    def own_term() -> int:
        return next(terms)

    with pytest.raises(AssertionError) as raised:
        wait_until(lambda: own_term() == leader.term, "one term", seconds=0)
    assert str(raised.value).splitlines() == [
        "not within 0 s: one term",
        f"  last seen: own_term() = {next(terms) - 1}",
        "  last seen: leader.term = 7",
    ]


async def test_an_async_wait_prints_what_it_awaited() -> None:
    async def is_passing() -> bool:
        return await asyncio.sleep(0, "critical") == "passing"

    with pytest.raises(AssertionError, match=r"last seen: sleep\(\) = 'critical'"):
        await until(is_passing, seconds=0.01)


async def test_a_condition_that_hangs_ends_the_wait() -> None:
    with pytest.raises(AssertionError, match=r"not within 0\.01 s: the event"):
        await until(asyncio.Event().wait, "the event", seconds=0.01)

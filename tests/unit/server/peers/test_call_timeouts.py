"""Calls get their timers late, and still end at their limits."""

import asyncio

import pytest

from registry.server.peers.call_timeouts import CallTimeouts


async def test_a_call_without_an_answer_is_cancelled_at_its_limit() -> None:
    timeouts = CallTimeouts()
    answer = asyncio.Future[str]()
    assert await timeouts.wait("a", asyncio.sleep(0, "at once"), 3600) == "at once"
    with pytest.raises(TimeoutError):
        await timeouts.wait("a", answer, 0)
    assert answer.cancelled()


async def test_shortening_spares_one_server() -> None:
    timeouts = CallTimeouts()
    answer = asyncio.Future[str]()
    async with asyncio.TaskGroup() as group:
        new = group.create_task(timeouts.wait("new", answer, 3600))
        asyncio.get_running_loop().call_soon(lambda: timeouts.shorten(0, except_at="new"))
        with pytest.raises(TimeoutError):
            await timeouts.wait("old", asyncio.Future[str](), 3600)
        answer.set_result("answer")
    assert new.result() == "answer"

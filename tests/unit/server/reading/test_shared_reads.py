"""One read for many clients: who may join it, and what happens if it fails."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from unittest.mock import patch

import pytest

from registry.errors import NoLeader
from registry.server.reading.shared_reads import ANSWERED_AT_ONCE, SharedReads


class Reads:
    """Reads that finish when the test says so. Each returns its number."""

    def __init__(self) -> None:
        self.began = 0
        self._ends = [asyncio.Event() for _ in range(10)]

    async def read(self) -> int:
        self.began += 1
        number = self.began
        await self._ends[number].wait()
        return number

    def end(self, number: int) -> None:
        self._ends[number].set()


async def settle() -> None:
    for _ in range(20):
        await asyncio.sleep(0)


async def test_a_client_gets_a_read_that_started_after_its_request() -> None:
    shared, reads = SharedReads(), Reads()
    async with asyncio.TaskGroup() as group:

        def ask(count: int) -> list[asyncio.Task[int]]:
            return [group.create_task(shared.get("a", reads.read)) for _ in range(count)]

        first = ask(3 * ANSWERED_AT_ONCE)
        await settle()
        late = ask(2)
        await settle()
        later = ask(2)
        assert reads.began == 1, "one at a time"
        reads.end(1)
        reads.end(2)
    assert {task.result() for task in first} == {1}
    assert {task.result() for task in [*late, *later]} == {2}
    assert reads.began == 2
    assert vars(shared) == {"_joined": {}, "_locks": {}}


async def test_a_blocking_read_may_be_joined_while_it_blocks() -> None:
    shared, reads = SharedReads(), Reads()
    async with asyncio.TaskGroup() as group:
        first = group.create_task(shared.wait("a", reads.read))
        other = group.create_task(shared.wait("b", reads.read))
        await settle()
        late = group.create_task(shared.wait("a", reads.read))
        await settle()
        reads.end(1)
        reads.end(2)
    assert [first.result(), other.result(), late.result()] == [1, 2, 1]


@pytest.mark.parametrize("how", ["get", "wait"])
async def test_another_client_reads_if_the_first_is_cancelled(how: str) -> None:
    shared, reads = SharedReads(), Reads()
    ask: Callable[..., Awaitable[int]] = getattr(shared, how)
    async with asyncio.TaskGroup() as group:

        async def client() -> int:
            return await ask("a", reads.read)

        tasks = [group.create_task(client()) for _ in range(3)]
        await settle()
        tasks[1].cancel()  # waits for the result
        tasks[0].cancel()  # runs the read
        await settle()
        reads.end(2)
    assert tasks[2].result() == 2


async def test_all_clients_get_the_error_of_a_shared_read() -> None:
    shared = SharedReads()
    asked = 0

    async def fail() -> int:
        nonlocal asked
        asked += 1
        await asyncio.sleep(0)
        raise NoLeader

    outcomes = await asyncio.gather(
        *(shared.get("a", fail) for _ in range(5)), return_exceptions=True
    )
    assert [type(each) for each in outcomes] == [NoLeader] * 5
    assert asked == 1


@pytest.mark.parametrize("end", [0, -1], ids=["oldest first", "newest first"])
async def test_a_cancelled_reader_wakes_only_one_client(end: int) -> None:
    shared, loop = SharedReads(), asyncio.get_running_loop()
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(shared.wait("a", asyncio.Event().wait)) for _ in range(50)]
        await settle()
        with patch.object(loop, "create_future", wraps=loop.create_future) as futures:
            tasks.pop(0).cancel()
            while tasks:
                await settle()
                tasks.pop(end).cancel()
    assert futures.call_count <= 2 * 50


@pytest.mark.parametrize("has_newcomer", [False, True])
async def test_no_client_is_lost_while_the_reader_changes(has_newcomer: bool) -> None:
    shared, reads = SharedReads(), Reads()
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(shared.wait("a", reads.read)) for _ in range(5)]
        await settle()
        tasks.pop(0).cancel()
        await asyncio.sleep(0)
        tasks.pop().cancel()  # it was chosen to read, but has not run yet
        if has_newcomer:
            tasks.append(group.create_task(shared.wait("a", reads.read)))
        await settle()
        reads.end(2)
        await settle()
        assert {task.result() for task in tasks} == {2}

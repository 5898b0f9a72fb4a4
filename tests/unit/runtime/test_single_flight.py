"""One read for many clients: who may join it, and what happens if it fails."""

import asyncio
from collections.abc import Awaitable, Callable
from unittest.mock import AsyncMock

import pytest

from registry.errors import NoLeader
from registry.runtime.single_flight import WOKEN_AT_ONCE, SingleFlight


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
    shared = SingleFlight()
    reads = Reads()
    async with asyncio.TaskGroup() as group:

        def ask(count: int) -> list[asyncio.Task[int]]:
            return [group.create_task(shared.queued("a", reads.read)) for _ in range(count)]

        first = ask(3 * WOKEN_AT_ONCE)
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
    assert not any(vars(shared).values())


async def test_a_blocking_read_may_be_joined_while_it_blocks() -> None:
    shared = SingleFlight()
    reads = Reads()
    async with asyncio.TaskGroup() as group:
        first = group.create_task(shared.join("a", reads.read))
        other = group.create_task(shared.join("b", reads.read))
        await settle()
        late = group.create_task(shared.join("a", reads.read))
        await settle()
        reads.end(1)
        reads.end(2)
    assert [first.result(), other.result(), late.result()] == [1, 2, 1]


@pytest.mark.parametrize("how", ["queued", "join", "together"])
async def test_the_read_continues_if_the_first_client_is_cancelled(how: str) -> None:
    shared = SingleFlight()
    reads = Reads()
    ask: Callable[..., Awaitable[int]] = getattr(shared, how)
    async with asyncio.TaskGroup() as group:

        async def client() -> int:
            return await ask("a", reads.read)

        tasks = [group.create_task(client()) for _ in range(3)]
        await settle()
        tasks[1].cancel()
        tasks[0].cancel()
        await settle()
        reads.end(1)
    assert tasks[2].result() == 1


async def test_all_clients_get_the_error_of_a_shared_read() -> None:
    shared = SingleFlight()
    asked = 0

    async def fail() -> int:
        nonlocal asked
        asked += 1
        await asyncio.sleep(0)
        raise NoLeader

    outcomes = await asyncio.gather(
        *(shared.queued("a", fail) for _ in range(5)), return_exceptions=True
    )
    assert [type(each) for each in outcomes] == [NoLeader] * 5
    assert asked == 1


@pytest.mark.parametrize("end", [0, -1], ids=["oldest first", "newest first"])
async def test_the_read_ends_with_its_last_client(end: int) -> None:
    shared = SingleFlight()
    reads = Reads()
    before = asyncio.all_tasks()
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(shared.join("a", reads.read)) for _ in range(50)]
        while tasks:
            await settle()
            assert "a" in shared
            tasks.pop(end).cancel()
    assert (reads.began, "a" in shared, asyncio.all_tasks()) == (1, False, before)


@pytest.mark.parametrize("how", ["join", "together", "queued"])
@pytest.mark.parametrize("iterations", [1, 2, 3])
async def test_a_newcomer_does_not_join_a_cancelled_read(how: str, iterations: int) -> None:
    ask = getattr(SingleFlight(), how)
    async with asyncio.TaskGroup() as group:
        first = group.create_task(ask("a", asyncio.Future))
        for _ in range(iterations):
            await asyncio.sleep(0)
        first.cancel()
        await asyncio.sleep(0)
        assert await ask("a", AsyncMock(return_value=2)) == 2


async def test_a_later_client_does_not_get_a_read_that_has_started() -> None:
    shared = SingleFlight()
    reads = Reads()
    async with asyncio.TaskGroup() as group:
        first = [group.create_task(shared.together("a", reads.read)) for _ in range(2)]
        await settle()
        reads.end(2)
        assert await shared.together("a", reads.read) == 2
        reads.end(1)
    assert [task.result() for task in first] == [1, 1]


async def test_a_renewed_watch_does_not_join_a_read_that_hangs() -> None:
    shared = SingleFlight()
    async with asyncio.TaskGroup() as group:
        patient = group.create_task(shared.join("a", asyncio.Future, 60))
        await settle()
        with pytest.raises(TimeoutError):
            await shared.join("a", asyncio.Future, 0)
        assert await shared.join("a", AsyncMock(return_value="fresh"), 2) == "fresh"
        patient.cancel()

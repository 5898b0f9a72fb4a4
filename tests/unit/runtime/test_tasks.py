"""Task groups and waits that do not lose a cancellation."""

import asyncio
import re
from pathlib import Path

import pytest

import registry
from registry.errors import NotLeader, Overloaded, StorageError
from registry.runtime.tasks import shielded, task_group, wait_despite_cancellation

SOURCES = Path(registry.__file__).parent


async def _fail(error: Exception, when: asyncio.Event | None = None) -> None:
    if when is not None:
        await when.wait()
    raise error


async def _turns(count: int = 5) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def _group_of(*errors: Exception) -> None:
    """A group with a child for each of these failures."""
    async with task_group() as group:
        for error in errors:
            group.create_task(_fail(error))
        await asyncio.Event().wait()


class TestTaskGroup:
    async def test_a_failure_is_raised_unchanged(self) -> None:
        with pytest.raises(StorageError, match="disk"):
            await _group_of(StorageError("disk"))

    async def test_a_failure_in_the_block_is_raised_unchanged(self) -> None:
        with pytest.raises(LookupError):
            async with task_group():
                raise LookupError

    async def test_the_most_serious_of_several_failures_is_raised(self) -> None:
        """If leadership is lost because the disk fails, the caller must see the disk's error."""
        with pytest.raises(StorageError):
            await _group_of(NotLeader(None), StorageError("disk"), Overloaded("full"))

    @pytest.mark.parametrize("turns_between", [-2, -1, 0, 1, 2])
    async def test_a_loop_that_retries_ends_when_cancelled(self, turns_between: int) -> None:
        """Even if a child fails in the same turn of the event loop, or one turn before or after."""
        failing = asyncio.Event()
        rounds = 0

        async def go_on() -> None:
            nonlocal rounds
            while True:
                rounds += 1
                try:
                    async with task_group() as group:
                        group.create_task(_fail(NotLeader(None), failing))
                        await asyncio.Event().wait()
                except NotLeader:
                    failing.clear()

        async with asyncio.TaskGroup() as group:
            looping = group.create_task(go_on())
            await _turns()
            failing.set()
            await _turns()
            assert rounds == 2, "it retries after a failure without a cancellation"
            if turns_between < 0:
                looping.cancel()
                await _turns(-turns_between)
                failing.set()
            else:
                failing.set()
                await _turns(turns_between)
                looping.cancel()
            _, running = await asyncio.wait((looping,), timeout=5)
            for task in running:
                task.cancel()
            assert looping.cancelled()

    async def test_a_child_that_fails_because_it_is_cancelled_changes_nothing(self) -> None:
        async def fail_at_the_end() -> None:
            try:
                await asyncio.Event().wait()
            finally:
                raise NotLeader(None)

        async def work() -> None:
            async with task_group() as group:
                group.create_task(fail_at_the_end())
                await asyncio.Event().wait()

        async with asyncio.TaskGroup() as group:
            working = group.create_task(work())
            await _turns()
            working.cancel()
            await asyncio.wait((working,))
            assert working.cancelled()

    async def test_a_failure_after_the_block_is_not_a_cancellation(self) -> None:
        """A child that is stopped at the end of the block may fail instead."""

        async def fail_at_the_end() -> None:
            try:
                await asyncio.Event().wait()
            finally:
                raise NotLeader(None)

        async def work() -> str:
            try:
                async with task_group() as group:
                    failing = group.create_task(fail_at_the_end())
                    await _turns()
                    failing.cancel()
            except NotLeader:
                await _turns()
                return "goes on"
            return ""

        async with asyncio.TaskGroup() as group:
            working = group.create_task(work())
        assert working.result() == "goes on"
        assert working.cancelling() == 0

    async def test_cleanup_after_a_cancellation_may_await(self) -> None:
        cleaned: list[str] = []

        async def work(failing: asyncio.Event) -> None:
            try:
                async with task_group() as group:
                    group.create_task(_fail(NotLeader(None), failing))
                    await asyncio.Event().wait()
            finally:
                await _turns()
                cleaned.append("up")

        async with asyncio.TaskGroup() as group:
            failing = asyncio.Event()
            working = group.create_task(work(failing))
            await _turns()
            failing.set()
            working.cancel()
            await asyncio.wait((working,))
        assert working.cancelled()
        assert cleaned == ["up"]

    async def test_a_timeout_around_a_group_raises_timeout_error(self) -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01), task_group() as group:
                group.create_task(asyncio.sleep(60))


class TestFinished:
    async def test_a_cancellation_is_raised_after_the_work_is_done(self) -> None:
        work: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        seen: list[str] = []

        async def caller() -> None:
            seen.append(await wait_despite_cancellation(work))
            await asyncio.sleep(0)
            seen.append("went on")

        async with asyncio.TaskGroup() as group:
            calling = group.create_task(caller())
            await _turns()
            calling.cancel()
            await _turns()
            assert not calling.done()
            work.set_result("done")
            await asyncio.wait((calling,))
        assert calling.cancelled()
        assert seen == ["done"]


def test_only_task_group_catches_exception_groups() -> None:
    """Other code that catches a group could swallow a cancellation; `task_group` prevents that."""
    catches_group = re.compile(r"^\s*except(\*| .*\bExceptionGroup| .*\bBaseExceptionGroup)", re.M)
    found = [
        str(path.relative_to(SOURCES))
        for path in SOURCES.rglob("*.py")
        if catches_group.search(path.read_text())
    ]
    assert found == ["runtime/tasks.py"]


async def test_shielded_work_fails_only_for_the_callers_that_still_wait(
    caplog: pytest.LogCaptureFixture,
) -> None:
    work = asyncio.get_running_loop().create_future()
    given_up = shielded(work)
    waiting = shielded(work)
    given_up.cancel()
    await _turns()
    work.set_exception(StorageError("late"))
    with pytest.raises(StorageError, match="late"):
        await waiting
    assert not caplog.records

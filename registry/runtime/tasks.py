"""Task groups and waits that do not lose a cancellation.

A loop that handles failures must still end when it is cancelled. If a child of `asyncio.TaskGroup`
fails at the same time, the group raises the child's error, and the cancellation comes only at the
next `await`, inside the code that handles the error. So every loop of this form uses `task_group`:

    while True:
        try:
            async with task_group() as group:
                group.create_task(work())
        except Unavailable as error:
            logger.warning("beginning again: error=%s", error)
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Iterator
from contextlib import asynccontextmanager, suppress
from importlib import import_module
from types import ModuleType
from typing import Any, cast, override

from registry.errors import Unavailable

#: Fully imported modules. `sys.modules` also lists modules that a thread is still importing.
_imported: dict[str, ModuleType] = {}


class _Group(asyncio.TaskGroup):
    """A task group whose owner can wait for all children before the block ends."""

    def __init__(self) -> None:
        super().__init__()
        self._children: set[asyncio.Task[Any]] = set()

    @override
    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        task = super().create_task(coro, **options)
        self._children.add(task)
        task.add_done_callback(self._children.discard)
        return task

    async def ended(self) -> None:
        """Return once all children have ended. A failure cancels the owner, as usual."""
        while self._children:
            await asyncio.wait(self._children)


@asynccontextmanager
async def task_group() -> AsyncIterator[asyncio.TaskGroup]:
    """An `asyncio.TaskGroup` that raises a single exception, never an exception group.

    If the owner was cancelled, it raises `CancelledError`, even if a child failed as well.
    Otherwise it raises the first failure, preferring any other error to an `Unavailable`.
    """
    owner = asyncio.current_task()
    assert owner is not None, "a coroutine runs in a task"
    cancelled_before = owner.cancelling()
    try:
        async with _Group() as group:
            yield group
            # Wait for the children here, not in the group's `__aexit__`. When a child fails, the
            # group cancels this task, and it undoes that only on entering `__aexit__`. After a
            # later failure, the code below would mistake that for an outside cancellation.
            await group.ended()
    except BaseExceptionGroup as failures:
        cause = main_cause(failures)
        if owner.cancelling() > cancelled_before:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0)  # absorb the cancellation that the group has left pending
            raise asyncio.CancelledError from cause
        raise cause from None


def main_cause[E: BaseException](error: E) -> E:
    """Return the first error of a group, preferring any other error to an `Unavailable`.

    An error that is no group is returned as it is.
    """
    if not isinstance(error, BaseExceptionGroup):
        return error
    return cast("E", min(_causes(error), key=lambda each: isinstance(each, Unavailable)))


def _causes(group: BaseExceptionGroup[BaseException]) -> Iterator[BaseException]:
    for error in group.exceptions:
        if isinstance(error, BaseExceptionGroup):
            yield from _causes(error)
        else:
            yield error


async def is_set_within(event: asyncio.Event, seconds: float | None) -> bool:
    """Wait for `event`. Returns False if `seconds` pass first; None waits without a limit."""
    try:
        async with asyncio.timeout(seconds):
            return await event.wait()
    except TimeoutError:
        return False


async def result_within[T](future: asyncio.Future[T], seconds: float | None) -> T:
    """Await a future that has no other waiter. After `seconds`, fail it with `TimeoutError`."""
    if seconds is None:
        return await future

    def time_out() -> None:
        if not future.done():
            future.set_exception(TimeoutError)

    timer = future.get_loop().call_later(seconds, time_out)
    try:
        return await future
    finally:
        timer.cancel()


def shielded[T](work: asyncio.Future[T]) -> asyncio.Future[T]:
    """Return a future with the outcome of `work`. Cancelling it does not cancel `work`.

    Unlike `asyncio.shield`, it logs no traceback if `work` fails after the
    returned future was cancelled.
    """
    if work.done():
        return work
    outcome: asyncio.Future[T] = work.get_loop().create_future()

    def pass_on(_: object) -> None:
        if work.cancelled():
            outcome.cancel()
            return
        error = work.exception()  # marks it as retrieved
        if outcome.cancelled():
            return
        if error is None:
            outcome.set_result(work.result())
        else:
            outcome.set_exception(error)

    work.add_done_callback(pass_on)
    return outcome


async def wait_despite_cancellation[T](work: asyncio.Future[T]) -> T:
    """Wait for `work` and return its result, even if the caller is cancelled meanwhile.

    The cancellation is raised at the caller's next `await` instead, so the caller can first record
    what `work` has done.
    """
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    interrupted = False
    while not work.done():
        try:
            await asyncio.wait((work,))
        except asyncio.CancelledError:
            interrupted = True
            task.uncancel()
    if interrupted:
        task.cancel()
    return work.result()


async def import_in_thread(name: str) -> ModuleType:
    """Import a large module in a thread, so that the event loop is not blocked."""
    if name not in _imported:
        _imported[name] = await asyncio.to_thread(import_module, name)
    return _imported[name]


async def run_on[T](awaitable: Awaitable[T], loop: asyncio.AbstractEventLoop) -> T:
    """Await `awaitable` on `loop`, from any event loop."""
    if asyncio.get_running_loop() is loop:
        return await awaitable

    async def wait() -> T:
        return await awaitable

    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(wait(), loop))

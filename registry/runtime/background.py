"""Long computations in threads that leave most of the interpreter's time to the event loop.

Python runs one thread at a time. If a thread computes without pauses, the event loop has to wait
for the interpreter after each of its own waits. So a long computation works for `SLICE_S`, then
sleeps. The more computations run, the longer each sleeps: together they use two thirds of the time,
whatever their number. In an otherwise idle process, a computation does not sleep. When the event
loop wakes, it gets the interpreter within `SWITCH_INTERVAL_S`, and the pauses begin.

A single call of a C function cannot be interrupted. So encode, join and free large objects in
pieces.
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from typing import IO, Final, override

from registry.errors import RegistryError
from registry.runtime.pacing.admission import run_long
from registry.runtime.tasks import shielded

#: How long a computation runs before it sleeps. The event loop waits this long at most.
SLICE_S: Final = 0.001

#: How long `collected` works on the event loop before it moves to the background.
LOOP_SLICE_S = 0.0015

#: For `sys.setswitchinterval`: a thread that computes without pauses yields to the event loop after
#: this time. Python's default is five times as long.
SWITCH_INTERVAL_S: Final = 0.001

#: The most computations that run at once, since each may need much memory. The others wait.
WORKERS: Final = 4

#: How many items are processed between two clock checks. Most items take a few microseconds.
_ITEMS_PER_LOOK: Final = 32

#: A computation pauses if other threads have used at least this much CPU time during its slice.
#: Less is measurement noise.
_NOTICED_S: Final = 0.00002

_workers = ThreadPoolExecutor(WORKERS, thread_name_prefix="background")
#: Urgent work has its own threads, because any caller can occupy the normal ones with long reads.
_urgent_workers = ThreadPoolExecutor(WORKERS, thread_name_prefix="urgent")
_throttles: set[Throttle] = set()


class ComputationCancelled(RegistryError):
    """The computation was cancelled because its result is no longer needed."""

    def __init__(self) -> None:
        super().__init__("the computation was abandoned")


class Throttle:
    """Divides one computation into slices. Only the computing thread may call its methods."""

    __slots__ = ("_began_s", "_look_s", "_others_s", "is_given_up")

    def __init__(self) -> None:
        self.is_given_up = False
        self._began_s = 0.0  # when the slice began, in this thread's CPU time
        self._look_s = 0.0  # the earliest wall-clock time at which the slice can be over
        self._others_s = 0.0  # the CPU time of all other threads

    def begin(self) -> None:
        """Begin a new slice. CPU time that was used before this call is not counted."""
        self._began_s, self._look_s = time.thread_time(), time.perf_counter() + SLICE_S

    def step(self) -> None:
        """Sleep if the slice is over. Call this each 100 µs. Raises `ComputationCancelled`."""
        # Check the wall clock first, because reading the CPU time needs a system call.
        if (now_s := time.perf_counter()) >= self._look_s:
            worked_s = time.thread_time() - self._began_s
            self._look_s = now_s + SLICE_S - worked_s
            if worked_s >= SLICE_S:
                self._pause(worked_s)
                self.begin()
        if self.is_given_up:
            raise ComputationCancelled

    def _pause(self, worked_s: float) -> None:
        before_s, self._others_s = self._others_s, time.process_time() - time.thread_time()
        if self._others_s - before_s >= _NOTICED_S:
            time.sleep(worked_s * (1.5 * len(_throttles) - 1))

    def through[T](
        self, items: Iterable[T], *, items_per_look: int = _ITEMS_PER_LOOK
    ) -> Iterator[T]:
        """Yield `items`, and call `step` after every `items_per_look` of them."""
        rest = iter(items)

        def runs() -> Iterator[Iterable[T]]:
            yield islice(rest, items_per_look - 1)
            for last in rest:
                yield (last,)
                self.step()
                yield islice(rest, items_per_look - 1)

        return chain.from_iterable(runs())  # runs no Python code for most items


class Unthrottled(Throttle):
    """A throttle that never pauses, for command-line programs without an event loop."""

    __slots__ = ()

    @override
    def step(self) -> None:
        """Never sleeps."""


async def in_background[T](compute: Callable[[Throttle], T], *, is_urgent: bool = False) -> T:
    """Run `compute(throttle)` in a thread and return its result. It must call `Throttle.step`
    regularly.

    If the caller is cancelled, the thread stops at its next step. `is_urgent` is for work that
    a whole cluster waits for: it does not wait for a turn.
    """
    throttle = Throttle()
    workers = _urgent_workers if is_urgent else _workers

    def run() -> T:
        _throttles.add(throttle)
        try:
            throttle.begin()
            return compute(throttle)
        finally:
            _throttles.discard(throttle)

    start = partial(asyncio.get_running_loop().run_in_executor, workers, run)
    kind = getattr(compute.func if isinstance(compute, partial) else compute, "__qualname__", "")
    try:
        return await (start() if is_urgent else run_long(kind, start))
    finally:
        throttle.is_given_up = True


async def collected[T](items: Iterator[T], *, is_costly: bool = False) -> list[T]:
    """Return the items of an iterator that needs about a millisecond at most for each.

    It starts on the event loop, unless an item `is_costly`, and continues in the background.
    """
    found: list[T] = []
    if not is_costly:
        ends_s = time.perf_counter() + LOOP_SLICE_S
        for item in items:
            found.append(item)
            if time.perf_counter() > ends_s:
                break
        else:
            return found

    def collect(throttle: Throttle) -> None:
        found.extend(throttle.through(items, items_per_look=1))

    await in_background(collect)
    return found


async def file_in_background(
    write: Callable[[Throttle], IO[bytes]], *, is_urgent: bool = False
) -> IO[bytes]:
    """Like `in_background`, for work that returns a file. Cancellation closes that file."""
    unclaimed: list[IO[bytes]] = []

    def discard() -> None:
        with suppress(IndexError):  # the thread or the caller has closed it already
            unclaimed.pop().close()

    def compute(throttle: Throttle) -> IO[bytes]:
        unclaimed.append(file := write(throttle))
        if throttle.is_given_up:
            discard()
        return file

    try:
        return await in_background(compute, is_urgent=is_urgent)
    except asyncio.CancelledError:
        discard()
        raise


async def close_in_thread(file: IO[bytes]) -> None:
    """Close a temporary file, even if the caller is cancelled. Deleting a large one takes time."""
    await shielded(asyncio.get_running_loop().run_in_executor(None, file.close))

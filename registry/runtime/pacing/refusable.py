"""Lets a read wait, and be refused, where its cost is: often that is after its first step.

Only work inside a `Refusable` block is concerned. Writes, watchers and the agent's own work pass.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from contextvars import ContextVar
from typing import TypeVar

from registry.errors import WaitedTooLong
from registry.runtime.pacing.admission import running_lanes
from registry.runtime.shares import Urgency, current_caller

T = TypeVar("T")


class Refusable:
    """Surrounds a client's read. Tasks that it starts share this object, and may outlast it."""

    __slots__ = ("_before", "applies", "kind")

    def __init__(self, kind: Hashable, *, applies: bool = True) -> None:
        """The kinds of reads of one caller take turns."""
        self.kind, self.applies = kind, applies and bool(current_caller.get())

    def __enter__(self) -> None:
        self._before = _current.get()
        _current.set(self)

    def __exit__(self, *_: object) -> None:
        self.applies = False
        _current.set(self._before)


_current: ContextVar[Refusable | None] = ContextVar("refusable", default=None)


def refusable_read() -> Refusable | None:
    """The read of the running task, while it may be refused."""
    read = _current.get()
    return read if read is not None and read.applies else None


async def before_costly_step(step: Hashable) -> None:
    """Take another turn in the lane, which so learns of the cost. Raises `WaitedTooLong`."""
    if read := refusable_read():
        try:
            await running_lanes()[Urgency.USUAL].take_turn((current_caller.get(), read.kind, step))
        except WaitedTooLong:
            if read.applies:
                raise


async def run_long(work: Callable[[], Awaitable[T]], *, is_preparation: bool = False) -> T:
    """Run a computation of many slices in its turn. Raises `WaitedTooLong` before it starts.

    Unless it `is_preparation`, the read is not refused from then on: that would waste the work.
    """
    if (read := refusable_read()) is None:
        return await work()

    def start() -> Awaitable[T]:
        read.applies &= is_preparation
        return work()

    try:
        return await running_lanes().long_reads.run(current_caller.get(), read.kind, 1, start)
    except WaitedTooLong:
        if read.applies:
            raise
    return await work()  # a watcher or the agent has come to depend on it

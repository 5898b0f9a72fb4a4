"""Limits the calls that run at the same time, and queues the others fairly."""

import asyncio
from collections.abc import Awaitable, Callable, Generator, Hashable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from registry.errors import NoLeader
from registry.runtime.fairness.fair_queue import WAIT_S_MAX, FairQueue, Waiter
from registry.runtime.fairness.flow_keys import FlowKey
from registry.runtime.tasks import shielded

#: The longest wait of a queued call.
QUEUED_S_MAX: Final = 5.0


@dataclass(slots=True)
class Irrevocable:
    """Wraps work that continues if its caller is cancelled, so `Slots` counts it until it ends."""

    result: asyncio.Future[Any]

    def __await__(self) -> Generator[Any, None, Any]:
        return shielded(self.result).__await__()


class Slots:
    """Limits the total size of the running calls. One caller gets about a quarter of `total`."""

    def __init__(self, total: int, wait_s_max: float = WAIT_S_MAX, small_size: int = 0) -> None:
        """A call up to `small_size` never waits if its caller has no other call running."""
        self._free = total
        self.share = total // 4
        self._small_size = small_size
        self.working: dict[FlowKey, int] = {}
        self.queue = FairQueue(wait_s_max)

    async def run[T](
        self,
        caller: FlowKey,
        kind: Hashable,
        size: int,
        work: Callable[[], Awaitable[T]],
        wait: Callable[[Waiter], Awaitable[None]] = Waiter.wait,
    ) -> T:
        """Wait for `size` free slots, and hold them while `work` runs. Raises `WaitedTooLong`."""
        fits = size <= self._free and self._is_within_share(caller, size)
        is_first = size <= self._small_size and caller not in self.working
        waiter = None
        if is_first or (fits and caller not in self.queue.callers):
            self._begin(caller, size)
        else:
            waiter = await self._wait_for_slots(caller, kind, size, wait)
        pending = None
        try:
            result = await (pending := work())
        except asyncio.CancelledError:
            if waiter is not None:
                self.queue.note_wasted(waiter.waited_s)
            raise
        except NoLeader:
            # There is no leader, so refuse the calls that have been queued for long. Otherwise each
            # of them would wait for a leader, one after another.
            self.queue.refuse_older(QUEUED_S_MAX)
            raise
        else:
            if self.queue.tickets:
                # Check for overload only after a success, so that an outage does not count.
                self.queue.shed()
            return result
        finally:
            if isinstance(pending, Irrevocable) and not pending.result.done():
                pending.result.add_done_callback(partial(self._end_late, caller, size))
            else:
                self._end(caller, size)

    async def _wait_for_slots(
        self, caller: FlowKey, kind: Hashable, size: int, wait: Callable[[Waiter], Awaitable[None]]
    ) -> Waiter:
        waiter = Waiter(self.queue, (caller, kind), partial(self._begin, caller, size))
        try:
            await wait(waiter)
        except BaseException:
            if waiter.has_started:
                self._end(caller, size)
            else:
                self._start_waiters()  # a smaller call may have waited behind this one
            raise
        return waiter

    def _end_late(self, caller: FlowKey, size: int, result: asyncio.Future[Any]) -> None:
        if not (result.cancelled() or result.exception()):
            self.queue.shed()
        self._end(caller, size)

    def _is_within_share(self, caller: FlowKey, size: int = 1) -> bool:
        working = self.working.get(caller)
        return working is None or working + size <= self.share

    def _begin(self, caller: FlowKey, size: int) -> None:
        self._free -= size
        self.working[caller] = self.working.get(caller, 0) + size

    def _end(self, caller: FlowKey, size: int) -> None:
        self._free += size
        if left := self.working.pop(caller) - size:
            self.working[caller] = left
        if self.queue.tickets:
            self._start_waiters()

    def _start_waiters(self) -> None:
        """Start waiting calls round-robin while slots are free. The last may exceed the total."""
        # Skipping callers is cheap: only a few can be at their limit at the same time.
        callers = self.queue.callers
        passed = 0
        while self._free > 0 and passed < len(callers):
            if self._is_within_share(caller := next(iter(callers))):
                self.queue.start_next()
                passed = 0
            else:
                callers.move_to_end(caller)
                passed += 1

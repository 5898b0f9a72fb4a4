"""The limits of a sender's or receiver's open calls: running, queued and blocking."""

from collections.abc import Awaitable, Callable, Hashable
from functools import partial
from typing import Final

from registry.runtime.fairness.budget import Budget
from registry.runtime.fairness.fair_queue import WAIT_S_MAX, Waiter
from registry.runtime.fairness.flow_keys import FlowKey, current_caller
from registry.runtime.fairness.priority import HIGH_PRIORITY_WAIT_S_MAX, Priority
from registry.runtime.fairness.slots import QUEUED_S_MAX, Slots

#: The estimated memory overhead of one call: its task and its stack frames.
CALL_BYTES: Final = 8 << 10

#: A write above this size is costly, so it keeps its share of the budget even if its client leaves.
LARGE_BYTES: Final = 16 << 10

#: The limit on the total size of a sender's running calls. It allows 1,024 small calls.
WORKING_BYTES: Final = 8 << 20

#: The limit on the total size of the queued calls.
QUEUED_BYTES_MAX: Final = 64 << 20

#: The most blocking reads that a sender may have open. A large request counts as one more read for
#: each KiB.
BLOCKING_MAX: Final = 16_384


class CallBudget:
    """Limits the open calls of a sender or a receiver, fairly among callers.

    Blocking reads sleep for minutes, so they have their own budget and can be evicted. Other calls
    wait for their turn, but are never interrupted, because a write may already have taken effect.
    """

    def __init__(self, scale: int = 1, *, is_patient: bool = False) -> None:
        """`scale` multiplies the limits, since a receiver must allow more than one sender does.

        A call waits at most `QUEUED_S_MAX`, so that it is refused before its sender times out.
        `is_patient` removes that limit.
        """
        self._is_patient = is_patient
        self.blocking = Budget(BLOCKING_MAX * scale, "blocking reads")
        self.queued = Budget(QUEUED_BYTES_MAX, "waiting calls")
        self.slots = {
            Priority.NORMAL: Slots(WORKING_BYTES * scale, WAIT_S_MAX, 2 * CALL_BYTES),
            Priority.HIGH: Slots(
                WORKING_BYTES * scale // 2, HIGH_PRIORITY_WAIT_S_MAX, 2 * CALL_BYTES
            ),
        }

    def run[T](
        self,
        size: int,
        work: Callable[[], Awaitable[T]],
        priority: Priority = Priority.NORMAL,
        kind: Hashable = "",
        weight: int = 1,
    ) -> Awaitable[T]:
        """Run a call of `size` bytes when `current_caller` and this `kind` have their turn.

        While running, the call counts as `weight` calls. `Overloaded` is raised only before `work`
        starts, except for a blocking read, which can be evicted at any time.
        """
        if not (caller := current_caller.get()):
            return work()
        if priority is Priority.BLOCKING:
            return self.blocking.run(caller, 1 + (size >> 10), work)
        slots = self.slots[priority]
        wait = partial(self._wait, caller, size + CALL_BYTES)
        size += weight * CALL_BYTES
        # A large KV value may exceed the whole budget. Cap it at half, so that two can run at once.
        return slots.run(caller, kind, min(size, 2 * slots.share), work, wait)

    def _wait(self, caller: FlowKey, size: int, waiter: Waiter) -> Awaitable[None]:
        return self.queued.run(
            caller, size, waiter.wait, None if self._is_patient else QUEUED_S_MAX
        )

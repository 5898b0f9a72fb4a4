"""Divides an agent's resources fairly, so that a caller that takes too much harms only itself.

- `Budget` is for things that are held for long, such as connections, buffers and blocking reads.
  One caller may use all of it. When it is full, a claim of the caller that holds the most is
  *displaced* (ended), so a newcomer always gets in.
- `CallBudget` is for calls. Blocking reads use a `Budget`, and other calls wait for their turn.
- `FairOrder` chooses which stored entry, such as a lease, is dropped when a store is full.

The main numbers are in troubleshooting.md, "Fair shares".
"""

import asyncio
import enum
import logging
import sys
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Generator, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, Final
from weakref import WeakValueDictionary

from registry.errors import NoLeader, OutcomeUnknown, Overloaded
from registry.runtime import open_files
from registry.runtime.fair_queue import WAIT_S_MAX, FairQueue, Waiter
from registry.runtime.log_limiter import LogLimiter
from registry.runtime.tasks import shielded

logger = logging.getLogger("registry.runtime.shares")


#: A caller and its groups, widest first: ("10.1", "10.1.2", "10.1.2.3"). Groups share fairly at
#: each level, so a caller gains little from using many addresses.
FlowKey = tuple[str, ...]

#: The caller for which the running task works. Empty for the agent's own work, which has no limit.
current_caller: ContextVar[FlowKey] = ContextVar("current_caller", default=())

#: Whether the current request has already executed a command, and so may have had an effect.
has_written: ContextVar[bool] = ContextVar("has_written", default=False)

#: The estimated memory overhead of one call: its task and its stack frames.
CALL_BYTES: Final = 8 << 10

#: A write above this size is costly, so it keeps its share of the budget even if its client leaves.
LARGE_BYTES: Final = 16 << 10

#: The limit on the total size of a sender's running calls. It allows 1,024 small calls.
WORKING_BYTES: Final = 8 << 20

#: Limits for the calls that wait for their turn.
QUEUED_BYTES_MAX: Final = 64 << 20
QUEUED_S_MAX: Final = 5.0

#: The most blocking reads that a sender may have open. A large request counts as one more read for
#: each KiB.
BLOCKING_MAX: Final = 16_384

#: The largest request that can be `Priority.HIGH`. It has room for the output of a check.
HIGH_PRIORITY_BYTES_MAX: Final = 8 << 10

#: The longest wait of an `Priority.HIGH` request when even its own queue is overloaded.
HIGH_PRIORITY_WAIT_S_MAX: Final = 2.0


class Priority(enum.IntEnum):
    """The class of a request. Each class has its own queue, so no class waits behind another."""

    #: Cheap requests that keep something alive: renewals, TTL check updates, status requests.
    HIGH = enum.auto()
    NORMAL = enum.auto()
    #: Blocking reads. Their clients expect to wait, so they are never refused for queueing long.
    BLOCKING = enum.auto()


def error_for_caller[E: Exception](error: E) -> E | OutcomeUnknown:
    """Turn `Overloaded` into `OutcomeUnknown` if the request has already written something.

    `Overloaded` would promise the client that nothing has changed.
    """
    if isinstance(error, Overloaded) and has_written.get():
        return OutcomeUnknown("outcome unknown: overloaded after a part of the request was run")
    return error


@lru_cache(maxsize=1024)
def caller_at(address: str) -> FlowKey:
    """Return (wide network, narrow network, address) for an IP address. "" is a unix socket."""
    if "." in address:
        address = address.removeprefix("::ffff:")
        return address.rsplit(".", 2)[0], address.rpartition(".")[0], address
    groups = address.partition("::")[0].split(":")
    return ":".join(groups[:3]), ":".join(groups[:4]), address or "unix"


_outgoing: WeakValueDictionary[tuple[int, str], asyncio.Semaphore] = WeakValueDictionary()


def outgoing_slots(purpose: str) -> asyncio.Semaphore:
    """Return the semaphore for one purpose of `open_files.OUTGOING_PARTS`, in this event loop."""
    key = id(asyncio.get_running_loop()), purpose
    if (slots := _outgoing.get(key)) is None:
        slots = _outgoing[key] = asyncio.Semaphore(open_files.outgoing_max(purpose))
    return slots


class _Holder:
    """A node in a budget's tree: a network, a caller or a single claim, with its total amount."""

    __slots__ = ("by_size", "held", "members", "name", "parent")

    def __init__(self, parent: _Holder | None, name: str = "") -> None:
        self.parent = parent
        self.name = name
        self.held = 0
        self.members: dict[str, _Holder] = {}
        #: The children, grouped by the bit length of their amount, oldest first. This finds the
        #: largest child, within a factor of two, without sorting.
        self.by_size: dict[int, OrderedDict[_Holder, None]] = {}

    def add(self, amount: int) -> None:
        """Add to this holder and its groups. A holder that has nothing left is removed."""
        holder = self
        while (parent := holder.parent) is not None:
            before = holder.held.bit_length()
            holder.held += amount
            if (after := holder.held.bit_length()) != before:
                if before:
                    del parent.by_size[before][holder]
                    if not parent.by_size[before]:
                        del parent.by_size[before]
                if after:
                    parent.by_size.setdefault(after, OrderedDict())[holder] = None
                elif parent.members.get(holder.name) is holder:
                    del parent.members[holder.name]
            holder = parent
        holder.held += amount


class Claim(_Holder):
    """A part of a `Budget`. It holds nothing until `resize` is called."""

    __slots__ = ("_budget", "caller", "is_displaced", "on_displaced")

    def __init__(self, budget: Budget, caller: FlowKey, on_displaced: Callable[[], object]) -> None:
        """`on_displaced` is called if the claim is evicted, and must free the resource soon.

        From that call on, the claim holds nothing.
        """
        self.is_displaced = False
        self.parent = None
        self.name = ""
        self.held = 0
        self._budget = budget
        self.caller = caller
        self.on_displaced = on_displaced

    def resize(self, amount: int) -> None:
        """Change the amount. Over budget, this evicts claims, possibly including this claim."""
        if amount == self.held or self.is_displaced:
            return
        budget = self._budget
        if not self.held:
            self.parent = budget.holder_of(self.caller)
        self.add(amount - self.held)
        while budget.held > budget.total:
            budget.displace()

    def release(self) -> None:
        if self.held:
            self.add(-self.held)


class Budget:
    """A limited resource that evicts from its heaviest user when full. Not thread-safe."""

    def __init__(self, total: int, things: str) -> None:
        """`things` names the resource in logs and errors, as in "too many connections"."""
        self.total = total
        self.things = things
        self._all = _Holder(None)
        self._log_limiter = LogLimiter()

    @property
    def held(self) -> int:
        return self._all.held

    def held_by(self, caller: FlowKey) -> int:
        holder = self._all
        for name in caller:
            if name not in holder.members:
                return 0
            holder = holder.members[name]
        return holder.held

    def holder_of(self, caller: FlowKey) -> _Holder:
        holder = self._all
        for name in caller:
            if name not in holder.members:
                holder.members[name] = _Holder(holder, name)
            holder = holder.members[name]
        return holder

    def largest(self, within: FlowKey = ()) -> Claim:
        holder = self.holder_of(within)
        while not isinstance(holder, Claim):
            holder = next(iter(holder.by_size[max(holder.by_size)]))
        return holder

    def displace(self, within: FlowKey = ()) -> None:
        """Evict the largest claim of the caller that holds the most; among equals, the oldest.

        `within` limits the choice to a group or a caller, which must hold something.
        """
        holder = self.largest(within)
        if self._log_limiter.allows():
            text = "too many %s, dropping some from the busiest caller: caller=%s"
            logger.warning(text, self.things, "".join(holder.caller[-1:]))
        holder.is_displaced = True
        holder.release()
        holder.on_displaced()

    @contextmanager
    def claim(
        self, caller: FlowKey, amount: int, on_displaced: Callable[[], object]
    ) -> Iterator[Claim]:
        """Hold `amount` during a block."""
        claim = Claim(self, caller, on_displaced)
        try:
            claim.resize(amount)
            yield claim
        finally:
            claim.release()

    async def run[T](
        self,
        caller: FlowKey,
        amount: int,
        work: Callable[[], Awaitable[T]],
        limit_s: float | None = None,
    ) -> T:
        """Hold `amount` while `work` runs.

        If the claim is evicted or `limit_s` passes, cancel `work` and raise `Overloaded`.
        """
        try:
            async with asyncio.timeout(limit_s) as limit:
                with self.claim(caller, amount, partial(expire, limit)):
                    return await work()
        except TimeoutError:
            if not limit.expired():
                raise
            raise Overloaded(f"too many {self.things} from this caller; retry later") from None


def expire(limit: asyncio.Timeout) -> None:
    """Make an `asyncio.timeout` block time out now."""
    if not limit.expired():
        limit.reschedule(0)


class FairOrder[K]:
    """Chooses what a full store drops: the oldest key of the caller that stores the most."""

    def __init__(self) -> None:
        # Only for counting: the store enforces the limit itself.
        self._budget = Budget(sys.maxsize, "entries")
        self._entries: dict[K, tuple[FlowKey, int]] = {}
        self._shares: dict[FlowKey, tuple[Claim, OrderedDict[K, None]]] = {}

    @property
    def size(self) -> int:
        return self._budget.held

    def put(self, key: K, caller: FlowKey, size: int) -> None:
        """Add a new key with a size above 0."""
        self._entries[key] = caller, size
        if caller not in self._shares:
            self._shares[caller] = Claim(self._budget, caller, lambda: None), OrderedDict()
        claim, keys = self._shares[caller]
        keys[key] = None
        claim.resize(claim.held + size)

    def remove(self, key: K) -> None:
        caller, size = self._entries.pop(key)
        claim, keys = self._shares[caller]
        del keys[key]
        claim.resize(claim.held - size)
        if not keys:
            del self._shares[caller]

    def next_to_drop(self) -> K:
        return next(iter(self._shares[self._budget.largest().caller][1]))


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

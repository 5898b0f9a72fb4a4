"""A budget for things that are held for long, such as connections, buffers and blocking reads.

One caller may use all of it. When it is full, a claim of the caller that holds the most is evicted,
so a newcomer always gets in.
"""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial

from registry.errors import Overloaded
from registry.runtime.fairness.flow_keys import FlowKey
from registry.runtime.log_limiter import LogLimiter

logger = logging.getLogger("registry.runtime.shares")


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

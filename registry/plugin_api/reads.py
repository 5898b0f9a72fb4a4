"""What a read returns, and how a plugin waits for a change."""

import asyncio
import random
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Generator,
)
from typing import Any, Literal

import msgspec

from registry.acl.filtered_results import Filtered
from registry.errors import Unavailable
from registry.runtime.backoff import retry_pause_s

#: How current a read must be, for `Api.using`.
Consistency = Literal["default", "stale", "consistent", "cached"]

#: How long a blocking read waits by default.
WAIT_S = 300.0


class Result[T](msgspec.Struct, frozen=True):
    """The value of a read, with what the HTTP API sends as headers."""

    value: T
    index: int  # at least 1; any later change of the value has a higher one
    known_leader: bool = True
    last_contact_ms: int = 0  # the age of a stale or cached value; 0 while it is current
    filtered: Filtered = Filtered.NO  # whether ACLs have hidden part of the value


class Read[T]:
    """A read that has not run yet. Await it for its value, or `fetch` or `watch` it."""

    def __init__(self, run: Callable[[int, float], Awaitable[Result[T]]]) -> None:
        self._run = run

    def __await__(self) -> Generator[Any, None, T]:
        result = yield from self.fetch().__await__()
        return result.value

    async def fetch(self, *, index: int = 0, wait_s: float = WAIT_S) -> Result[T]:
        """Return the value with its index. With `index`, wait up to `wait_s` for a higher one."""
        return await self._run(index, wait_s)

    async def watch(self) -> AsyncGenerator[T]:
        """Yield the value now, and again whenever it differs. Quick changes may be merged.

        It retries while the servers are unavailable, and raises all other errors.
        """
        last: Result[T] | None = None
        failures = 0
        while True:
            try:
                # After an outage, start without an index: the state may have been replaced by an
                # older one.
                index = last.index if last and not failures else 0
                # Vary the wait, so that watches that began together do not all repeat together.
                result = await self.fetch(index=index, wait_s=WAIT_S * random.uniform(0.9, 1))
            except Unavailable:
                failures += 1
                await asyncio.sleep(retry_pause_s(failures, random.Random()))
                continue
            is_new = last is None or result.value != last.value
            last = result
            failures = 0
            if is_new:
                yield result.value

"""Keeps results that nothing refreshes, such as those of prepared queries, for HTTP and DNS.

No view can follow them, because they come from several reads, or from other datacenters. The
reader says how old a result may be. Source: "Simple Caching" in Consul's API documentation.
"""

from __future__ import annotations

import hashlib
import math
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from registry.agent.views.freshness import Demand, may_answer
from registry.errors import Unavailable
from registry.runtime.shares import CallerPath, FairOrder, current_caller

T = TypeVar("T")

#: The encoded size of all results. Tokens and addresses have fair shares of it.
BYTES_MAX: Final = 8 << 20
_ENTRY_BYTES: Final = 512

#: No older result is returned.
AGE_S_MAX: Final = 72 * 3600


class AgeLimits(NamedTuple):
    """The ages, in seconds, below which a client accepts a cached result."""

    usual_s: float = math.inf
    if_error_s: float = 0  # if no server answers


class _Entry(NamedTuple):
    value: Any
    permissions: object
    fetched_at_s: float


def _digest(name: object) -> bytes:
    """The cache keeps no token, and no long name."""
    return hashlib.sha256(repr(name).encode()).digest()


class ResultCache:
    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._entries: dict[bytes, _Entry] = {}
        self._order = FairOrder[bytes]()

    async def get(
        self,
        key: object,
        fetch: Callable[[], Awaitable[T]],
        limits: AgeLimits,
        permissions: object = None,
        first_age_s: Callable[[T], float | None] = lambda value: 0,
        token: str = "",
    ) -> tuple[T, float | None]:
        """Return a cached result with its age in seconds, or that of `fetch` with None.

        `token` and the `repr` of `key` name the result. It is only for the same `permissions`
        object. Callers must not change it. `first_age_s` tells the age of a result when it is
        fetched, or None if it must not be kept. Raises what `fetch` raises.
        """
        digest, caller = _digest((token, key)), (_digest(token).hex(), *current_caller.get())
        if digest in self._entries:
            self._order.use(digest, caller)
        if found := self._find(digest, permissions, limits.usual_s):
            return found
        began_s = self._clock()
        try:
            value = await fetch()
        except Unavailable:
            if found := self._find(digest, permissions, limits.if_error_s):
                return found
            raise
        except Exception:
            self._drop(digest)  # the servers no longer give that result
            raise
        if (age_s := first_age_s(value)) is None:
            self._drop(digest)
        else:
            self._put(digest, caller, _Entry(value, permissions, began_s - age_s))
        return value, None

    def _put(self, digest: bytes, caller: CallerPath, entry: _Entry) -> None:
        size = _ENTRY_BYTES + len(msgspec.msgpack.encode(entry.value))
        self._entries[digest] = entry
        self._order.put(digest, caller, size)
        while self._order.size > BYTES_MAX:
            self._drop(digest if size > BYTES_MAX else self._order.next_to_drop())

    def _drop(self, digest: bytes) -> None:
        if self._entries.pop(digest, None) is not None:
            self._order.remove(digest)

    def _find(self, digest: bytes, permissions: object, limit_s: float) -> tuple[Any, float] | None:
        if (entry := self._entries.get(digest)) is None:
            return None
        age_s = self._clock() - entry.fetched_at_s
        below_limit = Demand(age_s_max=math.nextafter(min(limit_s, AGE_S_MAX), -math.inf))
        is_valid = may_answer(below_limit, "stale", age_s, entry.permissions is permissions)
        return (entry.value, age_s) if is_valid else None

"""A cache for query results that cannot have a view, such as results of other datacenters.

No server pushes changes to this cache. Each reader says how old a result may be, and fetches it
again if it is older. Source: "Simple Caching" in Consul's API documentation.
"""

import asyncio
import hashlib
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from registry.agent.views.freshness import RequiredFreshness, may_answer
from registry.agent.views.table import ViewKey, ViewTable
from registry.errors import NoPath, Unavailable
from registry.runtime.single_flight import SingleFlight
from registry.runtime.tasks import task_group

#: The memory of all results, as `ViewTable` estimates it: about 9 MiB of encoded results.
BYTES_MAX: Final = 64 << 20

#: A result older than this is never returned.
AGE_S_MAX: Final = 72 * 3600

#: `recent` reuses a result up to this age, and waits at most this long for a fresh result.
RECENT_S: Final = 1.0
#: Most refreshes that may run in the background at once.
_REFRESHES_MAX: Final = 256

#: How long a cached result is still served after a server has said that it does not know the
#: result's datacenter. That server may have just started.
NO_PATH_S: Final = 60.0


class AgeLimits(NamedTuple):
    """The ages, in seconds, below which a client accepts a cached result."""

    usual_s: float = math.inf
    if_error_s: float = 0  # the limit if no server answers


class _Entry(msgspec.Struct):
    value: Any
    permissions: object
    fetched_at_s: float
    no_path_since_s: float = math.inf


def _digest(name: object) -> ViewKey:
    """Hash a key, so that the cache holds no tokens and no long names."""
    return hashlib.sha256(repr(name).encode()).digest(), ""


class ResultCache:
    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._entries = ViewTable[_Entry](BYTES_MAX, on_drop=lambda entry: None)
        self._fetches = SingleFlight()
        self._tasks: asyncio.TaskGroup | None = None
        #: For each running refresh, the loop time at which readers stop waiting for its result.
        self._deadlines_s: dict[ViewKey, float] = {}

    async def run(self) -> None:
        """Run the background refreshes that `recent` starts, until cancelled."""
        async with task_group() as self._tasks:
            try:
                await asyncio.Event().wait()
            finally:
                self._tasks = None

    async def recent[T](
        self,
        key: object,
        fetch: Callable[[], Awaitable[T]],
        age_max_s: float,
        permissions: object = None,
        *,
        is_reserved: bool = False,
    ) -> tuple[T, float | None]:
        """Return a result at most `RECENT_S` old, and its age (None if it was just fetched).

        If `fetch` is slow or no server answers, a cached result up to `age_max_s` old is returned,
        and a slow fetch continues in the background. A `NoPath` error is cached like a result.
        """
        digest = _digest(key)
        limits = AgeLimits(min(RECENT_S, age_max_s), age_max_s)
        fetch_or_none = partial(self._none_without_path, digest, fetch)
        get = partial(self.get, key, fetch_or_none, limits, permissions, is_reserved=is_reserved)
        refresh = partial(self._fetches.join, (digest, id(permissions)), get)
        kept = self._find(digest, permissions, age_max_s)
        fresh = None
        if kept is not None and kept[1] >= RECENT_S:
            with suppress(TimeoutError):  # on a timeout, answer with the old result
                async with asyncio.timeout_at(self._start(digest, refresh)):
                    fresh = await refresh()
        value, age_s = fresh or kept or await refresh()
        if value is None:
            raise NoPath
        return value, age_s

    def _start(self, digest: ViewKey, refresh: Callable[[], Awaitable[object]]) -> float:
        """Start a refresh in the background. Return the time until which readers wait for it."""

        async def finish() -> None:
            # Errors can be ignored here: a later reader fetches again and gets the error itself.
            with suppress(Exception):
                await refresh()
            del self._deadlines_s[digest]

        deadline_s = asyncio.get_running_loop().time() + RECENT_S
        has_room = len(self._deadlines_s) < _REFRESHES_MAX
        if self._tasks is not None and has_room and digest not in self._deadlines_s:
            self._deadlines_s[digest] = deadline_s
            self._tasks.create_task(finish())
        return self._deadlines_s.get(digest, deadline_s)

    async def _none_without_path[T](
        self, digest: ViewKey, fetch: Callable[[], Awaitable[T]]
    ) -> T | None:
        try:
            return await fetch()
        except NoPath:
            if (entry := self._entries.get(digest)) and entry.value is not None:
                entry.no_path_since_s = min(entry.no_path_since_s, self._clock())
                if self._clock() - entry.no_path_since_s < NO_PATH_S:
                    raise
            return None

    async def get[T](
        self,
        key: object,
        fetch: Callable[[], Awaitable[T]],
        limits: AgeLimits,
        permissions: object = None,
        *,
        is_reserved: bool = False,
    ) -> tuple[T, float | None]:
        """Return a cached result and its age in seconds, or a freshly fetched result and None.

        Results are cached by the `repr` of `key`, and reused only with the same `permissions`
        object. Callers must not change them. `is_reserved` protects the result from eviction (see
        `ViewTable`). Raises what `fetch` raises.
        """
        digest = _digest(key)
        if self._entries.get(digest):
            self._entries.use(digest, self._clock())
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
            self._drop(digest)  # the servers have refused the read, so the old result is invalid
            raise
        self._drop(digest)
        entry = _Entry(value, permissions, began_s)
        size = len(msgspec.msgpack.encode(value))
        self._entries.put(digest, entry, size, self._clock(), is_reserved=is_reserved)
        return value, None

    def _drop(self, digest: ViewKey) -> None:
        if self._entries.get(digest):
            self._entries.drop(digest)

    def _find(
        self, digest: ViewKey, permissions: object, limit_s: float
    ) -> tuple[Any, float] | None:
        if (entry := self._entries.get(digest)) is None:
            return None
        age_s = self._clock() - entry.fetched_at_s
        below_limit = RequiredFreshness(
            age_s_max=math.nextafter(min(limit_s, AGE_S_MAX), -math.inf)
        )
        is_valid = may_answer(below_limit, "stale", age_s, entry.permissions is permissions)
        return (entry.value, age_s) if is_valid else None

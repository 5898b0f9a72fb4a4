"""`?cached`: the `X-Cache` and `Age` headers of cached reads.

A server has the state in its own process, so reading it costs no more than a cache lookup. A cached
read therefore reads the current state and is never older than an uncached one. Only the headers
imitate a cache: the agent remembers which queries were made with `?cached`. The first one is a
MISS, later ones are HITs.

In Consul, a background refresh keeps responses of the endpoints in `REFRESHED` up to date. There a
HIT has `Age` 0 whatever `Cache-Control` says, and a read that waits for a change is a MISS. At the
other endpoints, the age of a HIT is the time since the last MISS. A HIT older than the client
accepts becomes a MISS.
"""

from __future__ import annotations

import hashlib
import re
import time
from collections.abc import Callable
from typing import Any, TypeVar

import msgspec
from msgspec.structs import replace

from registry.agent.protocols import Backend
from registry.http.api import ApiRequest, ApiResponse, Handler, read_and_render
from registry.http.params import CACHE_CONTROL, FILTER, INVALID_CACHE_CONTROL
from registry.server.peers.calls import Call
from registry.state.base import Command, Query, ReadOptions, ReadResult
from registry.values.bounded_dict import BoundedDict

T = TypeVar("T")

#: Most queries to remember; the least recently used one is dropped. Each takes about 300 bytes.
ENTRIES_MAX = 4096

#: A query not repeated within this time, in seconds, is forgotten.
ENTRY_TTL_S = 72 * 3600


#: Endpoints whose cache entries depend on the filter: those that list instances of a service.
FILTERED = ("/v1/catalog/service/", "/v1/catalog/connect/", "/v1/health/")

#: Endpoints whose cache entries Consul refreshes in the background.
REFRESHED = ("/v1/catalog/services", *FILTERED)


class CacheControl(msgspec.Struct, frozen=True):
    """The `Cache-Control` directives that affect cached reads. Times are in seconds."""

    max_age_s: int | None = None
    must_revalidate: bool = False
    stale_if_error_s: int = 0

    def allows(self, age_s: float) -> bool:
        """Whether a cached response of this age may be returned."""
        too_old = self.max_age_s is not None and 0 < self.max_age_s < age_s
        return not (self.must_revalidate or too_old)

    @staticmethod
    def read(header: str) -> CacheControl:
        """Parse the header. Raise `HttpError` 400 if a number is invalid."""
        max_age, revalidate, stale_if_error = None, False, 0
        for directive in header.lower().split(",") if header else ():
            name, _, value = directive.strip().partition("=")
            if name == "must-revalidate":
                revalidate = True
            elif name == "max-age":
                max_age = _seconds(value)
                revalidate = revalidate or max_age == 0
            elif name == "stale-if-error":
                stale_if_error = _seconds(value)
        return CacheControl(max_age, revalidate, stale_if_error)


def _seconds(text: str) -> int:
    if not re.fullmatch(r"[+-]?[0-9]{1,18}", text):
        raise INVALID_CACHE_CONTROL.error()
    return int(text)


class CacheHeaders:
    """Remembers which queries clients have made with `?cached`."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        #: Digest of a query -> when it was last a MISS, and when it was last made.
        self._times = BoundedDict[object, tuple[float, float]](ENTRIES_MAX)

    async def respond(self, request: ApiRequest, handler: Handler) -> ApiResponse:
        """Run the handler, and add the headers that describe its last read."""
        backend = _CachedBackend(self, request)
        agent = request.agent.through(request.agent.datacenter, backend)
        response = await handler(replace(request, agent=agent, responder=read_and_render))
        # The list of datacenters needs no read.
        response.headers += backend.headers or self.record(request, request.path, waited=False)
        return response

    def record(self, request: ApiRequest, key: object, waited: bool) -> list[tuple[str, str]]:
        """Remember that the query `key` was made now, and return the headers of the response.

        `waited`: the read had to wait for a change, so no cache entry could have answered it.
        """
        now = self._clock()
        # A digest has the same size for any query. A HIT must not show what other tokens asked.
        key = hashlib.blake2b(repr((request.token, key)).encode()).digest()
        fetched_s, asked_s = self._times.get(key, (now, now - ENTRY_TTL_S))
        hit, age_s = now - asked_s < ENTRY_TTL_S and not waited, 0.0
        if not request.pattern.startswith(REFRESHED):
            age_s = now - fetched_s
            hit = hit and CacheControl.read(CACHE_CONTROL.of(request)).allows(age_s)
        self._times[key] = (fetched_s if hit else now, now)
        return [("X-Cache", "HIT"), ("Age", f"{age_s:.0f}")] if hit else [("X-Cache", "MISS")]


class _CachedBackend:
    """The backend of one request with `?cached`. `headers` describe its last read."""

    def __init__(self, cache: CacheHeaders, request: ApiRequest) -> None:
        self._cache, self._request, self._backend = cache, request, request.agent.backend
        self.headers: list[tuple[str, str]] = []

    async def read(self, query: Query, options: ReadOptions) -> ReadResult:
        request = self._request
        result = await self._backend.read(query, replace(options, min_index=0, wait_ms=0))
        waits = options.min_index > 0 and result.index <= options.min_index
        if waits:
            result = await self._backend.read(query, options)
        expression = FILTER.of(request) if request.pattern.startswith(FILTERED) else ""
        key = request.agent.datacenter, repr(query), expression
        self.headers = self._cache.record(request, key, waited=waits)
        return result

    async def write(self, command: Command) -> Any:
        return await self._backend.write(command)

    async def ask(self, call: Call[T]) -> T:
        return await self._backend.ask(call)

    def acting_as(self, token: str) -> Backend:
        return self._backend.acting_as(token)

    def statistics(self) -> dict[str, dict[str, str]]:
        return self._backend.statistics()

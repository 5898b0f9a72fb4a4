"""Answers a read with the least work that gives the same bytes.

    a cached response, no rule to apply   `find`, without a task or a handler
    the first use of a cache key          `respond` reads, and stores nothing
    a later use                           `_current`, after the pipeline's rules and the plugins
    another server has to answer          `_current`: equal reads of one iteration share one call
    a blocking read                       `_watch`: equal ones share one read
    a view has the result                 `respond_from_view`: one encoding for each result

One object serves one configuration. The pipeline replaces it after a reload, so a request that
began before cannot leave an outdated response behind.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from registry.agent.facade import AgentFacade
from registry.agent.telemetry.metrics import Metrics
from registry.agent.views.view import View
from registry.errors import NotLeader
from registry.http.api import ApiRequest, ApiResponse, Render, read_and_render
from registry.http.cache.table import CachedResponse, CacheKey, ResponseTable, cache_key
from registry.http.cache.validity import ReadFromState, ReadFromView, Validity
from registry.runtime.single_flight import SingleFlight
from registry.server.reading.cache_validator import (
    invalidation_topics,
)
from registry.server.reading.reads import Reads
from registry.state.base import Query, ReadOptions, ReadResult
from registry.state.kv import KvEntry

#: How long the read of a group of watchers blocks before it starts again.
_GROUP_WAIT_MS = 300_000

#: Added to the parameters in the key of a response that is only for blocking reads. No query string
#: has a space.
_AFTER_WAIT = b" waited"


class _Read(msgspec.Struct, frozen=True):
    request: ApiRequest
    query: Query
    render: Render
    key: CacheKey


class _Blocking(msgspec.Struct, frozen=True):
    """Adds to the server's number of blocking reads for the time of a block."""

    reads: Reads | None
    count: int

    def __enter__(self) -> None:
        if self.reads is not None:
            self.reads.blocking += self.count

    def __exit__(self, *_: object) -> None:
        if self.reads is not None:
            self.reads.blocking -= self.count


class ResponseCache:
    """The cached responses and shared reads of one agent. A client caches only from views."""

    def __init__(
        self,
        agent: AgentFacade,
        finish: Callable[[ApiRequest, ApiResponse], Awaitable[None]],
    ) -> None:
        """`finish` gives a response its final bytes."""
        self._datacenter, self._finish = agent.datacenter, finish
        self._validator = agent.cache_validator
        self._table = ResponseTable(agent.config.performance.response_cache_mb << 20)
        self._shared = SingleFlight()
        self._groups = SingleFlight()
        #: Cache key and index of each blocking read that runs by itself.
        self._first_watchers: set[tuple[CacheKey, int]] = set()
        self._hits = self._misses = 0
        if self._validator is not None:
            self._validator.machine.topics.indexes.append(self._table.by_topic)

    def close(self) -> None:
        """Drop all responses and cache no more. Reads in progress continue."""
        if self._validator is not None:
            self._validator.machine.topics.indexes.remove(self._table.by_topic)
        self._validator = None
        self._table.clear()

    def set_gauges(self, metrics: Metrics) -> None:
        metrics.gauge("http.cache.responses", len(self._table.by_key))
        metrics.gauge("http.cache.bytes", self._table.size_bytes)
        metrics.gauge("http.cache.hits", self._hits)
        metrics.gauge("http.cache.misses", self._misses)
        metrics.gauge("http.cache.hit_rate", self._hits / (self._hits + self._misses or 1))

    def find(self, key: CacheKey) -> CachedResponse | None:
        """Return the entry of a key if its response may be sent now. That counts as a use."""
        cached = self._table.by_key.get(key)
        return cached if cached and not cached.needs_quorum and self._use(cached) else None

    def _use(self, cached: CachedResponse) -> bool:
        if cached.validity is None or not cached.validity.use(_response_of(cached)):
            return False
        self._hits += 1
        return True

    def respond(
        self, request: ApiRequest, query: Query, options: ReadOptions, render: Render
    ) -> Awaitable[ApiResponse]:
        """The `Responder` of the cache: return `render` of the query's result."""
        agent = request.agent
        if query.kept is None or agent.datacenter != self._datacenter:
            return read_and_render(request, query, options, render)
        path, _ = request.raw_target
        key = cache_key(path, request.query.unblocked, agent.token, request.headers)
        if not options.min_index and self._table.is_first_use(key):
            self._misses += 1
            return read_and_render(request, query, options, render)
        return self._share(_Read(request, query, render, key), options)

    async def respond_from_view(
        self, request: ApiRequest, view: View, render: Render, *, has_waited: bool
    ) -> ApiResponse:
        """Return `render` of the view's result.

        Unless the request `has_waited`, `find` gives the response to later ones that do not block.
        """
        parameters = request.query.unblocked + (_AFTER_WAIT if has_waited else b"")
        key = cache_key(request.raw_target[0], parameters, request.token, request.headers)
        if (cached := self.find(key)) is None:
            read = _Read(request, view.query, render, key)
            cached = await self._shared.together((view, key), lambda: self._store_view(read, view))
        return _response_of(cached)

    async def _store_view(self, read: _Read, view: View) -> CachedResponse:
        self._misses += 1
        result = view.result_now(read.request.options.mode)
        validity = ReadFromView(view, result.last_contact_ms // 1000)
        cached = await self._fill(CachedResponse(read.key, read.request.pattern), read, result)
        if validity.use(_response_of(cached)):
            self._table.add(cached)
            self._complete(cached, validity)
        return cached

    async def _share(self, read: _Read, options: ReadOptions) -> ApiResponse:
        """Return a response that other requests may get too."""
        if options.min_index:
            response = await self._watch(read, options)
        else:
            response = _response_of(await self._current(read, options))
        return response

    async def _current(self, read: _Read, options: ReadOptions) -> CachedResponse:
        """Return the response to a read that does not block."""
        validator, key = self._validator, read.key
        if validator is None or validator.last_contact_ms(options) is None:
            return await self._shared.together(key, lambda: self._read_uncached(read, options))
        cached = self._table.by_key.get(key)
        if cached is None:
            return await self._read_and_store(read, options)
        if options.mode == "consistent":
            try:
                await self._shared.together("quorum", lambda: validator.reads.admit(options))
            except NotLeader:
                return await self._read_uncached(read, options)
        if cached.response is None:  # a long read: do not start one more for each client
            name = "long", key
            return await self._shared.queued(name, lambda: self._cached_or_read(read, options))
        return await self._cached_or_read(read, options)

    async def _cached_or_read(self, read: _Read, options: ReadOptions) -> CachedResponse:
        cached = self._table.by_key.get(read.key)
        if cached is not None and self._use(cached):
            return cached
        return await self._read_and_store(read, options)

    async def _read_and_store(self, read: _Read, options: ReadOptions) -> CachedResponse:
        """Run the query, and cache its response if the rules allow it."""
        validator, agent = self._validator, read.request.agent
        if validator is None or (permissions := validator.permissions_of(agent.token)) is None:
            return await self._read_uncached(read, options)
        self._misses += 1
        index: int | None = validator.machine.applied_index
        topics = invalidation_topics(read.query, validator.machine.reader)
        cached = CachedResponse(
            read.key, read.request.pattern, topics, needs_quorum=options.mode == "consistent"
        )
        self._table.add(cached)
        try:
            result = await agent.read(read.query, options)
            is_usual = result.known_leader and result.mode == options.mode
            if not is_usual or validator.may_show_secret(read.query, result.value):
                self._table.drop(cached)
            elif topics and result.value and not read.query.further_topics(result.value):
                index = None  # not for an empty result, which has the index of its whole table
            await self._fill(cached, read, result)
        except BaseException:
            self._table.drop(cached)
            raise
        validity = ReadFromState(
            validator, options, agent.token, permissions, index, result.last_contact_ms
        )
        self._complete(cached, validity)
        return cached

    def _complete(self, cached: CachedResponse, validity: Validity) -> None:
        cached.validity = validity
        _response_of(cached).headers.clear()  # saves memory: `head` has them
        self._table.complete(cached)

    async def _read_uncached(self, read: _Read, options: ReadOptions) -> CachedResponse:
        result = await read.request.agent.read(read.query, options)
        return await self._fill(CachedResponse(read.key, read.request.pattern), read, result)

    async def _fill(
        self, cached: CachedResponse, read: _Read, result: ReadResult
    ) -> CachedResponse:
        cached.index, cached.is_empty = result.index, not result.value
        cached.is_lock = type(result.value) is KvEntry and bool(result.value.session)
        response = await read.render(result)
        await self._finish(read.request, response)
        cached.response = response
        return cached

    async def _watch(self, read: _Read, options: ReadOptions) -> ApiResponse:
        """Answer a blocking read. Most things have one watcher, so the first forms no group."""
        name = read.key, options.min_index
        if name not in self._first_watchers and name not in self._groups:
            self._first_watchers.add(name)
            try:
                return _response_of(await self._read_uncached(read, options))
            finally:
                self._first_watchers.remove(name)
        began_s = time.monotonic()
        # The group's read began before this request. This read proves that its result is not older.
        at_once = replace(options, min_index=0, wait_ms=0)
        current = await self._current(read, at_once)
        is_newer = current.index > options.min_index
        # The server counts the waiters of a lock, and lets a list of hidden keys block.
        if current.is_lock or (is_newer and current.is_empty):
            return _response_of(await self._read_uncached(read, options))
        if is_newer:
            return _response_of(current)
        del current
        waited_ms = int((time.monotonic() - began_s) * 1000)  # perhaps seconds, for a leader
        options = replace(options, wait_ms=max(0, options.wait_ms - waited_ms))
        response = await self._wait_in_group(name, read, options)
        return response or _response_of(await self._current(read, at_once))

    async def _wait_in_group(
        self, name: tuple[CacheKey, int], read: _Read, options: ReadOptions
    ) -> ApiResponse | None:
        """Wait with the others. The server's metric counts each watcher, and not their read."""
        validator = self._validator
        reads = validator.reads if validator and validator.reads.may_answer(options) else None

        async def next_change() -> ApiResponse:
            with _Blocking(reads, -1):
                return await self._next_change(read, options)

        with _Blocking(reads, 1), suppress(TimeoutError):
            return await self._groups.join(
                name, next_change, options.wait_ms / 1000, read.request.send_early
            )
        return None

    async def _next_change(self, read: _Read, options: ReadOptions) -> ApiResponse:
        """Block until the response changes. A restore ends a read early, whatever its index."""
        options = replace(options, wait_ms=_GROUP_WAIT_MS)
        while True:
            began_s = time.monotonic()
            cached = await self._read_uncached(read, options)
            is_early = (time.monotonic() - began_s) * 1000 < 0.99 * _GROUP_WAIT_MS
            if cached.index > options.min_index or is_early:
                return _response_of(cached)


def _response_of(cached: CachedResponse) -> ApiResponse:
    assert cached.response is not None, "the read has finished"
    return cached.response

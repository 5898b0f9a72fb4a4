"""Caches finished HTTP responses. A cached response has the bytes that its handler would make now.

Three methods return a response:

- `find` only looks it up. The pipeline calls it for a request that needs no further checks.
- `get_or_read` runs the query if no valid response is cached. If another server has to answer, it
  caches nothing, but makes one call for simultaneous identical reads.
- `respond_from_view` encodes the result of a view, and equal results only once.

None of them waits for a change. `registry.http.cache.responder` handles blocking reads.

One object serves one configuration. The pipeline replaces it after a reload, so a request that
began before cannot leave an outdated response behind.
"""

from functools import partial
from weakref import ref

import msgspec

from registry.agent.facade import AgentFacade
from registry.agent.telemetry.metrics import Metrics
from registry.agent.views.freshness import RequiredFreshness
from registry.agent.views.renderings import FromView
from registry.agent.views.view import View
from registry.errors import NotLeader
from registry.http.api import ApiRequest, ApiResponse, Render
from registry.http.cache.table import CachedResponse, CacheKey, ResponseTable, cache_key, size_of
from registry.http.cache.validity import FromState
from registry.runtime.single_flight import SingleFlight
from registry.server.reads.cache_validator import (
    invalidation_topics,
)
from registry.state.base import Query, ReadOptions, ReadResult
from registry.state.kv import KvEntry

#: Appended to a cache key so that the pipeline's direct lookup misses the response, and the handler
#: has to run. It cannot collide with a real key, because no query string has a space.
_FROM_VIEW = b" view"


class CacheableRead[T](msgspec.Struct, frozen=True):
    """A read whose response may be cached under `key`."""

    request: ApiRequest
    query: Query[T]
    render: Render[T]
    key: CacheKey


class ResponseCache:
    """Caches responses and merges identical reads. A client agent caches only results of views."""

    def __init__(self, agent: AgentFacade) -> None:
        self._datacenter = agent.config.datacenter
        self._validator = agent.own_server.cache_validator
        self._table = ResponseTable(agent.config.performance.response_cache_mb << 20)
        self._shared = SingleFlight()
        self._misses = 0
        self.keys = self._table.by_key.keys()
        #: Returns the cached response for a key if it is still valid, and marks it as recently
        #: used.
        self.find = self._table.find
        self._own_changes = agent.servers.views.own_changes.changes
        if self._validator is not None:
            self._validator.machine.topics.indexes.append(self._table.by_topic)
            self._own_changes.subscribe(self._drop_all)

    def _drop_all(self, _: None) -> None:
        """Empty the cache when this agent has written, as its local state may lack the write."""
        self._table.clear()

    def close(self) -> None:
        """Drop all responses and cache no more. Reads in progress continue."""
        if self._validator is not None:
            self._validator.machine.topics.indexes.remove(self._table.by_topic)
            self._own_changes.unsubscribe(self._drop_all)
        self._validator = None
        self._table.clear()

    def set_gauges(self, metrics: Metrics) -> None:
        metrics.gauge("http.cache.responses", len(self._table.by_key))
        metrics.gauge("http.cache.bytes", self._table.size_bytes)
        metrics.gauge("http.cache.hits", hits := self._table.hits)
        metrics.gauge("http.cache.misses", self._misses)
        metrics.gauge("http.cache.hit_rate", hits / (hits + self._misses or 1))

    def covers(self, request: ApiRequest, query: Query) -> bool:
        """Whether the response to this query may be cached, and sent to other requests."""
        return query.cache_policy is not None and request.caller.datacenter == self._datacenter

    def is_first_use(self, key: CacheKey) -> bool:
        """Record a use of `key`. The first use is a miss, and its response is not worth storing."""
        if is_first := self._table.is_first_use(key):
            self._misses += 1
        return is_first

    def may_store(self, options: ReadOptions) -> bool:
        """Whether this agent is a server that can answer such a read from its own state."""
        return self._validator is not None and self._validator.last_contact_ms(options) is not None

    async def respond_from_view[T](
        self, request: ApiRequest, view: View[T], render: Render[T], *, is_hit: bool
    ) -> ApiResponse:
        """Return the view's result as a response, and cache that response.

        If `is_hit` is true, the pipeline may send it to later requests without calling the handler.
        """
        parameters = request.query.unblocked + (b"" if is_hit else _FROM_VIEW)
        key = cache_key(request.raw_target[0], parameters, request.token, request.headers)
        if (cached := self.find(key)) is not None:
            return cached.response
        result = view.result_now(request.options.mode)
        freshness = RequiredFreshness.of(request.options, is_cached=True)
        source = FromView(view, freshness, result.last_contact_ms // 1000)
        # Share the encoding by content, not by token: the clients that watch a service have many
        # different tokens, but most of them see the same rows.
        path, parameters, _, gzip = key
        content = view.digest or id(result.value), result.index, result.filtered
        name = content, result.last_contact_ms, path, parameters, gzip
        read = CacheableRead(request, view.query, render, key)
        cached = await self._shared.join(name, partial(render_result, read, result))
        entry = self._table.by_key.get(key)
        if not (entry and entry.value is cached) and source.use():
            self._misses += 1
            cached.response.headers.clear()  # saves memory: `head` has the headers too
            self._table.put(key, cached, source, size_of(key, cached.response))
        return cached.response

    async def get_or_read[T](self, read: CacheableRead[T], options: ReadOptions) -> CachedResponse:
        """Return the response to a read that does not block."""
        validator = self._validator
        key = read.key
        if validator is None or validator.last_contact_ms(options) is None:
            return await self._shared.together(key, lambda: read_uncached(read, options))
        if (entry := self._table.by_key.get(key)) is None:
            return await self._read_and_store(read, options)
        if options.mode == "consistent":
            try:
                await self._shared.together("quorum", lambda: validator.reads.read_barrier(options))
            except NotLeader:
                return await read_uncached(read, options)
        if entry.value is None:  # the query is still running for another request: queue behind it
            name = "long", key
            return await self._shared.queued(name, lambda: self._cached_or_read(read, options))
        return await self._cached_or_read(read, options)

    async def _cached_or_read[T](
        self, read: CacheableRead[T], options: ReadOptions
    ) -> CachedResponse:
        """Return the cached response if it is valid, otherwise run the query.

        For a consistent read, the caller has already had a quorum confirm this leader.
        """
        if options.mode != "consistent":
            return self.find(read.key) or await self._read_and_store(read, options)
        entry = self._table.by_key.get(read.key)
        if entry and entry.value and isinstance(entry.source, FromState) and entry.source.use(True):
            self._table.hits += 1
            return entry.value
        return await self._read_and_store(read, options)

    async def _read_and_store[T](
        self, read: CacheableRead[T], options: ReadOptions
    ) -> CachedResponse:
        """Run the query, and cache its response if possible."""
        validator = self._validator
        if (
            validator is None
            or (permissions := validator.permissions_of(read.request.token)) is None
        ):
            return await read_uncached(read, options)
        self._misses += 1
        index: int | None = validator.machine.applied_index
        entry = self._table.add(read.key, invalidation_topics(read.query, validator.machine.reader))
        try:
            result = await read.request.caller.read(read.query, options)
            is_usual = result.known_leader and result.mode == options.mode
            if not is_usual:
                self._table.drop(entry)
            elif entry.topics and result.value and not read.query.further_topics(result.value):
                # The response stays valid until a write touches one of its topics, whatever the
                # applied index. An empty result does not: it carries the index of its whole table.
                index = None
            cached = await render_result(read, result)
        except BaseException:
            self._table.drop(entry)
            raise
        response = cached.response
        contact_ms = result.last_contact_ms
        source = FromState(
            validator,
            RequiredFreshness.of(options),
            read.request.token,
            ref(permissions),
            index,
            response,
            contact_ms,
        )
        response.headers.clear()  # saves memory: `head` has the headers too
        self._table.complete(entry, cached, source, size_of(read.key, response))
        return cached


async def read_uncached[T](read: CacheableRead[T], options: ReadOptions) -> CachedResponse:
    """Run the query on a server, and return its finished response without storing it."""
    return await render_result(read, await read.request.caller.read(read.query, options))


async def render_result[T](read: CacheableRead[T], result: ReadResult[T]) -> CachedResponse:
    """Return the finished response for `result`, with the facts that blocking reads need."""
    value: object = result.value
    is_empty = not value
    is_lock = type(value) is KvEntry and bool(value.session)
    modify_index = value.modify_index if type(value) is KvEntry else 0
    request = read.request
    response = await read.render(result)
    await request.finish(request, response)
    return CachedResponse(response, request.pattern, result.index, is_empty, is_lock, modify_index)

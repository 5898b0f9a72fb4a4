"""Takes an HTTP read from its handler to a view, to the response cache, or to a server.

`registry.agent.reads.route_of` chooses between a view and a server, and so decides where a
blocking read waits. This module adds what only HTTP has: on the way to a server, identical requests
share a cached response, or one blocking read.
"""

from collections.abc import Awaitable
from functools import partial

from msgspec.structs import replace

from registry.agent.reads import Route, ViewAnswer, follow_route, route_for
from registry.http.api import ApiRequest, ApiResponse, Render
from registry.http.cache.coalesced_read import CoalescedRead
from registry.http.cache.responses import CacheableRead, ResponseCache, read_uncached, render_result
from registry.http.cache.table import CachedResponse, CacheKey, cache_key
from registry.http.requests.cache_control import cache_headers
from registry.state.base import Query, ReadOptions, ReadResult
from registry.values.sizes.bounded_dict import BoundedDict

#: How many outdated indexes are remembered. Late watchers arrive soon after a change.
_OUTDATED_MAX = 256


class ReadResponder:
    """Answers the reads of HTTP handlers. Without a `cache`, requests share no response."""

    def __init__(self, cache: ResponseCache | None) -> None:
        self._cache = cache
        #: The number of blocking reads for each cache key and index.
        self._watchers: dict[tuple[CacheKey, int], int] = {}
        #: Hashes of the cache key and index of blocking reads that have received a newer result.
        #: This is only a hint: each read still compares its index with the current result.
        self._outdated = BoundedDict[int, bool](_OUTDATED_MAX)

    def respond[T](
        self, request: ApiRequest, query: Query[T], options: ReadOptions, render: Render[T]
    ) -> Awaitable[ApiResponse]:
        """Return the rendered result of `query`. This is the `Responder` of a request."""
        route = route_for(request.caller, query, options, request.is_cached)
        if route is Route.SERVER and not request.is_cached:
            return self._from_server(request, query, options, render)
        return self._from_view_or_server(route, request, query, options, render)

    async def _from_view_or_server[T](
        self,
        route: Route,
        request: ApiRequest,
        query: Query[T],
        options: ReadOptions,
        render: Render[T],
    ) -> ApiResponse:
        """Answer from a view or from a server. With `?cached`, add the `X-Cache` header.

        As in Consul, the header says HIT unless the read created the view or waited for a change. A
        new view that starts with an old result also counts as a HIT, so that the client sees `Age`.
        """
        is_cached = request.is_cached
        before = request.caller.views.peek(query, request.token) if is_cached else None
        miss = partial(_as_miss, render) if is_cached else render
        outcome = await follow_route(route, request.caller, query, options)
        if isinstance(outcome, ReadOptions):
            return await self._from_server(request, query, outcome, miss)
        if not isinstance(outcome, ViewAnswer):
            return await miss(outcome)
        view = outcome.view
        is_hit = (view is before or (is_cached and view.age_s > 0)) and not outcome.has_waited
        shown = partial(_as_hit, render) if is_hit else miss
        if self._cache is None or (is_cached and view is not before):
            return await shown(view.result_now(options.mode))
        return await self._cache.respond_from_view(request, view, shown, is_hit=is_hit)

    async def _from_server[T](
        self, request: ApiRequest, query: Query[T], options: ReadOptions, render: Render[T]
    ) -> ApiResponse:
        """Answer with a server's result. Share the work with identical requests, if possible."""
        if (cache := self._cache) is not None and cache.covers(request, query):
            path, _ = request.raw_target
            key = cache_key(path, request.query.unblocked, request.token, request.headers)
            if options.min_index:
                read = CacheableRead(request, query, render, key)
                return (await self._alone_or_coalesced(cache, read, options)).response
            if not cache.is_first_use(key):
                read = CacheableRead(request, query, render, key)
                return (await cache.get_or_read(read, options)).response
        return await render(await request.caller.read(query, options))

    async def _alone_or_coalesced[T](
        self, cache: ResponseCache, read: CacheableRead[T], options: ReadOptions
    ) -> CachedResponse:
        """Answer a blocking read. The first of several identical reads goes to the server alone.

        Most queries have only one watcher, for which coalescing would cost an extra read.
        """
        name = read.key, options.min_index
        is_late = self._outdated.get(hash(name)) and cache.may_store(options)
        self._watchers[name] = watchers = self._watchers.get(name, 0) + 1
        try:
            if watchers > 1 or is_late:
                return await _coalesced(cache, read, options)
            found = await read_uncached(read, options)
            if found.index > options.min_index and not found.is_empty:
                self._outdated[hash(name)] = True
            return found
        finally:
            if left := self._watchers.pop(name) - 1:
                self._watchers[name] = left


async def _coalesced[T](
    cache: ResponseCache, read: CacheableRead[T], options: ReadOptions
) -> CachedResponse:
    """Return the current response if it is newer than the index. Else join a `CoalescedRead`."""
    shared = CoalescedRead(read.request, options, read.key)
    at_once = replace(options, min_index=0, wait_ms=0)
    current = await cache.get_or_read(read, at_once)
    # As in `registry.state.kv.known_index`.
    index = current.index if current.modify_index == options.min_index else options.min_index
    is_newer = current.index > index
    # Two kinds of reads must go to the server alone. For a locked key, the server counts the
    # waiting clients. For a list that looks empty, the server keeps blocking if only keys hidden by
    # ACLs have changed.
    needs_server = current.is_empty if is_newer else current.is_lock
    if needs_server:
        return await read_uncached(read, options)
    if is_newer:
        return current
    del current
    changed = await shared.next_result(read.query, index, partial(render_result, read))
    return changed or await cache.get_or_read(read, at_once)


async def _as_miss[T](render: Render[T], result: ReadResult[T]) -> ApiResponse:
    response = await render(result)
    response.headers += cache_headers(None)
    return response


async def _as_hit[T](render: Render[T], result: ReadResult[T]) -> ApiResponse:
    response = await render(result)
    response.headers += cache_headers(result.last_contact_ms / 1000)
    return response

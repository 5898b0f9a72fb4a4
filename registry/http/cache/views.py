"""Answers reads from the agent's views: those with `?cached`, and blocking ones."""

from __future__ import annotations

from collections.abc import Awaitable
from functools import partial

from registry.agent.views.view import View
from registry.agent.views.waiting import wait_at_any_age, wait_while_current
from registry.http.api import ApiRequest, ApiResponse, Render, read_and_render
from registry.http.cache.responses import ResponseCache
from registry.http.caching import cache_headers
from registry.state.base import Query, ReadOptions, ReadResult


class ViewResponder:
    """The `Responder` of the pipeline. It passes on each read that no view answers."""

    def __init__(self, cache: ResponseCache | None) -> None:
        self._cache = cache
        self._read = read_and_render if cache is None else cache.respond

    def __call__(
        self, request: ApiRequest, query: Query, options: ReadOptions, render: Render
    ) -> Awaitable[ApiResponse]:
        if request.is_cached:
            return self._cached(request, query, options, render)
        if options.min_index:
            return self._blocking(request, query, options, render)
        return self._read(request, query, options, render)

    async def _blocking(
        self, request: ApiRequest, query: Query, options: ReadOptions, render: Render
    ) -> ApiResponse:
        found = await wait_while_current(request.agent, query, options)
        if isinstance(found, ReadOptions):
            return await self._read(request, query, found, render)
        return await self._from_view(request, found, render, has_waited=True)

    async def _cached(
        self, request: ApiRequest, query: Query, options: ReadOptions, render: Render
    ) -> ApiResponse:
        """As in Consul, a read is a hit unless it creates the view or waits for a change."""
        views, token, miss = request.agent.views, request.token, partial(_as_miss, render)
        if not views.is_cacheable(query, token):
            return await self._read(request, query, options, miss)
        cached = views.peek(query, token)
        view = await views.open(query, token)
        has_waited = options.min_index > 0 and view.result.index <= options.min_index
        found = await wait_at_any_age(views, view, options)
        if isinstance(found, ReadOptions):
            return await self._read(request, query, found, miss)
        if found is not cached:
            return await miss(found.result_now(options.mode))
        if has_waited:
            return await self._from_view(request, found, miss, has_waited=True)
        return await self._from_view(request, found, partial(_as_hit, render), has_waited=False)

    def _from_view(
        self, request: ApiRequest, view: View, render: Render, *, has_waited: bool
    ) -> Awaitable[ApiResponse]:
        if self._cache is None:
            return render(view.result_now(request.options.mode))
        return self._cache.respond_from_view(request, view, render, has_waited=has_waited)


async def _as_miss(render: Render, result: ReadResult) -> ApiResponse:
    response = await render(result)
    response.headers += cache_headers(None)
    return response


async def _as_hit(render: Render, result: ReadResult) -> ApiResponse:
    response = await render(result)
    response.headers += cache_headers(result.last_contact_ms / 1000)
    return response

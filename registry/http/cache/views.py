"""Answers HTTP reads from the agent's views, if `registry.agent.reading.answer` allows it."""

from __future__ import annotations

from collections.abc import Awaitable
from functools import partial
from typing import TypeVar

from registry.agent.reading import answer
from registry.agent.views.view import View
from registry.http.api import ApiRequest, ApiResponse, Render, read_and_render
from registry.http.cache.responses import ResponseCache
from registry.http.requests.caching import cache_headers
from registry.state.base import Query, ReadOptions, ReadResult

T = TypeVar("T")


class ViewResponder:
    """Answers a read from a view if possible, and otherwise passes it to the response cache."""

    def __init__(self, cache: ResponseCache | None) -> None:
        self._cache = cache
        self._read = read_and_render if cache is None else cache.respond

    def respond(
        self, request: ApiRequest, query: Query[T], options: ReadOptions, render: Render[T]
    ) -> Awaitable[ApiResponse]:
        policy = query.cache_policy
        if request.is_cached or (policy and (options.min_index or policy.outlasts_servers)):
            return self._with_views(request, query, options, render)
        return self._read(request, query, options, render)

    def _with_views(
        self, request: ApiRequest, query: Query[T], options: ReadOptions, render: Render[T]
    ) -> Awaitable[ApiResponse]:
        """Answer from a view or from a server. With `?cached`, add the `X-Cache` header.

        As in Consul, the header says HIT unless the read created the view or waited for a change. A
        new view that starts with an old result also counts as a HIT, so that the client sees `Age`.
        """
        is_cached = request.is_cached
        before = request.caller.views.peek(query, request.token) if is_cached else None
        miss = partial(_as_miss, render) if is_cached else render

        def from_view(view: View[T], has_waited: bool) -> Awaitable[ApiResponse]:
            is_hit = (view is before or (is_cached and view.age_s > 0)) and not has_waited
            shown = partial(_as_hit, render) if is_hit else miss
            if self._cache is None or (is_cached and view is not before):
                return shown(view.result_now(options.mode))
            return self._cache.respond_from_view(request, view, shown, is_hit=is_hit)

        def from_server(options: ReadOptions) -> Awaitable[ApiResponse]:
            return self._read(request, query, options, miss)

        return answer(request.caller, query, options, is_cached, from_view, from_server)


async def _as_miss(render: Render[T], result: ReadResult[T]) -> ApiResponse:
    response = await render(result)
    response.headers += cache_headers(None)
    return response


async def _as_hit(render: Render[T], result: ReadResult[T]) -> ApiResponse:
    response = await render(result)
    response.headers += cache_headers(result.last_contact_ms / 1000)
    return response

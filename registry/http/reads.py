"""The two ways in which a handler reads the state, and their filters and headers.

    return await respond(request, query, render)    a response, which clients may share
    result = await ask(request, query)              a result, for all other uses

Both take the token, `?dc=`, the mode, `?index=` and `?cached` from the request. Both answer from a
view if `Query.cache_policy` allows it (`registry/agent/views/DESIGN.md`). Data that does not come
from a single query has no view, so `registry.http.requests.cache_control` caches it for `?cached`.
"""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, Literal, overload

import msgspec

from registry.agent.reads import read_shared
from registry.errors import NoPath
from registry.http.api import (
    JSON_TYPE,
    ApiRequest,
    ApiResponse,
    HttpError,
    ReadResponse,
    Render,
    count_objects,
    encode_json,
    index_headers,
)
from registry.http.requests.filter import filter_errors
from registry.http.requests.params import FILTER, NEAR, NO_PATH, NODE_META
from registry.http.responses.errors import to_error
from registry.http.responses.long_responses import in_slices, scheduled, set_list
from registry.runtime.background import Throttle, in_background
from registry.server.reads.filters import CompiledFilter, compile_soon
from registry.state.base import Query, ReadOptions, ReadResult, Refused
from registry.state.lists.pages import Pages

#: Value of `?near=` for the responding agent's own node.
NEAR_AGENT = "_agent"


#: The index headers of a read that was refused.
NOTHING_READ = tuple(index_headers(ReadResult(index=0, value=None, known_leader=False)))

CONSISTENCY_NAMES = {"default": "leader", "stale": "stale", "consistent": "consistent"}


class JsonList[Row, T](msgspec.Struct, frozen=True):
    """Tells `respond` to send a query's rows as a JSON list, each converted by `show`.

    With `kind`, the type of the shown items, the list supports `?filter=`.
    """

    show: Callable[[Row], T]
    kind: type | None = None


@overload
async def respond[Row, T](
    request: ApiRequest, query: Query[list[Row] | Refused], render: JsonList[Row, T]
) -> ReadResponse[list[T]]: ...


@overload
async def respond[T, R: ApiResponse](
    request: ApiRequest,
    query: Query[T],
    render: Callable[[ReadResult[T]], Awaitable[R]],
    *,
    indexes_errors: bool = True,
) -> R: ...


@overload
async def respond[Row, R: ApiResponse](
    request: ApiRequest,
    query: Query[list[Row]],
    render: Callable[[ReadResult[list[Row] | Pages[Row]]], Awaitable[R]],
    *,
    takes_pages: Literal[True],
    indexes_errors: bool = True,
) -> R: ...


async def respond(
    request: ApiRequest,
    query: Query,
    render: JsonList[Any, Any] | Render[Any],
    *,
    takes_pages: bool = False,
    indexes_errors: bool = True,
) -> ApiResponse:
    """Run a query with the read options, and return the response that `render` makes of it.

    The response may be cached and sent to other clients, so return it unchanged. It must depend
    only on the result, the path, the query string and the agent's configuration. With
    `takes_pages`, `render` may get a list as `Pages`. With `indexes_errors`, the error for an
    unreachable datacenter has index headers (see `refused_read`).
    """
    if isinstance(render, JsonList):
        row_filter = await valid_filter(request, render.kind)
        render = partial(list_response, query, render.show, row_filter)
        takes_pages = True
    options = request.options
    if takes_pages:
        options = msgspec.structs.replace(options, takes_pages=True)
    try:
        return await request.responder(request, query, options, render)
    except NoPath as error:
        if not indexes_errors:
            raise
        raise refused_read(NO_PATH.error()) from error


@overload
async def ask[T](
    request: ApiRequest,
    query: Query[T],
    options: ReadOptions | None = None,
    *,
    at_once: bool = False,
) -> ReadResult[T]: ...


@overload
async def ask[Row](
    request: ApiRequest,
    query: Query[list[Row]],
    *,
    at_once: bool = False,
    takes_pages: Literal[True],
) -> ReadResult[list[Row] | Pages[Row]]: ...


async def ask(
    request: ApiRequest,
    query: Query,
    options: ReadOptions | None = None,
    *,
    at_once: bool = False,
    takes_pages: bool = False,
) -> ReadResult:
    """Run a query with the read options of the request. Do not change the value of the result.

    Pass `options` for an auxiliary read that should not use the request's options. Its errors then
    have no index headers. `at_once` ignores `?index=`. With `takes_pages`, a list may be
    returned as `Pages`.
    """
    used = options or request.options
    if takes_pages:
        used = msgspec.structs.replace(used, takes_pages=True)
    if at_once:
        used = msgspec.structs.replace(used, min_index=0, wait_ms=0)
    is_cached = request.is_cached and options is None
    try:
        return (await read_shared(request.caller, query, used, is_cached=is_cached)).result
    except NoPath as error:
        if options is not None:
            raise
        raise refused_read(NO_PATH.error()) from error


def refused_read(error: HttpError) -> HttpError:
    """Return the error with the index headers of an empty result.

    In Consul, a server rejects unknown datacenters and invalid filters, and adds these headers.
    Some clients read the headers first.
    """
    return HttpError(error.status, error.text, NOTHING_READ)


def read_response[T](query: Query, result: ReadResult, value: T) -> ReadResponse[T]:
    """Return `value` as JSON with all headers of a read."""
    headers = index_headers(result)
    if query.tells_consistency:
        headers.append(("X-Consul-Effective-Consistency", CONSISTENCY_NAMES[result.mode]))
    return ReadResponse(200, encode_json(value), JSON_TYPE, headers, is_json=True)


async def list_response[Row, T](
    query: Query,
    show: Callable[[Row], T],
    row_filter: CompiledFilter | None,
    result: ReadResult[list[Row] | Pages[Row] | Refused],
) -> ReadResponse[list[T]]:
    if isinstance(result.value, Refused):
        raise to_error(result.value, index_headers(result))
    response = read_response(query, result, list[T]())
    await set_list(response, result.value, show, row_filter)
    return response


async def valid_filter(request: ApiRequest, kind: type | None) -> CompiledFilter | None:
    """Compile `?filter=` like `filter_of`, but add the index headers to its error.

    Call it before reading, so that a blocking read does not delay the error.
    """
    try:
        return await filter_of(request, kind) if kind else None
    except HttpError as error:
        raise refused_read(error) from None


#: This much of a compiled filter is not counted, because thousands of reads may share one filter.
_FREE_FILTER_BYTES = 64 << 10


async def filter_of(request: ApiRequest, kind: type) -> CompiledFilter | None:
    """Compile `?filter=` for items of a type. Return None if there is no filter."""
    if not (expression := FILTER.of(request)):
        return None
    with filter_errors():
        compiled = await compile_soon(expression, kind)
    if compiled.size_bytes > _FREE_FILTER_BYTES and (count := count_objects.get()):
        count(compiled.size_bytes - _FREE_FILTER_BYTES)
    return compiled


def matches(row_filter: CompiledFilter | None, shown: object) -> bool:
    """Whether an API object matches the filter, if there is one. For threads; see `matching`."""
    return row_filter is None or row_filter(shown)


async def matching[T](
    row_filter: CompiledFilter | None,
    rows: Iterable[T],
    show: Callable[[T], object] = lambda row: row,
) -> list[T]:
    """Return the rows whose API objects match the filter, without blocking the event loop.

    Raises `TooLarge` if a text is too long for a regular expression of the filter.
    """
    listed = list(rows)
    if row_filter is None or not listed:
        return listed

    def in_thread(throttle: Throttle) -> list[T]:
        paced = throttle.through(listed, items_per_look=1)
        return [row for row in paced if matches(row_filter, show(row))]

    async def on_loop(listed: list[T]) -> list[T]:
        return [
            row
            async for some in in_slices(listed)
            for row in some
            if matches(row_filter, show(row))
        ]

    return await (in_background(in_thread) if row_filter.is_costly else scheduled(on_loop, listed))


def node_meta(request: ApiRequest) -> dict[str, str]:
    """Return the pairs of the repeatable `?node-meta=k:v`. Without colon, the value is ""."""
    pairs = (given.partition(":") for given in NODE_META.of(request))
    return {key: value for key, _, value in pairs}


def node_choice(request: ApiRequest) -> dict[str, Any]:
    """Return `?node-meta=` and `?near=` (the node to sort by) as keyword arguments for a query."""
    given = NEAR.of(request)
    near = request.agent.node_name if given == NEAR_AGENT else given
    return {"node_meta": node_meta(request), "near": near}

"""Common code of listings: reads the state, filters the items, and adds headers."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, TypeVar, cast

import msgspec

from registry.agent.views.waiting import read_or_wait
from registry.errors import NoPath, RemoteProtocolError
from registry.http.api import (
    JSON_TYPE,
    ApiRequest,
    HttpError,
    ReadResponse,
    encode_json,
    index_headers,
)
from registry.http.errors import to_error
from registry.http.filter import filter_errors
from registry.http.long_responses import set_list
from registry.http.params import FILTER, NEAR, NO_PATH, NODE_META
from registry.server.reading.filters import Predicate, compile_soon
from registry.state.base import Query, ReadResult, Refused

T = TypeVar("T")

#: Value of `?near=` for the responding agent's own node.
NEAR_AGENT = "_agent"


#: The index headers of a read that was refused.
NOTHING_READ = tuple(index_headers(ReadResult(index=0, value=None, known_leader=False)))

CONSISTENCY_NAMES = {"default": "leader", "stale": "stale", "consistent": "consistent"}


async def ask(
    request: ApiRequest, query: Query, *, at_once: bool = False, takes_pages: bool = False
) -> ReadResult:
    """Run a query with the read options of the request.

    `at_once` ignores `?index=` and does not block. With `takes_pages`, a long list is returned as
    `Pages`.
    """
    options = request.options
    if takes_pages:
        options = msgspec.structs.replace(options, takes_pages=True)
    if at_once:
        options = msgspec.structs.replace(options, min_index=0, wait_ms=0)
    try:
        return await read_or_wait(request.agent, query, options)
    except NoPath as error:
        raise refused_read(NO_PATH.error()) from error


async def ask_new(
    request: ApiRequest, query: Query, *, at_once: bool = False, takes_pages: bool = False
) -> ReadResult:
    """Like `ask`, for a query that the former version does not know.

    Servers are upgraded first. While the leader is older, an upgraded one answers from its own
    state, unless the request asks for a consistent read.
    """
    try:
        return await ask(request, query, at_once=at_once, takes_pages=takes_pages)
    except RemoteProtocolError:
        if request.options.mode != "default":
            raise
    options = msgspec.structs.replace(request.options, mode="stale")
    stale = msgspec.structs.replace(request, options=options)
    return await ask(stale, query, at_once=at_once, takes_pages=takes_pages)


def refused_read(error: HttpError) -> HttpError:
    """Return the error with the index headers of an empty result.

    In Consul, a server rejects unknown datacenters and invalid filters, and adds these headers.
    Some clients read the headers first.
    """
    return HttpError(error.status, error.text, NOTHING_READ)


def read_response(query: Query, meta: ReadResult, value: T) -> ReadResponse[T]:
    """Return `value` as JSON with all headers of a read."""
    headers = index_headers(meta)
    if query.tells_consistency:
        headers.append(("X-Consul-Effective-Consistency", CONSISTENCY_NAMES[meta.mode]))
    return ReadResponse(200, encode_json(value), JSON_TYPE, headers, is_json=True)


async def respond(
    request: ApiRequest, query: Query, show: Callable[[Any], T], kind: type | None = None
) -> ReadResponse[list[T]]:
    """Return the items that `query` finds, converted by `show` and filtered by `?filter=`.

    `kind` is the type of the shown items, or None if the listing does not support filters.
    """
    fits = await valid_filter(request, kind)
    render = partial(_listed, query, show, fits)
    return await respond_cached(request, query, render, takes_pages=True)


async def respond_cached(
    request: ApiRequest,
    query: Query,
    render: Callable[[ReadResult], Awaitable[ReadResponse[T]]],
    *,
    takes_pages: bool = False,
) -> ReadResponse[T]:
    """Like `ApiRequest.respond`, with the errors of `ask`."""
    try:
        return cast(
            "ReadResponse[T]", await request.respond(query, render, takes_pages=takes_pages)
        )
    except NoPath as error:
        raise refused_read(NO_PATH.error()) from error


async def _listed(
    query: Query,
    show: Callable[[Any], T],
    fits: Predicate | None,
    meta: ReadResult,
) -> ReadResponse[list[T]]:
    if isinstance(meta.value, Refused):
        raise to_error(meta.value, index_headers(meta))
    response = read_response(query, meta, list[T]())
    matches = None if fits is None else lambda view: fits(msgspec.to_builtins(view))
    await set_list(response, meta.value, show, matches)
    return response


async def ask_filtered(
    request: ApiRequest, query: Query, kind: type | None, *, takes_pages: bool = False
) -> tuple[ReadResult, Predicate | None]:
    """Run a query and compile `?filter=` for `apply_filter`.

    With `takes_pages`, a long list is returned as `Pages`. Raise `HttpError` 500 for an invalid
    filter before reading or blocking. `kind` is the type of the shown items, or None if the
    listing does not support filters.
    """
    fits = await valid_filter(request, kind)
    return await ask(request, query, takes_pages=takes_pages), fits


async def valid_filter(request: ApiRequest, kind: type | None) -> Predicate | None:
    """Like `filter_of`, with the headers of a refused read in its error."""
    try:
        return await filter_of(request, kind) if kind else None
    except HttpError as error:
        raise refused_read(error) from None


async def filter_of(request: ApiRequest, kind: type) -> Predicate | None:
    """Compile `?filter=` for items of a type. Return None if there is no filter."""
    if not (expression := FILTER.of(request)):
        return None
    with filter_errors():
        return await compile_soon(expression, kind)


def apply_filter(fits: Predicate | None, items: Iterable[T]) -> list[T]:
    """Return the items that match the filter, or all items without a filter."""
    if fits is None:
        return list(items)
    return [item for item in items if fits(msgspec.to_builtins(item))]


def node_meta(request: ApiRequest) -> dict[str, str]:
    """Return the pairs of the repeatable `?node-meta=k:v`. Without colon, the value is ""."""
    pairs = (given.partition(":") for given in NODE_META.of(request))
    return {key: value for key, _, value in pairs}


def node_choice(request: ApiRequest) -> dict[str, Any]:
    """Return the fields of a query for `?node-meta=`, and for `?near=`, the node to sort by."""
    given = NEAR.of(request)
    near = request.agent.node_name if given == NEAR_AGENT else given
    return {"node_meta": node_meta(request), "near": near}

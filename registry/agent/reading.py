"""How an agent reads: from a view (a cached result) if possible, otherwise from a server.

Front ends call `read`, or `read_shared` if they do not modify the result. HTTP handlers have
`registry.http.reads`, which builds on this module. `views/DESIGN.md` follows a read to the store.

    options = ReadOptions(mode="stale", max_stale_ms=60_000)
    result = await read(Caller.of(agent, token), query, options, is_cached=True)
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, Generic, NamedTuple, TypeVar

from msgspec import msgpack
from msgspec.structs import replace

from registry.acl.permissions import NO_PERMISSIONS
from registry.agent.caller import Caller
from registry.agent.result_cache import RECENT_S
from registry.agent.views.freshness import Demand
from registry.agent.views.renderings import FromView
from registry.agent.views.view import AGE_S_MIN, View, Views
from registry.agent.views.waiting import wait_at_any_age, wait_while_current
from registry.errors import TokenNotFound, Unavailable
from registry.runtime.background import in_background
from registry.server.views.rows import ROWS_ON_LOOP_MAX, row_decoder
from registry.state.base import DiscoveryQuery, Query, ReadOptions, ReadResult, Refused, T_co
from registry.state.kv import known_index
from registry.state.machine import encode_query
from registry.state.results import result_type

V = TypeVar("V")
T = TypeVar("T")

#: How long a default read waits for the leader if its view has lost contact with the leader.
_LEADER_WAIT_S: Final = AGE_S_MIN
#: Replaces `_LEADER_WAIT_S` once a read has timed out. A working leader still answers in this time.
_OUTAGE_WAIT_S: Final = 0.05


class Found(NamedTuple, Generic[T_co]):
    result: ReadResult[T_co]
    #: Tells whether bytes rendered from the result are still valid. None if a server has answered.
    source: FromView | None = None


async def read(
    caller: Caller, query: Query[T], options: ReadOptions, *, is_cached: bool = False
) -> ReadResult[T]:
    """Return the result of a query, which blocks if `options.min_index` is set.

    With `is_cached`, a query that supports views (`query.cache_policy`) is answered from its view,
    even while the servers are down. `last_contact_ms` then has the result's age. If that age
    exceeds `options.max_stale_ms`, a server has to answer instead. Raises the errors of the
    backend.
    """
    result, source = await read_shared(caller, query, options, is_cached=is_cached)
    if (source is None and not _may_coalesce(query, options)) or type(result.value) is Refused:
        return result
    # The caller may be a plugin, which must not get the view's own lists and dictionaries.
    return replace(result, value=await _copy(type(query), result.value))


async def _copy(kind: type[Query], value: object) -> object:
    if not isinstance(value, list) or len(value) <= ROWS_ON_LOOP_MAX:
        return msgpack.decode(msgpack.encode(value), type=result_type(kind))
    decode = row_decoder(kind)
    return await in_background(
        lambda throttle: [decode(msgpack.encode(row)) for row in throttle.through(value)]
    )


async def read_shared(
    caller: Caller, query: Query[T], options: ReadOptions, *, is_cached: bool = False
) -> Found[T]:
    """Like `read`, without a copy: other readers may have the same value, so do not change it."""

    async def from_view(view: View[T], has_waited: bool) -> Found[T]:
        source = FromView(view, Demand.of(options, is_cached=True))
        return Found(view.result_now(options.mode), source)

    async def from_server(options: ReadOptions) -> Found[T]:
        if not _may_coalesce(query, options):
            return Found(await caller.read(query, options))
        options = replace(options, min_index=0)
        name = encode_query(query), caller.datacenter, caller.token, options
        return Found(await caller.views.calls.together(name, partial(caller.read, query, options)))

    return await route_read(caller, query, options, is_cached, from_view, from_server)


def may_use_view(query: Query, options: ReadOptions) -> bool:
    """Whether a read without `?cached` may use a view. If not, a server always answers it."""
    policy = query.cache_policy
    return policy is not None and bool(options.min_index or policy.outlasts_servers)


async def route_read(
    caller: Caller,
    query: Query[V],
    options: ReadOptions,
    is_cached: bool,
    from_view: Callable[[View[V], bool], Awaitable[T]],
    from_server: Callable[[ReadOptions], Awaitable[T]],
) -> T:
    """Decide where a read waits and who answers it: a view of this agent, or a server.

    A wait on a view happens in this call. Then `from_view` gets the view, and whether the read has
    waited. Otherwise `from_server` gets the options with the remaining wait time, and the read
    waits at the server (`registry.server.reading.reads`).
    """
    is_cached = is_cached and query.cache_policy is not None
    if is_cached and not caller.is_home and isinstance(query, DiscoveryQuery):
        return await _from_other_datacenter(caller, query, options, from_view, from_server)
    if is_cached or _outlasts_servers(query, options):
        # These reads accept an old result, so they stay on their view even in an outage.
        return await _from_view_of_any_age(
            caller, query, options, is_cached, from_view, from_server
        )
    if options.min_index and may_use_view(query, options):
        # A client agent spares the servers this wait, as long as its view is current.
        found = await wait_while_current(caller, query, options)
        return await (from_view(found, True) if isinstance(found, View) else from_server(found))
    return await from_server(options)


async def _from_view_of_any_age(
    caller: Caller,
    query: Query[V],
    options: ReadOptions,
    is_cached: bool,
    from_view: Callable[[View[V], bool], Awaitable[T]],
    from_server: Callable[[ReadOptions], Awaitable[T]],
) -> T:
    """Open the query's view, and wait on it. A server answers if the view cannot."""
    views = caller.views
    token = caller.token
    if not views.covers(query):
        return await from_server(options)
    if (view := views.find(query, token)) is None:
        if not views.is_cacheable(query, token):
            return await from_server(replace(options, min_position=views.position))
        view = await views.open(query, token)
    if not is_cached and _prefers_leader(view, options):
        with suppress(Unavailable, TimeoutError):
            return await _ask_leader(views, view, from_server(replace(options, min_index=0)))
        view = await views.open(query, token)  # the token may have been revoked meanwhile
        # The view answers in place of the leader. Give it a nonzero age, so that the client can
        # tell.
        if not view.age_s:
            aged = replace(view.result, last_contact_ms=int(AGE_S_MIN * 1000))
            view = View(views, query, token, aged)
    sent = options.min_index
    has_waited = sent > 0 and view.result.index <= known_index(view.result, sent)
    if not options.min_index and view.may_lack_own_change():
        view = await view.with_own_changes()
    found = await wait_at_any_age(views, view, options)
    return await (from_view(found, has_waited) if isinstance(found, View) else from_server(found))


async def _from_other_datacenter(
    caller: Caller,
    query: Query[V],
    options: ReadOptions,
    from_view: Callable[[View[V], bool], Awaitable[T]],
    from_server: Callable[[ReadOptions], Awaitable[T]],
) -> T:
    """Answer a cached read of another datacenter. In an outage there, use the last result."""
    at_once = replace(options, min_index=0, wait_ms=0, takes_pages=False)
    last = (await read_cached(caller, query, at_once)).result
    has_waited = last.index <= options.min_index and options.min_index > 0
    if has_waited:
        try:
            return await from_server(options)
        except Unavailable:
            if last.index < options.min_index:
                raise  # our cached result is older than what the caller has seen
        # Pause, so that a watching client does not retry in a tight loop.
        await asyncio.sleep(min(RECENT_S, options.wait_ms / 1000))
        last = (await read_cached(caller, query, at_once)).result
    return await from_view(View(caller.views, query, caller.token, last), has_waited)


def _outlasts_servers(query: Query, options: ReadOptions) -> bool:
    accepts_any_age = options.mode != "consistent" and options.max_stale_ms is None
    return (
        query.cache_policy is not None and query.cache_policy.outlasts_servers and accepts_any_age
    )


def _prefers_leader(view: View, options: ReadOptions) -> bool:
    """Whether to ask the leader before the view, so that a client reads its own writes.

    This applies to default reads, unless they block or name an index that the view has reached.
    """
    may_lag = options.min_index and (options.wait_ms or options.min_index <= view.result.index)
    return options.mode == "default" and not may_lag


async def _ask_leader(views: Views, view: View, asked: Awaitable[T]) -> T:
    """Await `asked`, a read from the leader. Raises `TimeoutError` if `view` should answer instead.

    There is no time limit while the view is current, because a slow leader may only be busy. Once
    the view has lost contact with the leader, the limit is `_LEADER_WAIT_S`. It drops to
    `_OUTAGE_WAIT_S` only after a read has failed too, because the lost contact alone may just mean
    that this agent was frozen.
    """
    if not view.age_s:
        return await asked
    began_s = time.monotonic()
    is_outage = began_s - views.unanswered_at_s < view.age_s
    limit_s = _OUTAGE_WAIT_S if is_outage else _LEADER_WAIT_S
    try:
        async with asyncio.timeout(limit_s):
            found = await asked
    except (Unavailable, TimeoutError):
        # Remember that the leader did not answer, unless the timeout fired far too late: then this
        # agent was frozen, and the leader may be fine.
        if time.monotonic() - began_s < limit_s + AGE_S_MIN:
            views.unanswered_at_s = began_s
        raise
    views.unanswered_at_s = -math.inf
    return found


def _may_coalesce(query: Query, options: ReadOptions) -> bool:
    """Whether identical reads in one loop iteration may share an RPC, as in a mass start."""
    is_alone = options.takes_pages or (options.min_index and options.wait_ms)
    return query.cache_policy is not None and query.cache_policy.outlasts_servers and not is_alone


def has_view(caller: Caller, query: Query) -> bool:
    """Whether the query has a view, so that a cached read counts as a hit."""
    return caller.views.peek(query, caller.token) is not None


async def read_cached(caller: Caller, query: Query[T], options: ReadOptions) -> Found[T]:
    """Like a cached `read_shared`, but uses `ResultCache` for a query that can have no view.

    That is a query for another datacenter, or one whose view was refused. Its last result is then
    still available in an outage.
    """
    views = caller.views
    is_refused = views.covers(query) and not views.is_cacheable(query, caller.token)
    if caller.is_home and not is_refused:
        return await read_shared(caller, query, options, is_cached=True)
    fetch = partial(caller.read, query, replace(options, min_position=views.position))
    result, age_s = await fetch_or_cached(caller, query, fetch, options)
    return Found(with_age(result, age_s))


async def fetch_or_cached(
    caller: Caller, key: object, fetch: Callable[[], Awaitable[T]], options: ReadOptions
) -> tuple[T, float | None]:
    """Return the result of `fetch` and None, or a cached result and its age in seconds.

    See `ResultCache.recent`. A result is reused only for the same token and permissions.
    """
    permissions = None
    if caller.resolver is not None:
        permissions = NO_PERMISSIONS  # bypasses the cache below
        with suppress(TokenNotFound):  # the read may not need the token
            permissions = await caller.resolver.permissions(caller.token, for_cache_hit=True)
    if permissions is NO_PERMISSIONS:
        return await fetch(), None
    name = caller.token, key, caller.datacenter, options
    age_max_s = Demand.of(options).age_s_max
    is_reserved = caller.token in caller.agent.acl.tokens.implicit()
    return await caller.agent.servers.results.recent(
        name, fetch, age_max_s, permissions, is_reserved=is_reserved
    )


def with_age(result: ReadResult[T], age_s: float | None) -> ReadResult[T]:
    """Add the cache age to a result of `fetch_or_cached`, in the same fields that a view uses."""
    if age_s is None or age_s < AGE_S_MIN:
        return result
    age_ms = result.last_contact_ms + int(age_s) * 1000
    return replace(result, known_leader=False, last_contact_ms=age_ms)


async def unless_outage(first: ReadResult, further: Awaitable[T]) -> T | None:
    """Await the optional read `further`, which adds detail to the result `first`.

    If `first` shows an outage, wait only briefly, and return None without an answer.
    """
    if first.known_leader:
        return await further
    with suppress(Unavailable, TimeoutError):
        async with asyncio.timeout(_OUTAGE_WAIT_S):
            return await further
    return None

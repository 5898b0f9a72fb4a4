"""How an agent reads: from a view (a cached result) if possible, otherwise from a server.

`route_of` chooses the route of a read, and `follow_route` takes it. All waits on a view are here.

Front ends call `read`, or `read_shared` if they do not modify the result. HTTP handlers have
`registry.http.reads`, which builds on this module. `views/DESIGN.md` follows a read to the store.

    options = ReadOptions(mode="stale", max_stale_ms=60_000)
    result = await read(Caller.of(agent, token), query, options, is_cached=True)
"""

import asyncio
import enum
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar, cast

from msgspec import msgpack
from msgspec.structs import replace

from registry.acl.permissions import NO_PERMISSIONS
from registry.agent.caller import Caller
from registry.agent.result_cache import RECENT_S
from registry.agent.views.freshness import CURRENT, RequiredFreshness
from registry.agent.views.renderings import FromView
from registry.agent.views.view import AGE_S_MIN, View, Views
from registry.errors import TokenNotFound, Unavailable
from registry.runtime.background import collected
from registry.state.base import LAG_S, DiscoveryQuery, Query, ReadOptions, ReadResult, Refused
from registry.state.kv import KvEntry, known_index
from registry.state.lists.pages import Pages, encode_pages, pages_in
from registry.state.machine import encode_query
from registry.state.results import pages_decoder, result_type

T = TypeVar("T")

#: How long a default read waits for the leader if its view has lost contact with the leader.
_LEADER_WAIT_S: Final = AGE_S_MIN
#: Replaces `_LEADER_WAIT_S` once a read has timed out. A working leader still answers in this time.
_OUTAGE_WAIT_S: Final = 0.05
#: Pause after a wake-up that brought no newer result, to avoid a busy loop.
_ROUND_PAUSE_S: Final = 0.02


class Route(enum.Enum):
    """Where a read waits, and who answers it."""

    #: It is forwarded, and waits at the server (`registry.server.reads.read_runner`).
    SERVER = enum.auto()
    #: It waits on a view, as long as that view is current. That spares the servers the wait.
    CURRENT_VIEW = enum.auto()
    #: It accepts an old result, so it waits on a view even in an outage.
    VIEW = enum.auto()
    #: Like `VIEW`, but unless it blocks, it tries the leader first, to see the client's own writes.
    LEADER_OR_VIEW = enum.auto()
    #: Other datacenters have no views. It waits there, and gets the last result in an outage.
    OTHER_DATACENTER = enum.auto()


def route_of(
    query: Query, options: ReadOptions, *, is_cached: bool, is_home: bool, is_server: bool
) -> Route:
    """Choose the route of a read. `is_home` says that it is for the agent's own datacenter."""
    policy = query.cache_policy
    if policy is None:
        return Route.SERVER
    if is_cached:
        is_remote = not is_home and isinstance(query, DiscoveryQuery)
        return Route.OTHER_DATACENTER if is_remote else Route.VIEW
    if options.mode == "consistent":
        return Route.SERVER
    if policy.outlasts_servers and options.max_stale_ms is None:
        return Route.LEADER_OR_VIEW if options.mode == "default" else Route.VIEW
    # A default read must ask the leader after its wait, so it gains only if many share the view.
    if (
        options.min_index
        and not is_server
        and (options.mode == "stale" or policy.has_many_watchers)
    ):
        return Route.CURRENT_VIEW
    return Route.SERVER


class ViewAnswer[T = object](NamedTuple):
    """The view whose result answers a read."""

    view: View[T]
    has_waited: bool


#: The end of a route: a view's answer, a server's answer, or the options with which the read must
#: still go to a server. Those have the wait time that is left.
type Outcome[T] = ViewAnswer[T] | ReadResult[T] | ReadOptions


class Found[T = Any](NamedTuple):
    result: ReadResult[T]
    #: Tells whether bytes rendered from the result are still valid. None if a server has answered.
    source: FromView | None = None


async def read[T](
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
    return replace(result, value=cast("T", await _copy(type(query), result.value)))


async def _copy(kind: type[Query], value: object) -> object:
    if not isinstance(value, list):
        return msgpack.decode(msgpack.encode(value), type=result_type(kind))
    pages = pages_in(value) or Pages(pages_decoder(kind), await collected(encode_pages(value)))
    return await pages.read_all()


async def read_shared[T](
    caller: Caller, query: Query[T], options: ReadOptions, *, is_cached: bool = False
) -> Found[T]:
    """Like `read`, without a copy: other readers may have the same value, so do not change it."""
    route = route_for(caller, query, options, is_cached)
    outcome = await follow_route(route, caller, query, options)
    if isinstance(outcome, ViewAnswer):
        source = FromView(outcome.view, RequiredFreshness.of(options, is_cached=True))
        return Found(outcome.view.result_now(options.mode), source)
    if isinstance(outcome, ReadOptions):
        return Found(await _ask_server(caller, query, outcome))
    return Found(outcome)


def route_for(caller: Caller, query: Query, options: ReadOptions, is_cached: bool) -> Route:
    """`route_of` for a read on the caller's agent."""
    is_server = caller.agent.config.server
    return route_of(
        query, options, is_cached=is_cached, is_home=caller.is_home, is_server=is_server
    )


async def follow_route[T](
    route: Route, caller: Caller, query: Query[T], options: ReadOptions
) -> Outcome[T]:
    """Do this agent's part of a read, including any wait on a view. Raises what a read raises."""
    match route:
        case Route.SERVER:
            return options
        case Route.CURRENT_VIEW:
            return await _wait_while_current(caller, query, options)
        case Route.VIEW | Route.LEADER_OR_VIEW:
            return await _from_view(caller, query, options, route is Route.LEADER_OR_VIEW)
        case Route.OTHER_DATACENTER:
            return await _from_other_datacenter(caller, query, options)


async def _ask_server[T](caller: Caller, query: Query[T], options: ReadOptions) -> ReadResult[T]:
    if not _may_coalesce(query, options):
        return await caller.read(query, options)
    options = replace(options, min_index=0)
    name = encode_query(query), caller.datacenter, caller.token, options
    return await caller.views.calls.together(name, partial(caller.read, query, options))


async def _wait_while_current[T](
    caller: Caller, query: Query[T], options: ReadOptions
) -> Outcome[T]:
    """On a client agent, let a blocking read wait on a view while that view is current.

    Returns the view if it can answer, which it can only for a stale read without `max_stale`.
    Other reads only wait on the view, and then get the options with which to ask a server. The wait
    also ends early if the view loses contact with the servers, or is behind the caller's index.
    """
    views = caller.views
    token = caller.token
    wait = _Wait(options)
    if (view := views.find(query, token)) is None:
        # Open a view only if there is room. A watcher can wait at a server instead, and must not
        # evict views that are needed in an outage.
        if not (views.has_room() and views.is_cacheable(query, token)):
            return options
        view = await views.open(query, token)
    while view.use(view.result, CURRENT) and not _is_lock(view.result):
        if view.result.index < options.min_index:
            break
        if wait.has_news(view) or wait.is_over:
            # Only a server can enforce `max_stale` exactly.
            if options.max_stale_ms is None and view.meets(RequiredFreshness.of(options)):
                return ViewAnswer(view, has_waited=True)
            break
        await wait.for_change(view)
    return wait.rest()


async def wait_at_any_age[T](
    views: Views, view: View[T], options: ReadOptions
) -> View[T] | ReadOptions:
    """Let a cached blocking read wait on `view`, even in an outage.

    Returns the view, or the options for asking a server if the view cannot answer, for example
    because it is older than `max_stale_ms`, or was evicted from a full table.
    """
    wait = _Wait(options)
    first_index = view.result.index  # if the index falls below this, the state was replaced
    while first_index <= view.result.index and not (wait.has_news(view) or wait.is_over):
        is_behind = view.result.index < options.min_index and not view.age_s
        if not view.use(view.result) or (is_behind and wait.waited_s() >= LAG_S):
            return wait.rest()
        index_resets = view.index_resets
        with suppress(TimeoutError):
            async with asyncio.timeout(LAG_S if is_behind else None):
                await wait.for_change(view)
        wait.is_over |= view.index_resets != index_resets
        if views.peek(view.query, view.token) is None and not views.has_room():
            return wait.rest()  # or the waiters would evict each other's views without end
        view = await views.open(view.query, view.token)
    return view if view.meets(RequiredFreshness.of(options, is_cached=True)) else wait.rest()


def _is_lock(result: ReadResult) -> bool:
    """Whether the result is a held lock. Its readers wait at a server, which counts them."""
    return isinstance(result.value, KvEntry) and bool(result.value.session)


class _Wait:
    """Tracks how much of a blocking read's wait time is left."""

    def __init__(self, options: ReadOptions) -> None:
        self._options = options
        self._now_s = asyncio.get_running_loop().time
        self._began_s = self._now_s()
        self._deadline_s = self._began_s + options.wait_ms / 1000
        self.is_over = not (options.min_index and options.wait_ms)

    def has_news(self, view: View) -> bool:
        return view.result.index > known_index(view.result, self._options.min_index)

    async def for_change(self, view: View) -> None:
        """Wait for a change of the view. If it wakes us without a newer index, pause briefly."""
        with suppress(TimeoutError):
            async with asyncio.timeout_at(self._deadline_s) as limit:
                await view.changed(known_index(view.result, self._options.min_index))
                if not self.has_news(view):
                    await asyncio.sleep(_ROUND_PAUSE_S)
        self.is_over = limit.expired()

    def waited_s(self) -> float:
        return self._now_s() - self._began_s

    def rest(self) -> ReadOptions:
        left_ms = math.ceil((self._deadline_s - self._now_s()) * 1000)
        return replace(self._options, wait_ms=max(0, left_ms))


async def _from_view[T](
    caller: Caller, query: Query[T], options: ReadOptions, tries_leader: bool
) -> Outcome[T]:
    """Open the query's view, and wait on it. A server answers if the view cannot."""
    views = caller.views
    token = caller.token
    sent = options.min_index
    if not views.covers(query):
        return options
    if (view := views.find(query, token)) is None:
        if not views.is_cacheable(query, token):
            return replace(options, min_position=views.position)
        view = await views.open(query, token)
    may_lag = sent and (options.wait_ms or sent <= view.result.index)
    if tries_leader and not may_lag:
        with suppress(Unavailable, TimeoutError):
            asked = _ask_server(caller, query, replace(options, min_index=0))
            return await _ask_leader(views, view, asked)
        view = await _in_place_of_leader(views, query, token)
    has_waited = sent > 0 and view.result.index <= known_index(view.result, sent)
    if not sent and view.may_lack_own_change():
        view = await view.with_own_changes()
    found = await wait_at_any_age(views, view, options)
    return ViewAnswer(found, has_waited) if isinstance(found, View) else found


async def _in_place_of_leader[T](views: Views, query: Query[T], token: str) -> View[T]:
    """Return the view with an age above 0, so that the client can tell who has answered."""
    view = await views.open(query, token)  # the token may have been revoked meanwhile
    if view.age_s:
        return view
    return View(views, query, token, replace(view.result, last_contact_ms=int(AGE_S_MIN * 1000)))


async def _from_other_datacenter[T](
    caller: Caller, query: Query[T], options: ReadOptions
) -> Outcome[T]:
    """Answer a cached read of another datacenter. In an outage there, use the last result."""
    at_once = replace(options, min_index=0, wait_ms=0, takes_pages=False)
    last = (await read_cached(caller, query, at_once)).result
    has_waited = last.index <= options.min_index and options.min_index > 0
    if has_waited:
        try:
            return await caller.read(query, options)
        except Unavailable:
            if last.index < options.min_index:
                raise  # our cached result is older than what the caller has seen
        # Pause, so that a watching client does not retry in a tight loop.
        await asyncio.sleep(min(RECENT_S, options.wait_ms / 1000))
        last = (await read_cached(caller, query, at_once)).result
    return ViewAnswer(View(caller.views, query, caller.token, last), has_waited)


async def _ask_leader[T](views: Views, view: View, asked: Awaitable[T]) -> T:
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
    except Unavailable, TimeoutError:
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


async def read_cached[T](caller: Caller, query: Query[T], options: ReadOptions) -> Found[T]:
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


async def fetch_or_cached[T](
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
    age_max_s = RequiredFreshness.of(options).age_s_max
    is_reserved = caller.token in caller.agent.acl.tokens.implicit()
    return await caller.agent.servers.results.recent(
        name, fetch, age_max_s, permissions, is_reserved=is_reserved
    )


def with_age[T](result: ReadResult[T], age_s: float | None) -> ReadResult[T]:
    """Add the cache age to a result of `fetch_or_cached`, in the same fields that a view uses."""
    if age_s is None or age_s < AGE_S_MIN:
        return result
    age_ms = result.last_contact_ms + int(age_s) * 1000
    return replace(result, known_leader=False, last_contact_ms=age_ms)


async def unless_outage[T](first: ReadResult, further: Awaitable[T]) -> T | None:
    """Await the optional read `further`, which adds detail to the result `first`.

    If `first` shows an outage, wait only briefly, and return None without an answer.
    """
    if first.known_leader:
        return await further
    with suppress(Unavailable, TimeoutError):
        async with asyncio.timeout(_OUTAGE_WAIT_S):
            return await further
    return None

"""Blocking reads that wait on a view, so that they keep no request open at a server.

Both waits return the view if its result answers the read. Otherwise they return the options, with
the time that is left, for an ordinary read. Both raise what a read raises.
"""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress
from typing import Final, TypeVar

from msgspec.structs import replace

from registry.agent.caller import Caller
from registry.agent.views.freshness import CURRENT, Demand
from registry.agent.views.view import View, Views
from registry.state.base import LAG_S, Query, ReadOptions, ReadResult
from registry.state.kv import KvEntry, known_index

T = TypeVar("T")

#: Pause after a wake-up that brought no newer result, to avoid a busy loop.
_ROUND_PAUSE_S: Final = 0.02


async def wait_while_current(
    caller: Caller, query: Query[T], options: ReadOptions
) -> View[T] | ReadOptions:
    """On a client agent, let a blocking read wait on a view while that view is current.

    Returns the view if it can answer, which it can only for a stale read without `max_stale`.
    Other reads only wait on the view, and then get the options with which to ask a server. The wait
    also ends early if the view loses contact with the servers, or is behind the caller's index.
    """
    if caller.agent.config.server or not _may_wait(query, options):
        return options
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
            if options.max_stale_ms is None and view.meets(Demand.of(options)):
                return view
            break
        await wait.for_change(view)
    return wait.rest()


async def wait_at_any_age(
    views: Views, view: View[T], options: ReadOptions
) -> View[T] | ReadOptions:
    """Let a cached blocking read wait on `view`, even in an outage.

    Returns the view, or the options for asking a server if the view cannot answer, for example
    because it is older than `max_stale_ms`.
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
        view = await views.open(view.query, view.token)
    return view if view.meets(Demand.of(options, is_cached=True)) else wait.rest()


def _may_wait(query: Query, options: ReadOptions) -> bool:
    """Whether a blocking read should wait on a view instead of at a server.

    A default read must ask the leader afterwards anyway, so it gains only if many share the view.
    """
    if options.mode == "default":
        return query.cache_policy is not None and query.cache_policy.has_many_watchers
    return options.mode == "stale"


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

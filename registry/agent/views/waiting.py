"""Blocking reads that wait on a view, so that a server holds nothing for them.

Both waits return the view if its result answers the read. Otherwise they return the options, with
the time that is left, for an ordinary read. Both raise what a read raises.
"""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from registry.agent.facade import AgentFacade
from registry.agent.views.freshness import CURRENT, Demand
from registry.agent.views.view import View, Views
from registry.state.base import LAG_S, Query, ReadOptions, ReadResult
from registry.state.kv import KvEntry

#: The pause after a view has woken a read without an answer for it.
_ROUND_PAUSE_S: Final = 0.02


async def wait_while_current(
    agent: AgentFacade, query: Query, options: ReadOptions
) -> View | ReadOptions:
    """Wait for a change on a client agent, with the guarantees of the read's mode.

    The view only answers a stale read without a limit of age. For other reads it tells when to ask
    a server. A server also takes over if the view is not current, or is behind the caller.
    """
    if agent.config.server or not _may_wait(query, options):
        return options
    views, token = agent.views, agent.token
    wait = _Wait(options)
    if (view := views.find(query, token)) is None:
        # Watchers can wait at a server. They must not displace the views that an outage needs, nor
        # those of each other.
        if not (views.has_room() and views.is_cacheable(query, token)):
            return options
        view = await views.open(query, token)
    while view.use(view.result, CURRENT) and not _is_lock(view.result):
        if view.result.index < options.min_index:
            break
        if view.result.index > options.min_index or wait.is_over:
            # Only a server can keep a limit of age exactly.
            if options.max_stale_ms is None and view.meets(Demand.of(options)):
                return view
            break
        await wait.for_change(view)
    return wait.rest()


async def wait_at_any_age(views: Views, view: View, options: ReadOptions) -> View | ReadOptions:
    """Wait like a cached read: the view also answers in an outage, within `max_stale_ms`."""
    wait = _Wait(options)
    first_index = view.result.index  # a lower one is that of another state
    while first_index <= view.result.index <= options.min_index and not wait.is_over:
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
    """A default read is repeated at the leader, so a view only pays if many clients share it."""
    if options.mode == "default":
        return query.kept is not None and query.kept.has_many_watchers
    return options.mode == "stale"


def _is_lock(result: ReadResult) -> bool:
    """Servers count the reads that wait for a lock."""
    return isinstance(result.value, KvEntry) and bool(result.value.session)


class _Wait:
    """The wait time of one read, which begins now."""

    def __init__(self, options: ReadOptions) -> None:
        self._options = options
        self._now_s = asyncio.get_running_loop().time
        self._began_s = self._now_s()
        self._deadline_s = self._began_s + options.wait_ms / 1000
        self.is_over = not (options.min_index and options.wait_ms)

    async def for_change(self, view: View) -> None:
        """Return with an index above that of the read, or after a pause. So no loop spins."""
        with suppress(TimeoutError):
            async with asyncio.timeout_at(self._deadline_s) as limit:
                await view.changed(self._options.min_index)
                if view.result.index <= self._options.min_index:
                    await asyncio.sleep(_ROUND_PAUSE_S)
        self.is_over = limit.expired()

    def waited_s(self) -> float:
        return self._now_s() - self._began_s

    def rest(self) -> ReadOptions:
        left_ms = math.ceil((self._deadline_s - self._now_s()) * 1000)
        return replace(self._options, wait_ms=max(0, left_ms))

"""The views of a server, from its own state.

A write marks views as outdated by their topics, before any client can learn of it. The next `open`
reads the query again. So a view is never behind the state, and one that is not used costs nothing.
"""

from __future__ import annotations

import time
from functools import partial
from typing import Final

from registry.agent.protocols import Backend
from registry.agent.views.cache import CachedView, ViewCache
from registry.agent.views.freshness import ANY_AGE, Demand, may_answer
from registry.agent.views.table import ViewKey
from registry.agent.views.view import View
from registry.server.reading.cache_validator import CacheValidator
from registry.server.views.rows import view_topics
from registry.state.base import Query, ReadOptions, ReadResult
from registry.state.topics import Topic, TopicIndex
from registry.values.recorder import Recorder

_STALE: Final = ReadOptions(mode="stale")


class LocalView(CachedView):
    _views: LocalViews

    def __init__(self, views: LocalViews, query: Query, key: ViewKey, result: ReadResult) -> None:
        super().__init__(views, query, key, result)
        self.topics: tuple[Topic, ...] = ()
        #: The permissions with which `result` was read; None if it is outdated.
        self.permissions: object | None = None

    def _unconfirmed_s(self) -> float:
        return self._views.server.reads.leader_contact("stale")[1] / 1000

    def use(self, result: ReadResult, demand: Demand = ANY_AGE) -> bool:
        server = self._views.server
        if result is not self.result or self.permissions is None:
            return False
        self._views.table.use(self.key, time.monotonic())
        has_permissions = server.permissions_of(self.token) is self.permissions
        is_serving = server.reads.may_answer(_STALE)
        return is_serving and may_answer(demand, "stale", self.age_s, has_permissions)

    def outdate(self) -> None:
        self.permissions = None

    async def changed(self, min_index: int) -> None:
        latest = await self._views.read(self.query, self.token, min_index)
        if latest.index < min_index:
            self.corrections += 1  # the caller's index is of a lost state, so its wait ends
        if latest.index > self.result.index:
            self.outdate()  # an index can rise without a write to the view's topics
        newer = await self._views.open(self.query, self.token)
        if self.is_dropped:
            self.result = newer.result


class LocalViews(ViewCache[LocalView]):
    """Implements `Views` on a server. `backend` is the one of its front ends."""

    def __init__(
        self, backend: Backend, server: CacheValidator, bytes_max: int, recorder: Recorder
    ) -> None:
        super().__init__(backend, bytes_max, recorder)
        self.server = server
        self._by_topic = TopicIndex(LocalView.outdate)
        server.machine.topics.indexes.append(self._by_topic)

    async def _load_once(self, query: Query, key: ViewKey) -> View:
        # A read that has begun may lack a write that the caller knows of.
        return await self._loads.queued(key, partial(self._load, query, key))

    async def _load(self, query: Query, key: ViewKey) -> View:
        token, machine = key[1], self.server.machine
        if (view := self.find(query, token)) is not None:
            return view
        last = self.table.get(key)
        further = () if last is None else query.further_topics(last.result.value)
        topics = view_topics(query, machine.reader, further)
        permissions = self.server.permissions_of(token)
        with machine.topics.waiting(topics) as writes:
            result = await self.read(query, token)
            version = None if permissions is None else await self._version_of(key, result)
        view = self.table.get(key)
        if version is None:
            if view is not None:
                self.table.drop(key)
            return View(self, query, token, result)
        view = view or LocalView(self, query, key, result)
        self._by_topic.remove(view, view.topics)
        self._by_topic.add(view, topics)
        view.result, view.topics = result, topics
        # The leader answers if this server's state is too old or lacks the token.
        is_current = result.mode == "stale" and not writes.event.is_set()
        is_current &= query.further_topics(result.value) == further
        view.permissions = permissions if is_current else None
        self._put(view, version.size)
        if not view.is_dropped:
            self.table.use(key, time.monotonic())
        self._drop_idle()
        return view

    def _dropped(self, view: LocalView) -> None:
        super()._dropped(view)
        view.outdate()
        self._by_topic.remove(view, view.topics)

"""The views of a server, from its own state.

A write marks views as outdated by their topics, before any client can learn of it. The next `open`
reads the query again. So a view is never behind the state, and one that is not used costs nothing.
While agents are still filling the catalog again after a restore, views keep their last result.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, override

from msgspec.structs import replace

from registry.agent.protocols import Backend
from registry.agent.views.cache import CachedView, ViewCache
from registry.agent.views.freshness import ANY_AGE, RequiredFreshness, may_answer
from registry.agent.views.restart_age import RestartAge
from registry.agent.views.table import ViewKey
from registry.agent.views.view import AGE_S_MIN, View
from registry.errors import NoLeader
from registry.raft.shell.reports import NEVER_MS
from registry.server.acl.authorizer import ResolvedToken
from registry.server.reads.cache_validator import CacheValidator
from registry.server.views.rows import view_topics
from registry.state.acl.grants import Grant
from registry.state.base import Query, ReadOptions, ReadResult
from registry.state.topics import Topic, TopicIndex
from registry.values.telemetry.recorder import Recorder

_STALE: Final = ReadOptions(mode="stale")

#: How long the first read after a restart waits for a leader, before it uses the state on disk.
LEADER_WAIT_S = 2.0


class LocalView(CachedView):
    _views: LocalViews

    def __init__(self, views: LocalViews, query: Query, key: ViewKey, result: ReadResult) -> None:
        super().__init__(views, query, key, result)
        self.topics: tuple[Topic, ...] = ()
        #: The permissions with which `result` was read; None if it is outdated.
        self.permissions: object | None = None
        #: Like `permissions`, but not cleared when the view becomes outdated.
        self.read_with: object | None = None
        self.outdated_at_s = time.monotonic()

    @override
    def _unconfirmed_s(self) -> float:
        contact_ms = self._views.server.reads.leader_contact("stale")[1]
        return (contact_ms >= NEVER_MS and self._views.restart_age_s()) or contact_ms / 1000

    @override
    def use(self, result: ReadResult, freshness: RequiredFreshness = ANY_AGE) -> bool:
        server = self._views.server
        if result is not self.result or self.permissions is None:
            return False
        self._views.table.use(self.key, time.monotonic())
        has_permissions = server.permissions_of(self.token) is self.permissions
        is_serving = server.reads.may_answer(_STALE) or bool(self._views.restart_age_s())
        return is_serving and may_answer(freshness, "stale", self.age_s, has_permissions)

    def outdate(self) -> None:
        if self.permissions is not None:
            self.permissions = None
            self.outdated_at_s = time.monotonic()

    @override
    async def changed(self, min_index: int) -> None:
        latest = await self._views.read(self.query, self.token, min_index)
        if latest.index < min_index:
            # End the wait: the caller's index comes from a state that no longer exists.
            self.index_resets += 1
        if latest.index > self.result.index:
            self.outdate()  # an index can rise without a write to the view's topics
        newer = await self._views.open(self.query, self.token)
        if self.is_dropped:
            self.result = newer.result


class LocalViews(ViewCache[LocalView]):
    """Implements `Views` on a server. It reads through the same backend as the front ends."""

    def __init__(
        self,
        backend: Backend,
        server: CacheValidator,
        bytes_max: int,
        recorder: Recorder,
        restart_age: RestartAge | None = None,
        implicit_tokens: Callable[[], list[str]] = lambda: [""],
    ) -> None:
        super().__init__(backend, bytes_max, recorder)
        self.server = server
        self._implicit_tokens = implicit_tokens
        self._by_topic = TopicIndex(LocalView.outdate)
        server.machine.topics.indexes.append(self._by_topic)
        self._restart_age = restart_age
        self._has_waited_in_vain = False

    async def start(self) -> None:
        if self._restart_age is not None:
            await self._restart_age.load()

    def restart_age_s(self) -> float | None:
        """Return the age of the state on disk while this restarted server has not heard a leader.

        Returns None once it has heard one, or if that state must not be used.
        """
        return None if self._restart_age is None else self._restart_age.age_s()

    @override
    def has_stored(self, query: Query, token: str) -> bool:
        return self.restart_age_s() is not None

    @override
    def stored_grant(self, token: str) -> tuple[Grant, float] | None:
        if (age_s := self.restart_age_s()) is None:
            return None
        found = self.server.permissions_of(token)
        grant = found.grant if isinstance(found, ResolvedToken) else None
        return None if grant is None else (grant, time.monotonic() - age_s)

    @override
    def _max_stale_ms(self) -> int | None:
        return NEVER_MS if self._has_waited_in_vain and self.restart_age_s() else None

    @override
    async def read[T](self, query: Query[T], token: str, min_index: int = 0) -> ReadResult[T]:
        if not self._has_waited_in_vain and self.restart_age_s():
            with suppress(NoLeader, TimeoutError):
                async with asyncio.timeout(LEADER_WAIT_S):
                    return await super().read(query, token, min_index)
            self._has_waited_in_vain = True
        result = await super().read(query, token, min_index)
        if result.last_contact_ms < NEVER_MS:
            return result
        if (age_s := self.restart_age_s()) is None:
            return await super().read(query, token)
        return replace(result, last_contact_ms=int(age_s * 1000))

    @override
    def note_own_change(self, service: str) -> None:
        # Only a follower must track the change. The leader has already applied it.
        if not self.server.reads.may_answer(ReadOptions()):
            super().note_own_change(service)

    @override
    async def _load_once[T](self, query: Query[T], key: ViewKey) -> View[T]:
        # Wait for the next read instead of joining a running one, which may miss the caller's own
        # write.
        return await self._loads.queued(key, partial(self._load, query, key))

    async def _load[T](self, query: Query[T], key: ViewKey) -> View[T]:
        token = key[1]
        machine = self.server.machine
        if (view := self.find(query, token)) is not None:
            return view
        last = self.table.get(key)
        further = () if last is None else query.further_topics(last.result.value)
        topics = view_topics(query, machine.reader, further)
        permissions = self.server.permissions_of(token)
        if last is not None and self._is_held(last, permissions):
            age_ms = int(max(AGE_S_MIN, time.monotonic() - last.outdated_at_s) * 1000)
            age_ms += last.result.last_contact_ms
            return View(self, query, token, replace(last.result, last_contact_ms=age_ms))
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
        view.result = result
        view.topics = topics
        # Treat the view as outdated if a write came meanwhile, or if the leader has answered
        # because this server's state is too old or lacks the token.
        is_current = result.mode == "stale" and not writes.event.is_set()
        is_current &= query.further_topics(result.value) == further
        view.read_with = permissions
        view.permissions = permissions if is_current else None
        self._put(view, version.size)
        if not view.is_dropped:
            self.table.use(key, time.monotonic())
        self._drop_idle()
        return view

    def _is_held(self, view: LocalView, permissions: object | None) -> bool:
        """Whether to keep the last result while agents refill the catalog after a restore."""
        reads = self.server.reads
        before = view.read_with
        if not (reads.may_lack_records(view.query) and reads.may_answer(_STALE)):
            return False
        if reads.restored_at_s is None:
            return False  # not a restore, so the view itself was read from the incomplete catalog
        if view.is_overtaken or view.outdated_at_s + AGE_S_MIN < reads.restored_at_s:
            return False  # the view was outdated even before the restore
        if isinstance(permissions, ResolvedToken) and isinstance(before, ResolvedToken):
            return permissions.fingerprint() == before.fingerprint()
        return permissions is before

    @override
    def _own_tokens(self) -> list[str]:
        return self._implicit_tokens()

    @override
    def _dropped(self, view: LocalView) -> None:
        super()._dropped(view)
        view.outdate()
        self._by_topic.remove(view, view.topics)

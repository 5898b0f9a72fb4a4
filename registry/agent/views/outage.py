"""Keeps a client agent's views answering without servers (DESIGN.md, "In an outage").

A view keeps its last result. The results are also saved to a file. If no server answers the first
read after a restart, the view starts from its saved result, and is updated once a server is back.
"""

import asyncio
import math
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, override

from msgspec.structs import replace

from registry.agent.acl.resolver import CACHED_MAX, TokenResolver
from registry.agent.client_backend import ClientBackend
from registry.agent.local.state import LocalState
from registry.agent.views.remote import RemoteView, RemoteViews
from registry.agent.views.saver import CHANGED, CONFIRMED, URGENT, Saver
from registry.agent.views.table import ViewKey
from registry.agent.views.view import AGE_S_MIN, View
from registry.agent.views.views_file import AGE_S_MAX, Known, StoredViews, ViewFile, token_digest
from registry.config.values import AgentConfig
from registry.errors import CatalogCold, NoLeader, RegistryError, WaitedTooLong
from registry.runtime.background import in_background
from registry.runtime.supervisor import supervise
from registry.runtime.tasks import task_group
from registry.server.acl.revalidation import Revalidation
from registry.server.views.messages import Updates
from registry.server.views.rows import Version
from registry.state.acl.grants import PROOFS_MAX, Grant
from registry.state.base import Query
from registry.state.machine import encode_query
from registry.values.telemetry.recorder import Recorder

#: If the views file has a result for a query, the first read waits this long for a connection, and
#: as long again for an answer, before it falls back on that result.
READ_WAIT_S = 1.0
#: The shorter wait for a connection, after an earlier read has timed out.
_OUTAGE_WAIT_S: Final = 0.01


class OutageViews(RemoteViews):
    """`RemoteViews` that survive a restart. Call `start`, then `run` in a task, and last `stop`."""

    _local: LocalState
    _resolver: TokenResolver | None

    def __init__(
        self,
        backend: ClientBackend,
        config: AgentConfig,
        recorder: Recorder,
        data_dir: Path | None,
        cluster_id: Callable[[], str],
    ) -> None:
        super().__init__(backend, config.performance.view_cache_mb << 20, recorder, config.acl)
        self._config = config
        self.cluster_id = cluster_id
        self._file = ViewFile(data_dir) if data_dir and self._is_enabled else None
        #: Results from the agent's last run. A result is dropped here when a view starts from it,
        #: or when its token changes.
        self._stored, self._stored_cluster = StoredViews(), cluster_id()
        self._followed_cluster = cluster_id()
        self._tokens_in_file: set[bytes] = set()
        self._saver = Saver(self._save)
        self._has_waited_in_vain = self._had_adjustments = False
        self._has_had_leader = False  # whether a leader was seen since the subscription last failed
        self._became_live = asyncio.Event()
        self._revalidation = Revalidation(backend, self._held_grants, self._drop_grants)
        self.token_changes.subscribe(self._forget_stored)

    async def start(self, local: LocalState, resolver: TokenResolver | None) -> None:
        """Read the file. `local` and `resolver` are passed here because they are built later."""
        self._local = local
        self._resolver = resolver
        if resolver is not None:
            resolver.grant_changes.subscribe(self._grant_changed)
            resolver.confirmations.subscribe(lambda _: self._saver.request(CONFIRMED))
        if self._file is not None:
            self._stored = await in_background(partial(self._file.read, self._owner()))
            self.position = self._stored.position
            self._tokens_in_file = {*self._stored.views, *self._stored.grants}
            for digest in list(self._stored.grants)[PROOFS_MAX - CACHED_MAX :]:
                self._forget_digest(digest)
            if self._tokens_in_file:
                self._needs_subscription.set()
            local.take_adjustments(self._stored.adjustments)
        local.adjustment_changes.subscribe(self._adjustments_changed)

    @override
    async def run(self) -> None:
        async with task_group() as group:
            group.create_task(supervise(self._saver.run, lambda _: self._saver.request(URGENT)))
            group.create_task(supervise(self._replace_stored, self._replacing_failed))
            if self._resolver is not None:
                group.create_task(supervise(self._revalidation.run))
            await supervise(super().run, self._subscription_failed)

    @override
    async def stop(self) -> None:
        await self._saver.stop()

    # Events of the subscription

    @override
    def _has_new_cluster(self) -> bool:
        before, self._followed_cluster = self._followed_cluster, self.cluster_id()
        return before not in ("", self._followed_cluster)

    @override
    def _take(self, answer: Updates) -> None:
        if answer.has_leader and not self._is_live:
            self._has_waited_in_vain = False
            self._has_had_leader = True
            self._became_live.set()
        super()._take(answer)
        self._saver.request(CONFIRMED)
        for number in dict.fromkeys(each.view for each in answer.updates):
            view = self._by_number.get(number)
            if view and self._resolver and self._resolver.grant_of(view.token) is None:
                # Fetch the token's permissions, because a stored view is kept only together with
                # them.
                self._resolver.prefetch(view.token)

    @override
    def _note_failure(self, server: str, error: Exception) -> None:
        super()._note_failure(server, error)
        if self._has_had_leader:
            self._has_had_leader = False
            self._saver.request(URGENT)

    @override
    def _put(self, view: RemoteView, size: int) -> None:
        if stored := self._stored_now().views:
            stored.get(token_digest(view.token), {}).pop(view.key[0], None)
        if _is_stored(view):
            self._saver.request(CHANGED)
        super()._put(view, size)

    @override
    def _dropped(self, view: RemoteView) -> None:
        super()._dropped(view)
        if _is_stored(view):
            self._saver.request(CHANGED)

    # Stored results

    @override
    def has_stored(self, query: Query, token: str) -> bool:
        return self._stored_result((encode_query(query), token)) is not None

    @override
    async def _load[T](self, query: Query[T], key: ViewKey) -> View[T]:
        if self._stored_result(key) is None:
            return await super()._load(query, key)
        try:
            async with asyncio.timeout(None) as limit, task_group() as group:
                patience = group.create_task(self._end_slow_read(limit))
                view = await super()._load(query, key)
                patience.cancel()
        except (CatalogCold, NoLeader, WaitedTooLong, TimeoutError) as error:
            if (loaded := self.find(query, key[1])) is not None:
                return loaded
            if (known := self._stored_result(key)) is not None:
                return self._begin_with(known, key)
            if not isinstance(error, TimeoutError):
                raise
            return await super()._load(query, key)  # the stored result has gone meanwhile
        return view

    async def _end_slow_read(self, limit: asyncio.Timeout) -> None:
        await asyncio.sleep(_OUTAGE_WAIT_S if self._has_waited_in_vain else READ_WAIT_S)
        if self._servers.is_connected():
            await asyncio.sleep(READ_WAIT_S)
        limit.reschedule(0)

    def _begin_with(self, known: Known, key: ViewKey) -> View[Any]:
        self._has_waited_in_vain = bool(self.silence_s())
        self._terms.setdefault(key[1], known.terms)
        age_s = max(AGE_S_MIN, time.monotonic() - known.current_at_s)
        result = replace(known.result, last_contact_ms=math.ceil(age_s * 1000))
        # An empty digest matches nothing, so the server's first update will have the whole result.
        version = Version(b"", result.index, result.filtered, known.size)
        return self._add(known.query, key, result, version, known.terms, known.position)

    def _stored_result(self, key: ViewKey) -> Known | None:
        """The result from the last run, if there is no view yet and the token may still see it."""
        query, token = key
        known = self._stored_now().views.get(token_digest(token), {}).get(query)
        if known is None or self.table.get(key):
            return None
        terms = known.terms
        latest = self._terms.get(token, known.terms)
        is_outdated = terms.fingerprint and latest.fingerprint and terms != latest
        has_expired = 0 < terms.expires_ms <= time.time() * 1000
        age_s = max(AGE_S_MIN, time.monotonic() - known.current_at_s)
        is_too_old = age_s > min(AGE_S_MAX, self.ages_s_max[terms.has_roles])
        return None if is_outdated or has_expired or is_too_old else known

    # The file

    def _adjustments_changed(self, _: None) -> None:
        self._had_adjustments = True
        self._saver.request(URGENT)

    @override
    def stored_grant(self, token: str) -> tuple[Grant, float] | None:
        found = self._stored_now().grants.get(token_digest(token))
        return found if found and time.monotonic() - found[1] <= AGE_S_MAX else None

    @override
    def age_in_outage_s(self, token: str) -> float | None:
        age_s = super().age_in_outage_s(token)
        # With a stored grant and no live server, assume an outage even before the token has a view.
        return 0.0 if age_s is None and not self._is_live and self.stored_grant(token) else age_s

    def _owner(self) -> str:
        acl = self._config.acl
        policy = acl.default_policy if acl.enabled else "off"
        return f"{self.cluster_id()} {self._config.datacenter} {policy}"

    def _stored_now(self) -> StoredViews:
        if self._stored_cluster != self.cluster_id():
            self._stored, self._stored_cluster = StoredViews(), self.cluster_id()
        return self._stored

    @override
    def _own_tokens(self) -> list[str]:
        return [""] if self._resolver is None else self._resolver.implicit_tokens()

    def _forget_stored(self, token: str) -> None:
        self._forget_digest(token_digest(token))

    def _forget_digest(self, digest: bytes) -> None:
        self._stored.views.pop(digest, None)
        self._stored.grants.pop(digest, None)
        # Rewrite the file only if it has this token, so that unknown tokens cause no disk writes.
        if digest in self._tokens_in_file:
            self._saver.request(URGENT)

    def _grant_changed(self, token: str) -> None:
        stored = self._stored.grants.get(digest := token_digest(token))
        kept = self._resolver.grant_of(token) if self._resolver else None
        if kept is None or (stored and stored[0] != kept[0]):
            self._forget_digest(digest)
        self._revalidation.has_new_grants.set()
        self._saver.request(URGENT if digest in self._tokens_in_file else CHANGED)

    def _held_grants(self) -> dict[bytes, Grant]:
        assert self._resolver is not None
        held = {digest: found[0] for digest, found in self._stored_now().grants.items()}
        for token in self._resolver.known_tokens():
            if found := self._resolver.grant_of(token):
                held[token_digest(token)] = found[0]
        return held

    def _drop_grants(self, digests: set[bytes]) -> None:
        assert self._resolver is not None
        for digest in digests:
            self._forget_digest(digest)
        for token in self._resolver.known_tokens():
            if token_digest(token) in digests:
                self._resolver.forget(token)

    async def _replace_stored(self) -> None:
        """Once a server is back, turn the stored results into live views.

        The file has only digests of tokens, so this works only for tokens that the agent has seen
        in this run. Other results are kept only if their token's grant is stored too, because
        without the grant the agent would never learn that the token was revoked.
        """
        while self._stored.views or self._stored.grants:
            await self._became_live.wait()
            self._became_live.clear()
            tokens = {token_digest(each): each for each in (*self._own_tokens(), *self._terms)}
            views = {it: each for it, each in self._stored_now().views.items() if it in tokens}
            for digest in self._stored.views.keys() - views.keys() - self._stored.grants.keys():
                self._forget_digest(digest)
            self._saver.request(URGENT)
            with suppress(NoLeader, CatalogCold):
                for digest, of_token in views.items():
                    await self._open_all(list(of_token.values()), tokens[digest])
                    self._stored.views.pop(digest, None)

    def _replacing_failed(self, error: Exception) -> None:
        if self._is_live:
            self._became_live.set()

    async def _open_all(self, stored: list[Known], token: str) -> None:
        try:
            for known in stored:
                await self.open(known.query, token)
        except NoLeader, CatalogCold:
            raise
        except RegistryError:  # such as a rate limit: leave the capacity to real requests
            self._forget_stored(token)

    async def _save(self) -> int:
        if (file := self._file) is None or not self.cluster_id():
            return 0
        stored = self._to_store()
        before = self._tokens_in_file
        now = {*stored.views, *stored.grants}
        self._tokens_in_file = now
        if not (before or now or self._had_adjustments):
            return 0
        return await in_background(partial(file.write, self._owner(), stored), is_urgent=True)

    def _to_store(self) -> StoredViews:
        old = self._stored_now()
        stored = StoredViews(self.position, dict(old.views), dict(old.grants))
        stored.adjustments = self._local.adjustments
        stored.reserved = list(map(token_digest, self._own_tokens()))
        by_token: dict[str, dict[bytes, Known]] = {each: {} for each in self._own_tokens()}
        for view in self.table:
            if _is_stored(view) and (known := _known_of(view, self.table.used_at_s(view.key))):
                by_token.setdefault(view.token, {})[view.key[0]] = known
        for token in self._resolver.known_tokens() if self._resolver else ():
            by_token.setdefault(token, {})
        for token, views in by_token.items():
            digest = token_digest(token)
            stored.views[digest] = old.views.get(digest, {}) | views
            if self._resolver and (found := self._resolver.grant_of(token)):
                # A current view proves that its token's permissions were still valid at that time.
                at_s = max([found[1], *(each.current_at_s for each in views.values())])
                stored.grants[digest] = found[0], at_s
        stored.views = {digest: dict(views) for digest, views in stored.views.items() if views}
        return stored


def _is_stored(view: RemoteView) -> bool:
    policy = view.query.cache_policy
    return policy is not None and policy.is_stored and not policy.names_secret(view.query)


def _known_of(view: RemoteView, used_at_s: float) -> Known | None:
    if view.terms is None:
        return None
    return Known(
        view.query, view.result, view.terms, view.position, view.heard_at_s, view.size, used_at_s
    )

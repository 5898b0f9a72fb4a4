"""The views of a client agent, which one subscription to a server keeps current.

A view begins with an ordinary stale read. The subscription then tells the server the digest of the
result, and gets only what has changed. After a switch of servers, it sends the digests of all views
again.

The class also works outside an agent. Each instance needs its own `Pool`, because a connection
carries only one subscription.

    backend = ClientBackend(pool, count=...)
    views = RemoteViews(backend, 128 << 20, NullRecorder())     # run both in tasks
"""

import asyncio
import itertools
import logging
import math
import random
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, override

from registry.agent.client_backend import ClientBackend
from registry.agent.views.cache import CachedView, ViewCache
from registry.agent.views.draft import Draft
from registry.agent.views.freshness import ANY_AGE, RequiredFreshness, may_answer
from registry.agent.views.subscription import Subscription
from registry.agent.views.table import ViewKey
from registry.agent.views.view import AGE_S_MIN, View
from registry.config.values import Acl
from registry.errors import NotFound, PermissionDenied, RegistryError, TokenNotFound
from registry.rpc.faults import error_of
from registry.runtime.backoff import Backoff
from registry.runtime.single_flight import WOKEN_AT_ONCE
from registry.runtime.tasks import result_within
from registry.server.views.messages import Current, Follow, OwnHealth, Piece, TokenTerms, Updates
from registry.server.views.rows import Version
from registry.state.acl.grants import ResolveToken
from registry.state.base import Query, ReadOptions, ReadResult
from registry.values.sizes.bounded_dict import BoundedDict
from registry.values.telemetry.recorder import Recorder
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent.client")

#: Pause before the next server is tried. It is random, so that agents do not all move at once.
BACKOFF: Final = Backoff(0.25, 2.0)

#: After the leader has marked this agent as failed, the agent ignores updates for this time. When a
#: partition heals, the other cut-off agents need as long to reconnect, and until then the catalog
#: shows their instances as critical.
RECOVERY_S = 5.0

#: How long the first view of a token waits to learn when the token expires.
TERMS_WAIT_S: Final = 5.0
_TERMS_MAX: Final = 4096


class _TakenForDead(Exception):
    """The leader has marked this agent's node as failed since the last update."""


def _wake(waiters: deque[asyncio.Future[None]]) -> None:
    """Wake the waiters in batches, because sending all responses at once would stall the loop."""
    for _ in range(min(len(waiters), WOKEN_AT_ONCE)):
        if not (waiter := waiters.popleft()).done():
            waiter.set_result(None)
    if waiters:
        asyncio.get_running_loop().call_soon(_wake, waiters)


class RemoteView(CachedView):
    _views: RemoteViews

    def __init__(
        self,
        views: RemoteViews,
        number: int,
        query: Query,
        key: ViewKey,
        result: ReadResult,
        version: Version,
        terms: TokenTerms | None,
        position: int,
    ) -> None:
        """`terms` describe the token's permissions and expiry. If they are None, the view is not
        served until a server has confirmed it.
        """
        super().__init__(views, query, key, result)
        self.number = number
        self.digest = version.digest
        self.terms = terms
        self.position = position
        self.size = version.size
        #: Whether the current subscription has brought this view up to date.
        self.is_confirmed = False
        #: The id of the cluster from which `result` came; "" if unknown.
        self.cluster = views.cluster_id()
        self.draft: Draft | None = None

    @override
    def _unconfirmed_s(self) -> float:
        since_s = time.monotonic() - self._current_at_s
        return min(since_s, self._views.silence_s()) if self.is_confirmed else since_s

    @override
    def use(self, result: ReadResult, freshness: RequiredFreshness = ANY_AGE) -> bool:
        if result is not self.result or self.is_dropped or (terms := self.terms) is None:
            return False
        if terms.expires_ms and self._left_s() <= 0:
            self._views.table.drop(self.key)
            return False
        self._views.table.use(self.key, time.monotonic())
        trusted_s = self._views.ages_s_max[terms.has_roles]
        return may_answer(freshness, "stale", self.age_s, True, trusted_s)

    def _left_s(self) -> float:
        """The time until the token expires."""
        expires_ms = self.terms.expires_ms if self.terms else 0
        return expires_ms / 1000 - time.time() if expires_ms else math.inf

    @override
    async def changed(self, min_index: int) -> None:
        result = self.result
        was_current = not self.age_s
        while self.result is result and result.index <= min_index and not self.is_dropped:
            if result.index < min_index and not (was_current or self.age_s):
                return  # the outage is over, but the view still lags: let the caller decide
            left_s = self._left_s()
            if was_current and (not self.is_confirmed or self._views.silence_s()):
                left_s = min(left_s, AGE_S_MIN)  # wake up when `age_s` would rise above 0
            if not await self.wait_for_update(None if left_s == math.inf else left_s):
                return

    async def wait_for_update(self, limit_s: float | None) -> bool:
        """Wait until the view is confirmed, changed, dropped or cut off. False on a timeout."""
        waiter = asyncio.get_running_loop().create_future()
        self.waiters[waiter] = None
        try:
            await result_within(waiter, limit_s)
        except TimeoutError:
            return False
        else:
            return True
        finally:
            del self.waiters[waiter]

    def wake_waiters(self) -> None:
        _wake(deque(self.waiters))

    @property
    def is_of_former_cluster(self) -> bool:
        """Whether the servers were replaced since this result was read.

        The view is kept as long as the new servers do not know its token.
        """
        return self.cluster not in ("", self._views.cluster_id())

    def as_follow(self) -> Follow:
        is_former = self.is_of_former_cluster
        return Follow(self.number, self.key[0], self.token, self.digest, self.position, is_former)

    def add(self, piece: Piece) -> None:
        self.draft = self.draft or Draft(self.query, self.result.value)
        self.draft.add(piece)

    def confirm(self, current: Current) -> None:
        version = current.version
        if self.draft is not None:
            self.size = version.size
            self.result = ReadResult(
                index=version.index, value=self.draft.value, mode="stale", filtered=version.filtered
            )
        self.digest, self.position, self.terms = version.digest, current.position, current.terms
        self.draft = None
        self.is_confirmed = True
        self.cluster = self._views.cluster_id()
        self.wake_waiters()

    @property
    def heard_at_s(self) -> float:
        """When the view was last known to be current, on the monotonic clock."""
        return time.monotonic() - self._unconfirmed_s()

    def note_current(self, at_s: float) -> None:
        self._current_at_s = max(self._current_at_s, at_s)


class RemoteViews(ViewCache[RemoteView]):
    """Implements `Views` on a client agent. `run` owns the subscription."""

    def __init__(
        self, backend: ClientBackend, bytes_max: int, recorder: Recorder, acl: Acl | None = None
    ) -> None:
        """`acl` has the limits of the ACL cache, which also hold for views in an outage."""
        super().__init__(backend, bytes_max, recorder)
        self._servers = backend
        #: Returns the id of this agent's cluster; "" if unknown.
        self.cluster_id: Callable[[], str] = str
        #: The highest age at which a view is served, for tokens without and with roles.
        self.ages_s_max = _ages_s_max(acl or Acl())
        self._numbers = itertools.count()
        self._by_number: dict[int, RemoteView] = {}
        self._terms = BoundedDict[str, TokenTerms](_TERMS_MAX)
        self._needs_subscription = asyncio.Event()
        backend.needs_leader_status.subscribe(lambda _: self._needs_subscription.set())
        self._subscription: Subscription | None = None
        #: Whether the server of the subscription has a leader.
        self._is_live = False
        #: Whether `run` has failed, and was not started again yet.
        self._has_failed = False
        self._own_health = OwnHealth()
        self._random = random.Random()

    def silence_s(self) -> float:
        """How long the subscription's server has been silent: normally 0, and infinite if there is
        no subscription or its server has no leader.
        """
        subscription = self._subscription
        return subscription.silence_s() if subscription and self._is_live else math.inf

    @override
    def age_in_outage_s(self, token: str) -> float | None:
        if not self.silence_s():
            return None
        of_token = (each for each in self.table if each.token == token and each.terms is not None)
        return max((each.age_s for each in of_token), default=None)

    # Opening and dropping

    @override
    async def _load_once[T](self, query: Query[T], key: ViewKey) -> View[T]:
        # Share a running read only if no ACL change has arrived since it began (`position`).
        return await self._loads.join((key, self.position), partial(self._load, query, key))

    @override
    async def read[T](self, query: Query[T], token: str, min_index: int = 0) -> ReadResult[T]:
        try:
            return await super().read(query, token, min_index)
        except TokenNotFound:
            if self._terms.pop(token, None) is not None:
                for view in [each for each in self.table if each.token == token]:
                    if not view.is_of_former_cluster:
                        self.table.drop(view.key)
            self.token_changes.publish(token)
            raise

    async def _position_of(self, result: ReadResult, token: str) -> int:
        """Return the log index that a server must have applied before it may update this result."""
        if token and result.mode != "stale":
            # The leader answered, perhaps because our own server does not have the token yet. So
            # also require the index of the token.
            with suppress(RegistryError):
                found = await self.backend.read(ResolveToken(secret=token), ReadOptions(), "")
                return max(result.index, found.index)
        return result.index

    async def _load[T](self, query: Query[T], key: ViewKey) -> View[T]:
        token = key[1]
        began_at = self.position
        result = await self.read(query, token)
        position = await self._position_of(result, token)
        # Never replace an existing view. Even if it cannot be served now, it may be newer than
        # `result`.
        version = None if self.table.get(key) else await self._version_of(key, result)
        is_known = self._subscription is None or self._subscription.can_follow(query)
        if version is None or self.table.get(key) or not is_known or self._has_failed:
            return View(self, query, token, result)
        terms = self._terms.get(token, None if token else TokenTerms())
        if self.position != began_at:
            terms = None  # permissions changed during the read, so a server must confirm the result
        view = self._add(query, key, result, version, terms, position)
        if terms is None and not view.is_dropped:
            await view.wait_for_update(TERMS_WAIT_S)
        return View(self, query, token, result) if view.is_dropped else view

    def _add(
        self,
        query: Query,
        key: ViewKey,
        result: ReadResult,
        version: Version,
        terms: TokenTerms | None,
        position: int,
    ) -> RemoteView:
        position = max(position, self.position)
        view = RemoteView(self, next(self._numbers), query, key, result, version, terms, position)
        self._by_number[view.number] = view
        self._needs_subscription.set()
        if self._subscription is not None:
            self._subscription.follow(view.as_follow())
        self._put(view, version.size)
        return view

    @override
    def _dropped(self, view: RemoteView) -> None:
        super()._dropped(view)
        view.note_current(time.monotonic() - view.age_s)
        view.is_confirmed = False
        view.draft = None
        view.wake_waiters()
        del self._by_number[view.number]
        if self._subscription is not None:
            self._subscription.unfollow(view.number)

    # The subscription

    @override
    async def run(self) -> None:
        self._has_failed = False
        retries = 0
        while True:
            await self._needs_subscription.wait()
            server = await self._servers.wait_for_server()
            began_s = time.monotonic()
            try:
                await self._subscribe(server)
            except _TakenForDead:
                logger.warning("taken for dead, keeping the last answers: seconds=%g", RECOVERY_S)
                await asyncio.sleep(RECOVERY_S)
            except (RegistryError, TimeoutError) as error:
                self._note_failure(server, error)
                if time.monotonic() - began_s > BACKOFF.max_s:
                    retries = 0
                await asyncio.sleep(BACKOFF.pause_s(retries, self._random))
                retries += 1

    def _subscription_failed(self, error: Exception) -> None:
        """Send all reads to the servers until `run` starts again: nothing updates the views."""
        self._has_failed = True
        for view in list(self.table):
            self.table.drop(view.key)

    async def _subscribe(self, server: str) -> None:
        """Keep all views current through one server, until none is needed or the server changes."""
        subscription = Subscription(await self._servers.connect(server), self._random)
        for view in [each for each in self.table if not subscription.can_follow(each.query)]:
            self.table.drop(view.key)  # the next read gets `ServerTooOld`
        if is_new := self._has_new_cluster():
            self.position = 0
        for view in self.table:
            view.position = 0 if is_new else max(view.position, self.position)
            subscription.follow(view.as_follow())
        self._subscription = subscription
        self._recorder.count("views.subscribe")

        def take(answer: Updates) -> bool:
            before, self._own_health = self._own_health, answer.own_health
            if answer.own_health.has_failed_since(before):
                # Forget the node's old health, or the next subscription would raise this again.
                self._own_health = OwnHealth()
                raise _TakenForDead
            self._take(answer)
            if self._servers.servers.current != server:
                return False
            if answer.has_leader:
                self._servers.move_stale_waits()
                if not (self.table or self._servers.has_stale_waits):
                    self._needs_subscription.clear()
            return self._needs_subscription.is_set()

        try:
            await subscription.run(take)
        finally:
            self._stop_being_live(subscription.unheard_s())
            self._subscription = None
            for view in self.table:
                view.is_confirmed = False
                view.draft = None

    def _has_new_cluster(self) -> bool:
        """Whether the servers were replaced since the last call. Their indexes start again."""
        return False

    def _note_failure(self, server: str, error: Exception) -> None:
        logger.debug("subscription ended: server=%s error=%s", server, error)
        # `NotFound` only means that the server has dropped the subscription. It accepts a new one.
        if not isinstance(error, NotFound):
            self._servers.server_failed(server)

    def _take(self, answer: Updates) -> None:
        if answer.has_leader:
            self._is_live = True
            self._drop_idle()
        else:
            self._stop_being_live(answer.last_contact_ms / 1000)
        self.position = max(self.position, answer.acl_index)
        changed: dict[str, TokenTerms] = {}
        for update in answer.updates:
            if (view := self._by_number.get(update.view)) is None:
                continue  # dropped meanwhile
            if isinstance(update, Piece):
                view.add(update)
            elif isinstance(update, Current):
                if update.position < view.position:  # the cluster has lost entries
                    self.position = answer.acl_index
                known = view.terms or self._terms.get(view.token)
                if known and known.fingerprint and known != update.terms:
                    changed[view.token] = update.terms
                view.confirm(update)
                self._terms[view.token] = update.terms
                self._put(view, update.version.size)
                self._recorder.count("views.update")
            else:
                self.table.drop(view.key)
                if isinstance(error_of(update.fault), PermissionDenied):
                    self._terms.pop(view.token, None)
                    changed[view.token] = update.terms
                else:
                    self._refuse(view.key)
        if changed:
            self._suspend_outdated(changed)

    def _suspend_outdated(self, changed: dict[str, TokenTerms]) -> None:
        """Stop serving the views of changed tokens at once, in case their update never arrives."""
        for view in self.table:
            if view.token in changed and view.terms != changed[view.token]:
                view.terms = None
        for token in changed:
            self.token_changes.publish(token)

    def _stop_being_live(self, since_s: float) -> None:
        """Note that the subscription was lost `since_s` ago. The views age from that moment."""
        if self._is_live:
            self._is_live, at_s = False, time.monotonic() - since_s
            for view in self.table:
                if view.is_confirmed:
                    view.note_current(at_s)
                    view.wake_waiters()


def _ages_s_max(acl: Acl) -> tuple[float, float]:
    """Return how long views are served in an outage, for tokens without and with roles.

    Only the down policy "deny" sets a limit.
    """
    if not acl.enabled or acl.down_policy != "deny":
        return math.inf, math.inf
    ttl_ns = min(acl.token_ttl_ns, acl.policy_ttl_ns)
    return ttl_ns / SECOND, min(ttl_ns, acl.role_ttl_ns) / SECOND

"""The subscriptions of client agents: which views each follows, and what it is sent next.

Nothing is queued for an agent. A change only marks its views as due, and their updates are made
when the agent asks for them, with the permissions that the tokens have at that moment.
"""

import asyncio
import math
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from itertools import batched, chain
from typing import Final

from registry.errors import (
    Corrupt,
    NotFound,
    Overloaded,
    RateLimited,
    RegistryError,
    RemoteProtocolError,
)
from registry.rpc.caller import RemoteClient
from registry.rpc.faults import fault_of
from registry.runtime.fairness.budget import Budget, Claim
from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.pacing.backlog import Backlog
from registry.runtime.tasks import is_set_within, task_group
from registry.server.acl.authorizer import Authorizer, ResolvedToken
from registry.server.consensus import Consensus
from registry.server.reads.read_runner import Reads
from registry.server.views.history import pieces, work_of
from registry.server.views.messages import (
    FOLLOWS_MAX,
    HEARTBEAT_S,
    VIEWS_MAX,
    Current,
    Ended,
    Follow,
    FollowCall,
    OwnHealth,
    Piece,
    TokenTerms,
    Update,
    Updates,
)
from registry.server.views.results import Audience, SharedResults
from registry.server.views.rows import NotViewable
from registry.state.acl.grants import PERMISSIONS_TOPIC
from registry.state.acl.tables import acl_index
from registry.state.base import Query, ReadOptions
from registry.state.catalog.records import COMPLETE_TOPIC, get_check
from registry.state.machine import StateMachine, decode_query
from registry.state.recent_changes import LEADERSHIP
from registry.state.topics import ALL, Topic
from registry.values.catalog import PASSING, SERF_CHECK_ID
from registry.values.sizes import limits
from registry.values.telemetry.recorder import Recorder

#: Memory limit of all results and subscriptions. When it is reached, the largest user loses views.
BYTES_MAX: Final = 256 << 20
#: Estimated memory of a subscribed view, in addition to its query and token.
_VIEW_BYTES: Final = 512

#: Size limit of one answer, about two milliseconds of work. Each view counts `_VIEW_BYTES` extra.
ANSWER_BYTES: Final = 96 << 10
#: Subscriptions that answer in one iteration of the event loop.
_WOKEN_PER_ITERATION: Final = 32

#: A subscription ends if its agent asks for no updates this long, as after switching servers.
IDLE_S: Final = 30.0
#: After this long without contact, the server reports that it has no leader.
_CONTACT_MS_MAX: Final = 10_000

#: How often a server that lags behind a view checks whether it has caught up. It polls, because
#: some log entries wake no waiter.
_BEHIND_S: Final = 1.0
#: If even the leader does not reach a view's index in this time, log entries were lost. The view
#: then starts again.
LOST_S: Final = 2.0

#: After permissions change, the views' tokens are checked again: this many per iteration of the
#: event loop, with this pause after all are done.
_TOKENS_PER_ITERATION, _TOKENS_PAUSE_S = 16, 0.1
#: Most concurrent token lookups in the primary datacenter. It leaves room for ordinary requests.
_LOOKUPS_MAX: Final = 64

_STALE: Final = ReadOptions(mode="stale")
_ENDED: Final = "this connection has no subscription"


class _FollowedView:
    """One view of one agent. Implements `Follower`."""

    def __init__(self, subscription: _Subscription, follow: Follow, query: Query) -> None:
        self.subscription = subscription
        self.query = query
        self.id = follow.view
        self.token = follow.token
        self.caller = current_caller.get()
        #: The digest and log index of the agent's result, once it has the updates sent so far.
        self.digest, self.position = follow.digest, follow.position
        self.is_of_former_cluster = follow.is_of_former_cluster
        self.size = _VIEW_BYTES + len(follow.query) + len(follow.token) + len(follow.digest)
        self.followed_at_s = asyncio.get_running_loop().time()
        self.result: Audience | None = None
        #: The permissions with which the query runs, and the permissions of the agent's `token`.
        #: They differ for a prepared query with a token of its own.
        self.resolved: ResolvedToken | None = None
        self.own: ResolvedToken | None = None
        self.terms = TokenTerms()
        self.is_confirmed = False
        self.error: RegistryError | None = None

    def notify(self) -> None:
        self.subscription.mark_due(self)

    def fail(self, error: RegistryError) -> None:
        self.error = error
        self.subscription.leave_result(self)
        self.notify()


class _Subscription:
    """The views of one connection."""

    def __init__(self, hub: Subscriptions, node: str) -> None:
        self._hub = hub
        self._node = node
        self.views: dict[int, _FollowedView] = {}
        self.wake = asyncio.Event()
        self.is_closed = False
        #: The lowest log index that a view in `_behind` waits for this server to apply.
        self.awaited_index = 0
        self._due: OrderedDict[_FollowedView, None] = OrderedDict()
        self._behind: dict[_FollowedView, None] = {}
        #: The remaining updates of a view that did not fit into the last answer.
        self._sending: Iterator[Update] = iter(())
        self._sending_view: _FollowedView | None = None
        self._status: tuple[bool, bool] | None = None
        self._size = 0
        self._memory = Claim(hub.memory, current_caller.get(), self.close)
        #: Ends the subscription if the agent stops asking. None while `next` is running.
        self._expiry: asyncio.TimerHandle | None = self._close_later()

    def _close_later(self) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(IDLE_S, self.close)

    def close(self) -> None:
        self.is_closed = True
        for view in list(self.views.values()):
            self.remove(view)
        self._memory.release()
        if self._expiry is not None:
            self._expiry.cancel()
        self._sending = iter(())
        self._hub.forget(self)
        self.wake.set()

    def add(self, view: _FollowedView) -> None:
        if view.id in self.views or len(self.views) >= VIEWS_MAX:
            raise Overloaded(f"a subscription has {VIEWS_MAX} views at most, each once")
        self.views[view.id] = view
        self._hub.by_token.setdefault(view.token, {})[view] = None
        self.mark_due(view)
        self._size += view.size
        self._memory.resize(self._size)

    def remove(self, view: _FollowedView) -> None:
        self.leave_result(view)
        del self.views[view.id]
        self._due.pop(view, None)
        self._behind.pop(view, None)
        of_token = self._hub.by_token[view.token]
        del of_token[view]
        if not of_token:
            del self._hub.by_token[view.token]
        self._size -= view.size
        if not self.is_closed:
            self._memory.resize(self._size)

    def leave_result(self, view: _FollowedView) -> None:
        if view.result is not None:
            self._hub.results.leave(view, view.result)
            view.result = None
            if view is self._sending_view:
                # Drop the unsent updates: their rows are no longer counted in the memory budget.
                self._sending = iter(())

    def mark_due(self, view: _FollowedView) -> None:
        self._due[view] = None
        self._hub.waking.add(self)

    async def next(self) -> Updates:
        """Wait for updates, for a change of this server's status, or for the heartbeat."""
        if self._expiry is None:
            raise RemoteProtocolError("one call for updates at a time")
        self._expiry.cancel()
        self._expiry = None
        try:
            answer = await self._wait_for_answer()
        except BaseException:
            self.close()  # updates may have been lost, so the agent must subscribe again
            raise
        self._expiry = self._close_later()
        return answer

    async def _wait_for_answer(self) -> Updates:
        now_s = asyncio.get_running_loop().time
        ends_s = now_s() + HEARTBEAT_S
        while not self.is_closed:
            self.wake.clear()
            updates = self._take_updates()
            has_leader, last_contact_ms = self._hub.leader_contact()
            status = has_leader, bool(self._behind)
            if updates or status != self._status or now_s() >= ends_s:
                self._status = status
                acl_index = self._hub.acl_index()
                health = self._hub.health_of(self._node)
                return Updates(
                    updates, has_leader, last_contact_ms, bool(self._behind), acl_index, health
                )
            if self._due:
                self._hub.waking.add(self)
            if not await is_set_within(self.wake, _BEHIND_S if self._behind else ends_s - now_s()):
                if not self._behind:
                    ends_s = now_s()  # a timer may end a little early
                self.retry_behind()
        raise NotFound(_ENDED)

    def retry_behind(self) -> None:
        """Try again to update the views that were ahead of this server's state."""
        self._hub.behind.pop(self, None)
        for view in self._behind:
            self.mark_due(view)

    def _take_updates(self) -> list[Update]:
        updates: list[Update] = []
        size = 0
        while size < ANSWER_BYTES:
            if (update := next(self._sending, None)) is not None:
                updates.append(update)
                size += sum(map(work_of, update.edits)) if type(update) is Piece else 0
            elif self._due:
                self._sending_view = view = self._due.popitem(last=False)[0]
                self._sending = self._updates_of(view)
                size += _VIEW_BYTES
            else:
                break
        # If the loop stopped right after taking a view, send its first update now. An empty answer
        # would leave it waiting for the next heartbeat.
        if not updates and (update := next(self._sending, None)) is not None:
            updates.append(update)
        return updates

    def _updates_of(self, view: _FollowedView) -> Iterator[Update]:
        if view.error is None and self._hub.is_behind(view):
            self._wait_for_state(view)
            return iter(())
        if view.error is None and self._hub.is_held(view):
            # Detach the view, so that it gets no result from the incomplete catalog.
            self.leave_result(view)
            self._behind[view] = None
            return iter(())
        self._behind.pop(view, None)
        if self._hub.awaits_token(view):
            return iter(())  # the next change of permissions marks the view as due again
        view.is_of_former_cluster = False
        try:
            result = self._result_for_token(view)
        except RegistryError as error:
            self.remove(view)
            access = self._hub.access
            resolved = None if access is None else access.resolved(view.token, ignores_token=True)
            return iter([Ended(view.id, fault_of(error), _terms_of(resolved))])
        if result.history is None or not result.reaches(view.position):
            return iter(())  # the running read will mark the view as due again
        version = result.history.content.version
        steps = result.history.steps_from(view.digest)
        if view.is_confirmed and not steps:
            return iter(())
        view.digest = version.digest
        view.is_confirmed = True
        view.position = max(view.position, result.as_of)
        return chain(pieces(view.id, steps), [Current(view.id, version, view.position, view.terms)])

    def _wait_for_state(self, view: _FollowedView) -> None:
        if self not in self._hub.behind or view.position < self.awaited_index:
            self.awaited_index = view.position
        self._behind[view] = self._hub.behind[self] = None

    def _result_for_token(self, view: _FollowedView) -> Audience:
        """The result that the view's token may see now. Raises `PermissionDenied`."""
        if view.error is not None:
            raise view.error
        hub = self._hub
        resolved = None if hub.access is None else hub.access.authorize_read(view.query, view.token)
        # Report the expiry of the agent's token, even if a prepared query runs with another token.
        own = None if hub.access is None else hub.access.resolved(view.token, ignores_token=True)
        if view.result is None or resolved is not view.resolved or own is not view.own:
            result = hub.results.join(view, view.query, resolved, view.token)
            if result is not view.result:
                self.leave_result(view)
            view.result = result
            view.resolved = resolved
            view.is_confirmed = False
            view.own, view.terms = own, _terms_of(own)
            # Require our current log index of any server that the agent switches to, so that it
            # cannot serve this view with older permissions.
            view.position = hub.machine.index
        return view.result


class Subscriptions:
    """The subscriptions of all client agents at one server. Needs `run` in a task."""

    def __init__(
        self,
        machine: StateMachine,
        consensus: Consensus,
        reads: Reads,
        access: Authorizer | None,
        apply_rate_limit: Callable[[object, str], None],
        recorder: Recorder,
    ) -> None:
        """`access` is None while access control is off."""
        self.machine = machine
        self.access = access
        self._consensus = consensus
        self._reads = reads
        self._apply_rate_limit = apply_rate_limit
        self.memory = Budget(BYTES_MAX, "views of agents")
        self.results = SharedResults(machine, reads, self.memory, recorder)
        self.waking = Backlog[_Subscription](lambda each: each.wake.set(), _WOKEN_PER_ITERATION)
        self.by_token: dict[str, dict[_FollowedView, None]] = {}
        #: The subscriptions that wait for the state to reach their `awaited_index`.
        self.behind: dict[_Subscription, None] = {}
        self._by_caller: dict[RemoteClient, _Subscription] = {}
        self._permissions_changed = asyncio.Event()
        #: The error for all views, between a failure of `run` and its restart.
        self._failure: RegistryError | None = None
        machine.topics.listen(self._note_changes)

    def task_failed(self, error: Exception) -> None:
        """End all views until `run` starts again. The agents read without views meanwhile."""
        self._failure = NotViewable("this server cannot update views now")
        for subscription in self._by_caller.values():
            for view in list(subscription.views.values()):
                view.fail(self._failure)
            subscription.wake.set()

    async def run(self) -> None:
        self._failure = None
        async with task_group() as group:
            group.create_task(self.results.run())
            if self.access is not None:
                group.create_task(self._follow_permissions(self.access))
                if self.access.recheck_s < math.inf:
                    group.create_task(self._follow_primary(self.access))
            await self.waking.run()

    def set_gauges(self, recorder: Recorder) -> None:
        counts = [len(each.views) for each in self._by_caller.values() if not each.is_closed]
        recorder.gauge("views.server.subscriptions", len(counts))
        recorder.gauge("views.server.followed", sum(counts))
        recorder.gauge("views.server.results", len(self.results))
        recorder.gauge("views.server.bytes", self.memory.held)

    # The calls

    async def follow(self, caller: RemoteClient, call: FollowCall) -> int:
        """Remove and add views, and return how many were added. Each addition counts as a read."""
        if len(call.follow) > FOLLOWS_MAX:
            raise RemoteProtocolError(f"one call may add {FOLLOWS_MAX} views at most")
        queries = [_viewed_query(each.query) for each in call.follow]
        admitted = call.follow[: self._count_admitted(queries)]
        tokens = dict.fromkeys(each.token for each in admitted)
        tokens |= self._captured_tokens(filter(None, queries))
        errors = {token: await self._preparation_error(token) for token in tokens}
        subscription = self._begin(caller) if call.is_first else self._of(caller)
        for number in call.unfollow:
            if number in subscription.views:  # this server may have ended the view already
                subscription.remove(subscription.views[number])
        for each, query in zip(admitted, queries, strict=False):
            view = _FollowedView(subscription, each, query or Query())
            view.error = errors[each.token] if query else NotViewable("this query has no views")
            view.error = view.error or self._failure
            # Look the subscription up each time, because adding a view may evict it.
            self._of(caller).add(view)
        if self._failure is not None:
            subscription.wake.set()
        return len(admitted)

    def _count_admitted(self, queries: list[Query | None]) -> int:
        """Count the queries that pass before the rate limit is hit. Raises if none passes."""
        for count, query in enumerate(queries):
            try:
                if query is not None:
                    self._apply_rate_limit(query, "stale")
            except RateLimited:
                if not count:
                    raise
                return count
        return len(queries)

    async def next(self, caller: RemoteClient) -> Updates:
        return await self._of(caller).next()

    def _begin(self, caller: RemoteClient) -> _Subscription:
        if caller in self._by_caller:
            self._by_caller[caller].close()
        else:
            caller.on_end.append(lambda: self._by_caller.pop(caller).close())
        self._by_caller[caller] = _Subscription(self, caller.hello.node)
        return self._by_caller[caller]

    def _of(self, caller: RemoteClient) -> _Subscription:
        subscription = self._by_caller.get(caller)
        if subscription is None or subscription.is_closed:
            raise NotFound(_ENDED)
        return subscription

    def forget(self, subscription: _Subscription) -> None:
        self.waking.discard(subscription)
        self.behind.pop(subscription, None)

    # The state of this server

    def leader_contact(self) -> tuple[bool, int]:
        """Whether this server has a leader, and the milliseconds since its last contact."""
        is_known, last_contact_ms = self._reads.leader_contact("stale")
        return is_known and last_contact_ms <= _CONTACT_MS_MAX, last_contact_ms

    def acl_index(self) -> int:
        """The index of the last change of permissions, which may be a restore."""
        if self.access is None:
            return 0
        return min(
            max(acl_index(self.machine.reader), self.machine.index_floor), self.machine.index
        )

    def health_of(self, node: str) -> OwnHealth:
        if (check := get_check(self.machine.reader, node, SERF_CHECK_ID)) is None:
            return OwnHealth()
        return OwnHealth(check.status == PASSING, check.create_index, check.modify_index)

    def is_behind(self, view: _FollowedView) -> bool:
        """Whether this server's state may be older than the result that the agent already has."""
        if not self._reads.may_answer(_STALE):
            return True
        if self.machine.index >= view.position:
            return False
        waited_s = asyncio.get_running_loop().time() - view.followed_at_s
        return not (waited_s > LOST_S and self._consensus.try_lease_read())

    def is_held(self, view: _FollowedView) -> bool:
        """Whether to hold updates back because the catalog is incomplete after a loss of data.

        Updates are not held back if the token's permissions have changed since the last update.
        """
        if not self._reads.may_lack_records(view.query):
            return False
        if self.access is None or view.own is None:
            return True
        now = self.access.resolved(view.token, ignores_token=True)
        return now.fingerprint() == view.own.fingerprint()

    def awaits_token(self, view: _FollowedView) -> bool:
        """Whether to leave the agent's old result in place until its token is created again. This
        applies after the servers were replaced by a new cluster, which lacks the token.

        The anonymous token always exists, so a token without rules counts as lost too.
        """
        if self.access is None or not view.is_of_former_cluster:
            return False
        resolved = self.access.resolved(view.token, ignores_token=True)
        has_rules = resolved.grant is not None and bool(resolved.grant.texts)
        return not has_rules and resolved.permissions.hides_all("service")

    def _note_changes(self, topics: frozenset[Topic]) -> None:
        if COMPLETE_TOPIC in topics:
            for subscription in self._by_caller.values():
                subscription.retry_behind()
        if PERMISSIONS_TOPIC in topics or ALL in topics:
            self._permissions_changed.set()
        if LEADERSHIP in topics:
            for subscription in self._by_caller.values():
                self.waking.add(subscription)
        if self.behind:
            index = self.machine.index
            for subscription in [each for each in self.behind if each.awaited_index <= index]:
                subscription.retry_behind()

    # Tokens

    async def _follow_permissions(self, access: Authorizer) -> None:
        """Schedule updates for views whose token's permissions have changed, until cancelled.

        Agents handle the expiry of tokens themselves.
        """
        while True:
            await self._permissions_changed.wait()
            self._permissions_changed.clear()
            for count, token in enumerate(list(self.by_token), 1):
                self._check_token(access, token)
                if not count % _TOKENS_PER_ITERATION:
                    await asyncio.sleep(0)
            if self.by_token:
                await asyncio.sleep(_TOKENS_PAUSE_S)

    async def _follow_primary(self, access: Authorizer) -> None:
        """Periodically check the views' tokens in the primary datacenter. This is a separate task,
        so that a slow primary does not delay the reaction to local ACL changes."""
        while True:
            await asyncio.sleep(access.recheck_s)
            for tokens in batched(list(self.by_token), _LOOKUPS_MAX, strict=False):
                async with task_group() as group:
                    for token in tokens:
                        group.create_task(self._look_up_token(access, token))

    async def _look_up_token(self, access: Authorizer, token: str) -> None:
        for captured in self._captured_tokens(each.query for each in self.by_token.get(token, ())):
            await self._preparation_error(captured)
        if (error := await self._preparation_error(token)) is None:
            self._check_token(access, token)
        else:
            for view in list(self.by_token.get(token, ())):
                view.fail(error)

    def _captured_tokens(self, queries: Iterable[Query]) -> dict[str, None]:
        tokens = (query.captured_token(self.machine.reader) for query in queries)
        return dict.fromkeys(filter(None, tokens))

    def _check_token(self, access: Authorizer, token: str) -> None:
        resolved = access.resolved(token, ignores_token=True)
        for view in self.by_token.get(token, ()):
            if view.resolved is not resolved:
                view.notify()

    async def _preparation_error(self, token: str) -> RegistryError | None:
        """Look a token up in the primary datacenter, if that is needed."""
        try:
            if self.access is not None and self.access.needs_preparation(token):
                await self.access.prepare(token, ignores_token=False)
        except RegistryError as error:
            return error
        return None


def _terms_of(resolved: ResolvedToken | None) -> TokenTerms:
    if resolved is None or (grant := resolved.grant) is None:
        return TokenTerms()
    return TokenTerms(grant.expires_ms, grant.has_roles, resolved.fingerprint())


def _viewed_query(raw: bytes) -> Query | None:
    """Decode a query, or return None if it cannot have a view or is from a newer version."""
    if len(raw) > limits.BLOCKING_READ.maximum:
        return None
    try:
        query = decode_query(raw)
    except Corrupt:
        return None
    return query if query.cache_policy else None

"""An agent's outbox for the reports in which instances say which release they run.

All instances report right after a release, so the reports of one token and application are sent in
batches. A report is checked again when an instance with its id registers or leaves, and after a
restore. So a report is stored even if its instance registers late, and is sent again if the servers
have lost it.
"""

import asyncio
import logging
import random
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.agent.caller import Caller
from registry.agent.facade import AgentFacade
from registry.agent.reads import read
from registry.errors import Overloaded, PermissionDenied, RegistryError, ServerTooOld, Unavailable
from registry.features.appconfig.serve.instance_lookup import WatchInstances, is_loopback
from registry.features.appconfig.serve.report_command import (
    CHECKED_AT_ONCE,
    STORED_AT_ONCE,
    CheckReports,
    Notice,
    Outcome,
    StoreReports,
)
from registry.features.appconfig.serve.sources_query import Selection
from registry.features.appconfig.tables.reports import NONE_MISSED, MissedVariables, bucket_of
from registry.http.api import ApiRequest
from registry.runtime.backoff import retry_pause_s
from registry.runtime.fairness.budget import Budget, Claim
from registry.runtime.fairness.flow_keys import FlowKey, current_caller
from registry.runtime.supervisor import supervise
from registry.runtime.tasks import is_set_within, task_group
from registry.state.base import ReadOptions

logger = logging.getLogger("registry.appconfig")


#: How long a report is delayed, so that several can be sent together.
LINGER_S: Final = 0.05
#: How long a report is kept unless it is repeated. Blocking reads repeat their report more often
#: than this.
KEPT_S: Final = 900.0
#: The most reports that an agent keeps. Each takes about 1 kB, and at most 8 kB.
KEPT_MAX: Final = 32_768

#: How many times a refused write of reports is retried before the waiting requests fail.
_REFUSALS_MAX: Final = 3
_WATCH_MS: Final = 300_000

#: (token, application). Reports with the same sender are sent together.
_Sender = tuple[str, str]
#: Identifies a report: (sender, instance id, node or "", whether the report is only a fetch).
_Key = tuple[_Sender, str, str, bool]
_Answer = asyncio.Future[Outcome | Exception]


def known_node(agent: AgentFacade, selection: Selection) -> str:
    """Return the instance's node if the client names it or it is registered here; otherwise ""."""
    return selection.node or (agent.node_name if agent.local.service(selection.instance) else "")


def _place(request: ApiRequest, selection: Selection) -> tuple[str, bool]:
    """Return the values for `Notice.node` and `Notice.is_loopback`."""
    node = known_node(request.agent, selection)
    return node, not node and is_loopback(request.client[0])


class _Entry(msgspec.Struct, eq=False):
    key: _Key
    notice: Notice
    claim: Claim
    bucket: int
    missed: MissedVariables = NONE_MISSED
    is_unapplied: bool = False
    made_s: float = 0
    fetched_index: int = 0
    #: The result of the last `CheckReports`. Reset when an instance whose id has the same hash
    #: (`bucket`) registers or leaves.
    outcome: Outcome | None = None
    found_node: str = ""
    checked_index: int = 0
    is_fresh: bool = True  # whether the notice has not been sent since it was made
    sent_release: int = 0
    #: The requests that wait for the outcome of this report.
    answers: list[_Answer] = msgspec.field(default_factory=list)

    @property
    def is_news(self) -> bool:
        """Whether the report surely needs storing, so that `CheckReports` can be skipped.

        That is so if the instance's last report was stored, and it now confirms another release.
        """
        is_known = self.outcome is Outcome.STORED
        return is_known and not self.notice.is_fetch and self.notice.release != self.sent_release

    def take(self) -> Notice:
        """Return the notice with its node and age filled in, and mark it as sent."""
        age_ms = 0 if self.is_fresh else int((time.monotonic() - self.made_s) * 1000) + 1
        self.is_fresh, self.sent_release = False, self.notice.release
        return replace(self.notice, node=self.notice.node or self.found_node, age_ms=age_ms)

    def answer(self, result: Outcome | Exception) -> None:
        while self.answers:
            if not (answer := self.answers.pop()).done():
                answer.set_result(result)


#: Entries with the notices that are being sent for them.
_Batch = list[tuple[_Entry, Notice]]


class Outbox:
    """Holds the latest configuration report of each instance. `run` sends them to the servers."""

    def __init__(self) -> None:
        self._entries: OrderedDict[_Key, _Entry] = OrderedDict()  # the oldest first
        self._budget = Budget(KEPT_MAX, "reports of instances")
        #: The reports waiting to be sent, by sender. Each sender has a `_send_all` task, or is
        #: queued in `_starting` to get one.
        self._due: dict[_Sender, dict[_Entry, None]] = {}
        self._starting: asyncio.Queue[tuple[_Sender, FlowKey]] = asyncio.Queue()
        self._buckets: dict[int, dict[_Entry, None]] = {}
        #: Hash bucket of instance ids -> the index at which an instance last registered or left.
        self._indexes: dict[int, int] = {}
        self._has_new_buckets = asyncio.Event()
        self._rng = random.Random()

    # Receiving

    def fetched(
        self,
        request: ApiRequest,
        selection: Selection,
        release: int,
        digest: str,
        index: int,
        follows_meta: str = "",
    ) -> None:
        """Record that an instance has read its configuration, or a single file if `digest` is "".

        The instance is assumed to reload its configuration if the read is blocking or conditional,
        or if its service has the metadata key `follows_meta`.
        """
        app, profiles, instance, node = selection
        key = (request.token, app), instance, node, True
        old = self._entries.get(key)
        if not digest and old and old.notice.release == release:
            digest = old.notice.digest
        place = _place(request, selection)
        listed = ",".join(profiles)
        follows = bool(request.options.min_index or request.headers.get("if-none-match"))
        if old and old.notice.follows and not follows:
            return
        notice = Notice(
            instance,
            listed,
            release,
            digest,
            True,
            "",
            *place,
            follows=follows,
            follows_meta=follows_meta,
        )
        if entry := self._keep(request, key, notice):
            # Resend even an unchanged report, because the client may have reported something else
            # through another agent meanwhile. Only a repeated blocking read needs no resend.
            is_repeated = entry.fetched_index == index == request.options.min_index
            entry.fetched_index = index
            if not is_repeated:
                self._renew(entry)

    async def confirmed(
        self,
        request: ApiRequest,
        selection: Selection,
        release: int,
        digest: str,
        error: str,
        *,
        rejected: int,
        follows: bool,
        missed: MissedVariables,
        is_unapplied: bool,
    ) -> Outcome:
        """Report a release, and a rejection if there is an `error`. Raises the servers' errors."""
        app, profiles, instance, node = selection
        key = (sender := (request.token, app)), instance, node, False
        if key not in self._entries:
            await request.caller.permissions()  # rejects an unknown token before it takes up space
        listed = ",".join(profiles)
        if fetch := self._entries.get((sender, instance, node, True)):
            self._drop(fetch.key)
            if error and not rejected and fetch.notice.release != release:
                rejected = fetch.notice.release
            if not (digest or listed) and fetch.notice.release == release:
                listed = fetch.notice.profiles
                digest = fetch.notice.digest
        place = _place(request, selection)
        notice = Notice(
            instance,
            listed,
            release,
            digest,
            False,
            error,
            *place,
            follows=follows,
            rejected=rejected,
        )
        if (entry := self._keep(request, key, notice)) is None:
            raise _too_many()
        entry.missed = missed
        entry.is_unapplied = is_unapplied
        entry.answers.append(answer := asyncio.get_running_loop().create_future())
        self._renew(entry)
        result: Outcome | Exception = await answer
        if isinstance(result, Exception):
            raise result
        return result

    def _keep(self, request: ApiRequest, key: _Key, notice: Notice) -> _Entry | None:
        """Store the notice and return its entry, or None if the caller's quota is used up."""
        if entry := self._entries.get(key):
            self._entries.move_to_end(key)
            # The instance may now belong to the application: the new manifest may list its service.
            may_belong = entry.outcome is Outcome.WAITING and notice.release != entry.notice.release
            if may_belong or notice.node != entry.notice.node:
                entry.outcome = None
                entry.found_node = ""
            if notice != entry.notice:
                entry.notice = notice
                entry.fetched_index = 0
        else:
            caller = request.tenant, request.client[0]
            claim = Claim(self._budget, caller, partial(self._drop, key))
            entry = self._entries[key] = _Entry(key, notice, claim, bucket_of(notice.instance))
            self._buckets.setdefault(entry.bucket, {})[entry] = None
            claim.resize(1)
        entry.made_s = time.monotonic()
        return None if entry.claim.is_displaced else entry

    def _drop(self, key: _Key) -> None:
        entry = self._entries.pop(key)
        entry.claim.release()
        self._due.get(key[0], {}).pop(entry, None)
        del self._buckets[entry.bucket][entry]
        if not self._buckets[entry.bucket]:
            del self._buckets[entry.bucket]
        if entry.answers:
            entry.answer(_too_many())

    def _renew(self, entry: _Entry) -> None:
        """Queue a report for sending, unless it is a fetch by an instance that was not found."""
        if entry.answers or entry.outcome not in (Outcome.WAITING, Outcome.AMBIGUOUS):
            entry.is_fresh = True
            self._schedule(entry)

    def _check_again(self, entry: _Entry) -> None:
        entry.outcome = None
        entry.found_node = ""
        if self._entries.get(entry.key) is entry:
            self._schedule(entry)

    def _schedule(self, entry: _Entry) -> None:
        if (sender := entry.key[0]) not in self._due:
            self._due[sender] = {}
            self._starting.put_nowait((sender, current_caller.get()))
        self._due[sender][entry] = None

    # Sending

    async def run(self, agent: AgentFacade) -> None:
        async with task_group() as group:
            group.create_task(
                supervise(partial(self._watch, agent), lambda _: self._has_new_buckets.set())
            )
            while True:
                send = partial(self._send_all, agent, *await self._starting.get())
                group.create_task(supervise(send))

    async def _send_all(self, agent: AgentFacade, sender: _Sender, caller: FlowKey) -> None:
        current_caller.set(caller)
        (token, app), due, failures = sender, self._due[sender], 0
        while due:
            if failures or len(due) < CHECKED_AT_ONCE:
                await asyncio.sleep(retry_pause_s(failures, self._rng) if failures else LINGER_S)
            self._expire()
            entries = list(islice(due, CHECKED_AT_ONCE))
            for entry in entries:
                del due[entry]
            try:
                is_done = await self._send(Caller.of(agent, token), app, entries)
                if not is_done and failures >= _REFUSALS_MAX:
                    self._fail(entries, Unavailable("the servers refuse the report: try again"))
            except Exception as error:  # a client's bad report must not stop the agent
                if not isinstance(error, RegistryError):
                    logger.exception("cannot send reports: application=%s", app)
                self._fail(entries, error)
                is_done = False
            failures = 0 if is_done else failures + 1
        del self._due[sender]

    def _fail(self, entries: list[_Entry], error: Exception) -> None:
        for entry in entries:
            entry.answer(error)
            if isinstance(error, Unavailable):
                self._check_again(entry)
            elif self._entries.get(entry.key) is entry:
                self._drop(entry.key)

    async def _send(self, caller: Caller, app: str, entries: list[_Entry]) -> bool:
        """Send the entries.

        Return False if a write was refused, so that some must be sent again.
        """
        needs_check = not all(each.is_news for each in entries)
        batch = [(each, each.take()) for each in entries]
        if needs_check:
            batch = await self._check(caller, app, batch)
        async with task_group() as group:
            writes = [
                group.create_task(self._write(caller, app, batch[at : at + STORED_AT_ONCE]))
                for at in range(0, len(batch), STORED_AT_ONCE)
            ]
        return all(each.result() for each in writes)

    async def _check(self, caller: Caller, app: str, batch: _Batch) -> _Batch:
        """Ask the servers which notices have to be written, and return these with their nodes."""
        query = CheckReports(
            app=app,
            node=caller.agent.node_name,
            notices=tuple(it for _, it in batch),
            missed=_missed_in(batch),
            unapplied=_unapplied_in(batch),
        )
        result = await _send_at_level(lambda it: read(caller, it, ReadOptions()), query)
        news = []
        for (entry, notice), (outcome, node) in zip(batch, result.value, strict=True):
            # Do not advance `checked_index` if `take` filled in the node from an earlier check: the
            # servers have then not searched the other nodes for the instance.
            if notice.node == entry.notice.node:
                entry.checked_index = result.index
            entry.outcome = outcome
            entry.found_node = node
            # Tie the report to this node, so that an instance elsewhere with the same id does not
            # inherit it.
            if node == caller.agent.node_name:
                entry.notice = replace(entry.notice, node=node, is_loopback=False)
            if entry.bucket not in self._indexes:
                self._has_new_buckets.set()
            elif self._indexes[entry.bucket] > entry.checked_index:
                entry.checked_index = self._indexes[entry.bucket]
                self._check_again(entry)
            if outcome is Outcome.NEW:
                news.append((entry, replace(notice, node=node)))
            elif not entry.is_fresh:
                entry.answer(outcome)
        return news

    async def _write(self, caller: Caller, app: str, batch: _Batch) -> bool:
        command = StoreReports.of(app, *[notice for _, notice in batch])
        command = replace(command, missed=_missed_in(batch), unapplied=_unapplied_in(batch))
        try:
            is_stored = await _send_at_level(caller.write, command) is None
        except PermissionDenied:  # the next `CheckReports` finds out which reports are denied
            is_stored = False
        for entry, notice in batch:
            if not is_stored:
                entry.is_fresh |= not notice.age_ms
                self._check_again(entry)
            elif not entry.is_fresh:
                entry.outcome = entry.outcome and Outcome.STORED
                entry.answer(Outcome.STORED)
        return is_stored

    # Waiting for instances

    async def _watch(self, agent: AgentFacade) -> None:
        await self._has_new_buckets.wait()
        while True:
            self._has_new_buckets.clear()
            self._expire()
            self._indexes = {each: self._indexes.get(each, 0) for each in self._buckets}
            async with task_group() as group:
                following = group.create_task(self._follow(Caller.of(agent, "")))
                await is_set_within(self._has_new_buckets, KEPT_S if self._entries else None)
                await asyncio.sleep(LINGER_S)
                following.cancel()

    async def _follow(self, caller: Caller) -> None:
        query = WatchInstances(buckets=tuple(self._indexes))
        index = 0
        failures = 0
        while query.buckets:
            try:
                result = await read(caller, query, ReadOptions(min_index=index, wait_ms=_WATCH_MS))
            except RegistryError:
                failures += 1
                await asyncio.sleep(retry_pause_s(failures, self._rng))
                continue
            index = result.index
            failures = 0
            for bucket, changed in zip(query.buckets, result.value, strict=True):
                if changed != self._indexes[bucket]:
                    self._note_change(bucket, changed)
            await asyncio.sleep(LINGER_S)

    def _note_change(self, bucket: int, index: int) -> None:
        self._indexes[bucket] = index
        for entry in self._buckets.get(bucket, ()):
            if entry.outcome and entry.checked_index < index:
                self._check_again(entry)

    def _expire(self) -> None:
        limit_s = time.monotonic() - KEPT_S
        while (oldest := next(iter(self._entries.values()), None)) and oldest.made_s < limit_s:
            self._drop(oldest.key)


async def _send_at_level[R: (CheckReports, StoreReports), T](
    send: Callable[[R], Awaitable[T]], request: R
) -> T:
    """Send reports without the fields for which the servers lack the feature level."""
    try:
        return await send(request)
    except ServerTooOld:  # nothing was executed
        if not request.unapplied:
            raise
        return await send(replace(request, unapplied=()))


def _unapplied_in(batch: _Batch) -> tuple[int, ...]:
    return tuple(at for at, (entry, _) in enumerate(batch) if entry.is_unapplied)


def _missed_in(batch: _Batch) -> tuple[MissedVariables, ...]:
    missed = tuple(entry.missed for entry, _ in batch)
    return () if all(each == NONE_MISSED for each in missed) else missed


def _too_many() -> Overloaded:
    return Overloaded("this agent has too many reports of this token: try again later")

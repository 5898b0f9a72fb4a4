"""Reads of this server's own state with the requested consistency, including blocking reads.

`decision.decide` says whether this server may answer. A blocking read then repeats its query after
each change of the query's topics. There is no polling: a sleeping read is one waiter in the hub.
"""

import asyncio
import math
import time
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, cast

from msgspec.structs import replace

from registry.acl.filtered_results import Filtered, FilteringPermissions
from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.calls.syncs import OWN_CHECKS_WAIT_S
from registry.enums import ReadMode
from registry.errors import (
    CatalogCold,
    NoLeader,
    NotLeader,
    PermissionDenied,
    PluginStoreError,
    ServersFrozen,
    StorageError,
    TooLarge,
)
from registry.raft.shell.reports import NEVER_MS
from registry.runtime.single_flight import SingleFlight
from registry.runtime.tasks import is_set_within
from registry.server.acl.authorizer import Authorizer, ResolvedToken
from registry.server.acl.filtered_header import filtered
from registry.server.acl.mixed_cluster import MIXED_MODES, AclModeCheck
from registry.server.catalog_completeness import CatalogCompleteness
from registry.server.consensus import Consensus
from registry.server.long_reads import FirstSlice, answer_on_snapshot, run_query
from registry.server.peers.fair_calls import continue_in_slice
from registry.server.reads.decision import Facts, Step, decide
from registry.server.secrets.keeper import SecretKeeper
from registry.state.acl.grants import PERMISSIONS_TOPIC, ResolveToken
from registry.state.base import LAG_S, Query, ReadOptions, ReadResult
from registry.state.catalog.health import NodeChecks
from registry.state.catalog.queries import NodeServices
from registry.state.catalog.records import COMPLETE_TOPIC, get_node, shows_checks, shows_many_nodes
from registry.state.freeze import GetFreeze
from registry.state.kv import KvGet, known_index
from registry.state.lists.kept import ListReader
from registry.state.lists.pages import Pages
from registry.state.machine import StateMachine, encode_query
from registry.state.memory_query import MemoryQuery
from registry.state.recent_changes import LEADERSHIP
from registry.state.secret_rows import SecretsQuery
from registry.state.subjects import subject_index
from registry.state.topics import Topic, Waiter
from registry.storage.throttled import TakesLong
from registry.values.consul_report import HANDOVER_KEY
from registry.values.sizes import limits
from registry.values.telemetry.publisher import Publisher

#: Wait of a blocking read whose index is ahead of the cluster, as after a loss of data. An
#: immediate answer would put a client that keeps its index into a tight loop.
RESET_WAIT_S = 0.6

#: Longest pause between two runs of an expensive blocking query (`Query.rest_factor`).
REST_MAX_S = 3.0

_FOR_VIEWS = ReadOptions(mode="stale", takes_pages=True)
_OF_ONE_NODE = NodeServices, NodeChecks


def is_fresh_enough(contact_ms: int, options: ReadOptions) -> bool:
    """Whether a server whose last contact to a leader is this old may answer a stale read."""
    # Without any contact to a leader, the age of the state is unknown (section 7).
    return contact_ms <= (NEVER_MS - 1 if options.max_stale_ms is None else options.max_stale_ms)


def _needs_leader(options: ReadOptions) -> bool:
    """Whether a read needs a leader: any non-stale read, or a blocking read with `max_stale`."""
    has_limit = options.max_stale_ms is not None and options.max_stale_ms < NEVER_MS
    return options.mode != "stale" or (has_limit and options.min_index > 0)


def _is_needed_to_unfreeze(query: Query, options: ReadOptions) -> bool:
    is_plan = type(query) is KvGet and query.key == HANDOVER_KEY.encode()
    return (is_plan and options.mode == "stale") or type(query) in (GetFreeze, ResolveToken)


@dataclass(slots=True)
class _BlockingRead[T]:
    """What a blocking read keeps between the runs of its query. Times are the event loop's."""

    query: Query[T]
    options: ReadOptions
    token: str
    began_s: float
    deadline_s: float
    generation: int  # of the state; it changes when the whole state is replaced
    role_topics: tuple[Topic, ...]
    further_topics: tuple[Topic, ...] = ()  # those that only the query's result tells
    ran_s: float = 0.0  # when the last run began
    has_slept: bool = False


def _now_s() -> float:
    return asyncio.get_running_loop().time()


class Reads:
    """Answers queries from one state machine when consensus allows it."""

    def __init__(
        self,
        machine: StateMachine,
        consensus: Consensus,
        *,
        hold_timeout_s: float,
        access: Authorizer | None,
        acl_mode_check: AclModeCheck | None,
        has_own_checks: asyncio.Event | None,
        completeness: CatalogCompleteness | None = None,
        secrets: SecretKeeper | None = None,
    ) -> None:
        """`access` is None while access control is off. Only then `acl_mode_check` matters.

        `has_own_checks` is set once the catalog no longer has this node's check states from before
        a reboot. Without an agent, `has_own_checks` and `completeness` are None.
        """
        self._access = access
        self._secrets = secrets
        self._acl_mode_check = acl_mode_check if access is None else None
        self._machine = machine
        self._freeze_at_start = machine.freeze
        self._reader = machine.reader
        self._first_slice = FirstSlice(machine.reader)
        self._coalesced = SingleFlight()
        self._consensus = consensus
        self._hold_timeout_s = hold_timeout_s
        #: Publishes the error if the store cannot be read. The server must then stop (R-8).
        self.failures = Publisher[Exception]()
        #: The number of sleeping reads, for the metric `rpc.queries_blocking`.
        self.blocking = 0
        self._has_own_checks = has_own_checks
        self._completeness = completeness

    def read[T](
        self, query: Query[T], options: ReadOptions, token: str = ""
    ) -> Coroutine[Any, Any, ReadResult[T]]:
        """Answer `query`; with `options.min_index`, sleep until the index passes `known_index`.

        A blocking read ends when the result changes, at its deadline (with the unchanged answer),
        or when it is cancelled. It also ends when the whole state is replaced, and within a second
        if the leader has not reached its index and may have lost that state.

        Raises `NotLeader` if another server has to answer, also during the wait. Raises `NoLeader`
        if this server could not confirm its leadership within the hold time. Raises
        `PermissionDenied`, also as soon as a waiting token loses its permission.
        """
        if self._access is not None and self._access.key_list_policy:
            query = query.under_key_list_policy()
        answer = self._read_blocking if options.min_index else self._answer
        return answer(query, options, token)

    async def _read_blocking[T](
        self, query: Query[T], options: ReadOptions, token: str
    ) -> ReadResult[T]:
        """Run the query after each change of its topics, until there is a result to return."""
        await self._validate_waiting(query, options, token)
        read = self._begin_blocking(query, options, token)
        while True:
            topics = (*query.topics(self._reader), *read.further_topics, *read.role_topics)
            # Register before the query runs, so that no write can be missed.
            with self._machine.topics.waiting(topics) as waiter:
                result = await self._answer_blocking(read)
                if self._ends_wait(read, result):
                    return result
                awaited = read.further_topics
                read.further_topics = query.further_topics(result.value)
                del result  # free the result before sleeping: thousands of reads may sleep
                if read.further_topics == awaited:
                    await self._sleep(read, waiter)

    def _begin_blocking[T](
        self, query: Query[T], options: ReadOptions, token: str
    ) -> _BlockingRead[T]:
        # Also wake when leadership changes, because a deposed leader that is cut off sees no more
        # writes that could wake the read.
        role = (LEADERSHIP,) if _needs_leader(options) or self._is_client_ahead(options) else ()
        now_s = _now_s()
        deadline_s = now_s + options.wait_ms / 1000
        return _BlockingRead(
            query, options, token, now_s, deadline_s, self._machine.generation, role
        )

    async def _answer_blocking[T](self, read: _BlockingRead[T]) -> ReadResult[T]:
        """Run the query of a blocking read once."""
        is_shared = read.has_slept and read.options.takes_pages
        answer = self._answer_coalesced if is_shared else self._answer
        read.ran_s = _now_s()
        result = await answer(read.query, read.options, read.token)
        if self._has_lost_index(read.options):
            read.deadline_s = min(read.deadline_s, read.ran_s + RESET_WAIT_S)
        return result

    def _ends_wait[T](self, read: _BlockingRead[T], result: ReadResult[T]) -> bool:
        """Whether the result is news for the client, or the wait is over for another reason."""
        is_newer = result.index > known_index(result, read.options.min_index)
        if is_newer and self._access is not None and not (read.has_slept or result.value):
            # Keep blocking if the token can see no key here. The empty listing has the index of the
            # whole KV store, and would return after every write.
            is_newer = not self._access.hides_all(read.query, read.token)
        is_replaced = self._machine.generation != read.generation
        return is_newer or is_replaced or _now_s() >= read.deadline_s

    def _is_client_ahead(self, options: ReadOptions) -> bool:
        """Whether the client's `?index=` is beyond this server's state."""
        return options.min_index > max(self._machine.index, self._machine.index_floor)

    def _has_lost_index(self, options: ReadOptions) -> bool:
        """On the leader: whether the caller's index may date from before a loss of data."""
        if not (self._is_client_ahead(options) and self._consensus.is_leader):
            return False
        return self._completeness is None or self._completeness.may_follow_loss()

    def _lag_limit(self, options: ReadOptions, lag_ends: float) -> float:
        """If this follower is behind the client's index, return `lag_ends`, else infinity.

        Raises `NotLeader` if it is still behind at `lag_ends`, so that the leader answers instead.
        """
        leader_id = self._consensus.leader_id
        if self._consensus.is_leader or not (leader_id and self._is_client_ahead(options)):
            return math.inf
        if _now_s() >= lag_ends:
            raise NotLeader(leader_id)
        return lag_ends

    async def _validate_waiting(self, query: Query, options: ReadOptions, token: str) -> None:
        """Raise `TooLarge` if a blocking query is too large, or waits for a key or name that is too
        long ever to be written."""
        limits.BLOCKING_READ.validate(len(encode_query(query)))
        try:
            limits.validate_sizes(query)
        except TooLarge:
            if not (await self._answer(query, options, token)).value:
                raise  # allowed only if the long name exists, as after importing Consul's snapshot

    async def _sleep[T](self, read: _BlockingRead[T], data: Waiter) -> None:
        """Wait for a change of the topics, or for the deadline. A costly query pauses first."""
        wakes_s = min(read.deadline_s, self._lag_limit(read.options, read.began_s + LAG_S))
        now_s = _now_s()
        rest_s = (now_s - read.ran_s) * read.query.rest_factor if read.has_slept else 0
        read.has_slept = True
        self.blocking += 1
        try:
            if rest_s > 0:
                await asyncio.sleep(min(rest_s, read.deadline_s - now_s, REST_MAX_S))
            if self._access is None:
                await is_set_within(data.event, wakes_s - _now_s())
            else:
                await self._sleep_while_allowed(self._access, read.query, read.token, data, wakes_s)
        finally:
            self.blocking -= 1

    async def _sleep_while_allowed(
        self, access: Authorizer, query: Query, token: str, data: Waiter, deadline: float
    ) -> None:
        """Wait for the query's topics, and check the token when permissions change or it expires.

        The query does not run for that: otherwise each login would repeat all blocking reads.
        """
        now_s = asyncio.get_running_loop().time
        first = access.authorize_read(query, token)
        with self._machine.topics.waiting((*data.topics, PERMISSIONS_TOPIC)) as either:
            while not data.event.is_set() and now_s() < deadline:
                resolved = access.authorize_read(query, token)
                if resolved is not first and query.wakes_on_new_permissions:
                    return
                either.event.clear()
                left_s = min(deadline - now_s(), resolved.left_s(), access.recheck_s)
                await is_set_within(either.event, left_s)
                await access.prepare_read(query, token)

    async def _answer_coalesced[T](
        self, query: Query[T], options: ReadOptions, token: str
    ) -> ReadResult[T]:
        """Run the query once for all readers that one change has woken, such as many agents."""
        name = encode_query(query), options.mode, options.max_stale_ms, token
        result = await self._coalesced.together(name, lambda: self._answer(query, options, token))
        if isinstance(result.value, Pages):  # each reader needs a copy: pages are read only once
            return replace(result, value=cast("T", result.value.copy()))
        return result

    async def read_as[T](
        self, query: Query[T], resolved: ResolvedToken | None, token: str
    ) -> ReadResult[T]:
        """A stale read with permissions that the caller has checked. Secrets stay encrypted."""
        assert (resolved is None) == (self._access is None), "access control needs permissions"
        return await self._answer(query, _FOR_VIEWS, token, resolved)

    async def _answer[T](
        self, query: Query[T], options: ReadOptions, token: str, given: ResolvedToken | None = None
    ) -> ReadResult[T]:
        """Do what `decide` says, then run the query. `given` spares the check of the token."""
        access = self._access if given is None else None
        while True:
            mode = options.mode
            done: set[Step] = set()
            while (
                step := decide(self._facts(query, options, token, access), done)
            ) is not Step.ANSWER:
                mode = await self._take(step, query, options, token) or mode
                # The wait for the catalog is long, so the earlier steps must be taken again.
                done = {Step.WAIT_FOR_CHECKS} if step is Step.WAIT_FOR_CATALOG else {*done, step}
            generation = self._machine.generation
            try:
                resolved = given if access is None else access.authorize_read(query, token)
                result = await self._result(query, options, token, resolved, mode)
            except PluginStoreError:
                raise  # a caller's input may cause it, and a failed read changes nothing
            except StorageError as cause:
                self.failures.publish(cause)
                raise
            if self._machine.generation == generation:
                return result
            # The whole state was replaced during the read, so read again.

    def _facts(
        self, query: Query, options: ReadOptions, token: str, access: Authorizer | None
    ) -> Facts:
        return Facts(
            is_leader=self._consensus.is_leader,
            lacks_access_control=options is not _FOR_VIEWS and self._lacks_access_control(),
            has_outdated_checks=self._has_outdated_checks(query, options),
            may_be_behind=options.mode == "consistent" or not self._is_current(options),
            is_handed_over=self._is_handed_over(options)
            and not _is_needed_to_unfreeze(query, options),
            needs_token=access is not None and access.needs_preparation(token),
            is_catalog_incomplete=self.may_lack_records(query)
            and self._waits_while_incomplete(query, options),
        )

    async def _take(
        self, step: Step, query: Query, options: ReadOptions, token: str
    ) -> ReadMode | None:
        """Wait or raise. The barrier returns the consistency that it has proved."""
        match step:
            case Step.FORWARD:
                raise NotLeader(self._consensus.leader_id)
            case Step.REFUSE_TOKEN:
                raise PermissionDenied(MIXED_MODES)
            case Step.REFUSE_AS_FROZEN:
                raise ServersFrozen()
            case Step.WAIT_FOR_CHECKS:
                assert self._has_own_checks is not None
                await self.read_barrier(options)  # the agent cannot write before there is a leader
                await is_set_within(self._has_own_checks, OWN_CHECKS_WAIT_S)
            case Step.WAIT_FOR_BARRIER:
                mode = await self.read_barrier(options)
                if mode == "consistent" and not options.min_index:
                    await continue_in_slice(query)
                return mode
            case Step.WAIT_FOR_TOKEN:
                assert self._access is not None
                await self._access.prepare_read(query, token)
            case Step.WAIT_FOR_CATALOG:
                await self._wait_until_complete()
        return None

    async def _result[T](
        self,
        query: Query[T],
        options: ReadOptions,
        token: str,
        resolved: ResolvedToken | None,
        mode: ReadMode,
    ) -> ReadResult[T]:
        """Run the query, and return what the token may see of its result."""
        permissions = None if resolved is None else FilteringPermissions(resolved.permissions)
        # Read this index before any await, so that it matches the result.
        own_index = subject_index(self._reader, query)
        value: Any  # mypy does not narrow `T` by the class of the query
        index, value = await self._run(query, options, resolved, permissions)
        if options is not _FOR_VIEWS:
            if resolved and self._access and type(query) is ResolveToken:
                value = self._access.for_agent(value)
            elif self._secrets and isinstance(query, SecretsQuery):
                assert resolved or not self._access, "access control needs permissions"
                allowed = resolved.permissions if resolved else ALL_PERMISSIONS
                value = await self._secrets.revealed(value, allowed)
        hidden = Filtered.NO
        if permissions is not None:
            hidden = filtered(query, permissions, token, is_empty=not value)
        # An empty answer's index must not reveal whether a hidden record exists.
        if own_index is not None and (value or hidden is Filtered.NO):
            index = own_index
        known_leader, last_contact_ms = self.leader_contact(mode)
        return ReadResult(
            index=max(index, self._machine.index_floor),
            value=value,
            known_leader=known_leader,
            last_contact_ms=last_contact_ms,
            mode=mode,
            filtered=hidden,
        )

    async def _run[T](
        self,
        query: Query[T],
        options: ReadOptions,
        resolved: ResolvedToken | None,
        permissions: Permissions | None,
    ) -> tuple[int, T]:
        """Run the query on the state as it is now, and return its index and value."""
        if isinstance(query, MemoryQuery):
            if resolved is None or permissions is None:
                return query.find(self._machine, self._consensus.cluster_id)
            # Make the id depend on the permissions, so that a client that follows changes starts
            # over when its permissions change.
            view_id = self._consensus.cluster_id + resolved.fingerprint()
            return query.find_as(permissions, self._machine, view_id)
        takes_pages = options.takes_pages
        if not query.is_slow:
            self._first_slice.begin()
            lists = self._machine.lists
            reader = ListReader(lists, lists.written.index, self._first_slice)
            with suppress(TakesLong):
                return run_query(query, permissions, reader, takes_pages=takes_pages)
        # This takes the snapshot in the same loop iteration as the consistency check, so that the
        # check holds for it.
        return await answer_on_snapshot(
            query, self._machine, takes_pages=takes_pages, permissions=permissions
        )

    def leader_contact(self, mode: ReadMode) -> tuple[bool, int]:
        """`known_leader` and `last_contact_ms` of an answer that is given now."""
        if mode != "stale":
            return True, 0
        return bool(self._consensus.leader_id), self._consensus.last_contact_ms()

    # The facts about whether this server may answer. `read` and the response cache both use them.

    def may_answer(self, options: ReadOptions) -> bool:
        """Whether `read` would answer from the local state at once, if the token allows it.

        A consistent read also needs its quorum round.
        """
        facts = Facts(
            lacks_access_control=self._lacks_access_control(),
            may_be_behind=not self._is_current(options),
            is_handed_over=self._is_handed_over(options),
        )
        return decide(facts) is Step.ANSWER

    def _has_outdated_checks(self, query: Query, options: ReadOptions) -> bool:
        if self._has_own_checks is None or self._has_own_checks.is_set():
            return False
        # Updating the checks needs a leader, so reads that accept data of any age do not wait.
        may_wait = options.max_stale_ms != NEVER_MS and not self._machine.freeze.is_on
        return may_wait and shows_checks(query.topics(self._reader))

    def _is_handed_over(self, options: ReadOptions) -> bool:
        if (freeze := self._machine.freeze).stage != "handed-over":
            return False
        # Consul's servers have taken over. Still allow stale reads, but not after a restart: the
        # state may then be days old, with tokens that were revoked since.
        return _needs_leader(options) or freeze == self._freeze_at_start

    @property
    def restored_at_s(self) -> float | None:
        """If a restore has left the catalog incomplete, return the restore's monotonic time."""
        return None if self._completeness is None else self._completeness.restored_at_s

    def may_lack_records(self, query: Query) -> bool:
        """Whether the query reads the catalog while that is incomplete after a loss of data."""
        return (
            self._completeness is not None
            and self._completeness.is_incomplete
            and self._reads_catalog(query)
        )

    async def _wait_until_complete(self) -> None:
        """Wait until the agents have refilled the catalog. Raises `CatalogCold` on timeout."""
        ends_s = time.monotonic() + self._hold_timeout_s
        while self._completeness is not None and self._completeness.is_incomplete:
            with self._machine.topics.waiting((COMPLETE_TOPIC,)) as changed:
                if not await is_set_within(changed.event, ends_s - time.monotonic()):
                    raise CatalogCold

    def _waits_while_incomplete(self, query: Query, options: ReadOptions) -> bool:
        if options is _FOR_VIEWS:
            return False  # a read for a view, whose subscription does the waiting
        # Agents read their own node in order to refill the catalog, so they must not wait.
        if isinstance(query, _OF_ONE_NODE):
            return options.mode == "stale" and get_node(self._machine.reader, query.node) is None
        return True

    def _reads_catalog(self, query: Query) -> bool:
        topics = query.topics(self._machine.reader)
        return isinstance(query, _OF_ONE_NODE) or shows_many_nodes(topics)

    async def read_barrier(self, options: ReadOptions) -> ReadMode:
        """Wait until the local state is current enough. Returns the mode of the answer."""
        if options.mode != "consistent" and self._is_current(options):
            return options.mode
        try:
            # Hold the read until this leader may answer.
            async with asyncio.timeout(self._hold_timeout_s):
                await self._consensus.read_barrier(options.mode == "consistent")
        except TimeoutError as error:
            raise NoLeader(self._consensus.outage) from error
        return "default" if options.mode == "stale" else options.mode

    def _is_current(self, options: ReadOptions) -> bool:
        if options.mode == "stale":
            if options.min_position and self._machine.index < options.min_position:
                return False
            is_empty = not (self._machine.applied_index or self._consensus.is_leader)
            if is_empty or self._machine.is_restoring:
                return False  # an empty or half restored state cannot serve even stale reads
            return is_fresh_enough(self._consensus.last_contact_ms(), options)
        return self._consensus.try_lease_read()

    def _lacks_access_control(self) -> bool:
        if (others := self._acl_mode_check) is None:
            return False
        return others.must_deny() if self._consensus.is_leader else not others.allow_stale_reads()

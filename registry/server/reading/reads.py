"""Reads of this server's own state with the requested consistency, including blocking reads.

A read is a loop: check that this server may answer, run the query, then answer or sleep until one
of the query's topics changes. There is no polling: a sleeping read is one waiter in the topic hub.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Coroutine, Iterable
from functools import partial
from typing import Any, TypeVar

from msgspec.structs import replace

from registry.acl.filtering import Filtered, FilteringPermissions
from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.calls.syncs import OWN_CHECKS_WAIT_S
from registry.enums import ReadMode
from registry.errors import (
    CatalogCold,
    NoLeader,
    NotLeader,
    PluginStoreError,
    RegistryError,
    ServersFrozen,
    StorageError,
    TooLarge,
)
from registry.raft.shell.reports import NEVER_MS
from registry.runtime.background import in_background
from registry.runtime.single_flight import SingleFlight
from registry.runtime.tasks import is_set_within
from registry.server.acl.authorizer import Authorizer, ResolvedToken
from registry.server.acl.filtering import filtered
from registry.server.acl.mixed import AclModeCheck
from registry.server.cold_catalog import ColdCatalog
from registry.server.consensus import Consensus
from registry.server.long_reads import FirstSlice, TakesLong, answer_listing, answer_on_snapshot
from registry.server.peers.fair_calls import continue_in_turn
from registry.server.reading.catalog_lists import CheckLists, NodeList, ServiceList
from registry.server.reading.folder_listings import FolderListings
from registry.server.reading.list_cache import ListCache
from registry.server.reading.query_cache import QueryCache
from registry.state.acl.grants import PERMISSIONS_TOPIC, ResolveToken
from registry.state.base import LAG_S, Listing, Query, ReadOptions, ReadResult
from registry.state.catalog.health import ChecksInState, NodeChecks
from registry.state.catalog.queries import NodeServices
from registry.state.catalog.records import WARM_TOPIC, get_node, shows_checks, shows_many_nodes
from registry.state.freeze import GetFreeze
from registry.state.kv import KvGet, known_index
from registry.state.machine import StateMachine, encode_query
from registry.state.memory_query import MemoryQuery
from registry.state.pages import Pages
from registry.state.recent import LEADERSHIP
from registry.state.secret_rows import SecretsQuery
from registry.state.subjects import subject_index
from registry.state.topics import Topic, Waiter
from registry.values.consul_report import HANDOVER_KEY
from registry.values.reporting.publisher import Publisher
from registry.values.sizes import limits

T = TypeVar("T")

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


async def _from_cache(
    cache: QueryCache, query: Query, options: ReadOptions, permissions: Permissions
) -> tuple[int, Any] | None:
    """Return index and value from the cache, or None (without suspending) on a miss."""
    if (cache.shares_rows and not options.takes_pages) or not cache.covers(query, permissions):
        return None
    found = await cache.find(query, permissions)
    if found is None or not isinstance(pages := found[1], Pages):
        return found
    if len(pages.pieces) <= 1:
        return found[0], list(pages.rows())  # a short list needs no work in the background
    return found if options.takes_pages else (found[0], await in_background(pages.read_all))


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
        caches: Iterable[QueryCache] = (),
        cold: ColdCatalog | None = None,
    ) -> None:
        """`access` is None while access control is off. Only then `acl_mode_check` matters.

        `has_own_checks` is set once the catalog no longer has this node's check states from before
        a reboot. Without an agent, `has_own_checks` and `cold` are None.
        """
        self._access = access
        self._acl_mode_check = acl_mode_check if access is None else None
        self._machine = machine
        self._freeze_at_start = machine.freeze
        self._reader = machine.reader
        self._first_slice = FirstSlice(machine.reader)
        lists = ListCache(machine, self._first_slice)
        catalog = NodeList(machine), CheckLists(machine), ServiceList(machine)
        own_caches = lists, FolderListings(machine), *catalog
        self._caches = {kind: cache for cache in (*own_caches, *caches) for kind in cache.kinds}
        self._coalesced = SingleFlight()
        self._consensus = consensus
        self._hold_timeout_s = hold_timeout_s
        #: Publishes the error if the store cannot be read. The server must then stop (R-8).
        self.failures = Publisher[Exception]()
        #: The number of sleeping reads, for the metric `rpc.queries_blocking`.
        self.blocking = 0
        self._has_own_checks = has_own_checks
        self._cold = cold

    def read(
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
        if (error := self._acl_mode_error()) is not None:
            raise error
        if self._access is not None and self._access.key_list_policy:
            query = query.under_key_list_policy()
        answer = self._read_blocking if options.min_index else self._answer
        return answer(query, options, token)

    async def _read_blocking(
        self, query: Query[T], options: ReadOptions, token: str
    ) -> ReadResult[T]:
        """Run the query after each change of its topics, until there is a result to return."""
        await self._validate_waiting(query, options, token)
        now_s = asyncio.get_running_loop().time
        deadline = now_s() + options.wait_ms / 1000
        lag_ends = now_s() + LAG_S
        generation = self._machine.generation
        has_slept = False
        # Also wake when leadership changes, because a deposed leader that is cut off sees no more
        # writes that could wake the read.
        role = (LEADERSHIP,) if _needs_leader(options) or self._is_client_ahead(options) else ()
        further: tuple[Topic, ...] = ()
        while True:
            topics = (*query.topics(self._machine.reader), *further, *role)
            with self._machine.topics.waiting(topics) as waiter:
                answer = (
                    self._answer_coalesced if has_slept and options.takes_pages else self._answer
                )
                began = now_s()
                result = await answer(query, options, token)
                if self._has_lost_index(options):
                    deadline = min(deadline, began + RESET_WAIT_S)
                is_newer = result.index > known_index(result, options.min_index)
                if is_newer and self._access is not None and not (has_slept or result.value):
                    # Keep blocking if the token can see no key here. The empty listing has the
                    # index of the whole KV store, and would return after every write.
                    is_newer = not self._access.hides_all(query, token)
                if is_newer or now_s() >= deadline or self._machine.generation != generation:
                    return result
                awaited, further = further, query.further_topics(result.value)
                del result  # free the result before sleeping: thousands of reads may sleep
                if further != awaited:
                    continue
                wakes_at = min(deadline, self._lag_limit(options, lag_ends))
                rest_s = (now_s() - began) * query.rest_factor if has_slept else 0
                has_slept = True
                # After a timeout, one last round returns the unchanged answer.
                await self._sleep(query, token, waiter, min(rest_s, deadline - now_s()), wakes_at)

    def _is_client_ahead(self, options: ReadOptions) -> bool:
        """Whether the client's `?index=` is beyond this server's state."""
        return options.min_index > max(self._machine.index, self._machine.index_floor)

    def _has_lost_index(self, options: ReadOptions) -> bool:
        """On the leader: whether the caller's index may date from before a loss of data."""
        if not (self._is_client_ahead(options) and self._consensus.is_leader):
            return False
        return self._cold is None or self._cold.may_follow_loss()

    def _lag_limit(self, options: ReadOptions, lag_ends: float) -> float:
        """If this follower is behind the client's index, return `lag_ends`, else infinity.

        Raises `NotLeader` if it is still behind at `lag_ends`, so that the leader answers instead.
        """
        leader_id = self._consensus.leader_id
        if self._consensus.is_leader or not (leader_id and self._is_client_ahead(options)):
            return math.inf
        if asyncio.get_running_loop().time() >= lag_ends:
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

    async def _sleep(
        self, query: Query, token: str, data: Waiter, rest_s: float, deadline: float
    ) -> None:
        """Pause for `rest_s`, and then wait for a change of the query's topics or the deadline."""
        self.blocking += 1
        try:
            if rest_s > 0:
                await asyncio.sleep(min(rest_s, REST_MAX_S))
            if self._access is None:
                await is_set_within(data.event, deadline - asyncio.get_running_loop().time())
            else:
                await self._sleep_while_allowed(self._access, query, token, data, deadline)
        finally:
            self.blocking -= 1

    async def _sleep_while_allowed(
        self, access: Authorizer, query: Query, token: str, data: Waiter, deadline: float
    ) -> None:
        """Wait for the query's topics, and check the token when permissions change or it expires.

        The query does not run for that: otherwise each login would repeat all blocking reads.
        """
        now_s = asyncio.get_running_loop().time
        first = access.admit(query, token)
        with self._machine.topics.waiting((*data.topics, PERMISSIONS_TOPIC)) as either:
            while not data.event.is_set() and now_s() < deadline:
                resolved = access.admit(query, token)
                if resolved is not first and query.wakes_on_new_permissions:
                    return
                either.event.clear()
                left_s = min(deadline - now_s(), resolved.left_s(), access.recheck_s)
                await is_set_within(either.event, left_s)
                await access.prepare_read(query, token)

    async def _answer_coalesced(
        self, query: Query[T], options: ReadOptions, token: str
    ) -> ReadResult[T]:
        """Run the query once for all readers that one change has woken, such as many agents."""
        name = encode_query(query), options.mode, options.max_stale_ms, token
        result = await self._coalesced.together(name, lambda: self._answer(query, options, token))
        if isinstance(result.value, Pages):  # each reader needs a copy: pages are read only once
            return replace(result, value=result.value.copy())
        return result

    async def read_as(
        self, query: Query[T], resolved: ResolvedToken | None, token: str
    ) -> ReadResult[T]:
        """A stale read with permissions that the caller has checked. Secrets stay encrypted."""
        assert (resolved is None) == (self._access is None), "access control needs permissions"
        return await self._answer(query, _FOR_VIEWS, token, resolved)

    async def _answer(
        self, query: Query[T], options: ReadOptions, token: str, given: ResolvedToken | None = None
    ) -> ReadResult[T]:
        access = self._access if given is None else None
        if self._has_own_checks is not None and not self._has_own_checks.is_set():
            await self._wait_for_own_checks(self._has_own_checks, query, options)
        while True:
            mode = options.mode
            if mode == "consistent" or not self._is_current(options):
                mode = await self.admit(options)
            if self._is_handed_over(options) and not _is_needed_to_unfreeze(query, options):
                raise ServersFrozen()
            if mode == "consistent" and not options.min_index:
                await continue_in_turn(query)
            if access is not None and access.needs_preparation(token):
                await access.prepare_read(query, token)
            if self.may_lack_records(query) and self._waits_while_cold(query, options):
                await self._wait_until_warm()
                continue
            generation = self._machine.generation
            try:
                resolved = given if access is None else access.admit(query, token)
                permissions = (
                    None if resolved is None else FilteringPermissions(resolved.permissions)
                )
                # Read this index before any await, so that it matches the result.
                own_index = subject_index(self._reader, query)
                # mypy does not narrow `T` by the class of the query.
                found: tuple[int, Any] = await self._run(query, options, resolved, permissions)
                if access is not None and type(query) is ResolveToken:
                    found = found[0], access.for_agent(found[1])
                if resolved and access and isinstance(query, SecretsQuery):
                    found = found[0], await access.secrets.revealed(found[1], resolved.permissions)
            except PluginStoreError:
                raise  # a caller's input may cause it, and a failed read changes nothing
            except StorageError as cause:
                self.failures.publish(cause)
                raise
            if self._machine.generation == generation:
                index, value = found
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
            # The whole state was replaced during the read, so read again.

    async def _wait_for_own_checks(
        self, has_own_checks: asyncio.Event, query: Query, options: ReadOptions
    ) -> None:
        # After a reboot, reads of health wait until the agent has updated its checks in the
        # catalog. That needs a leader, so reads that accept data of any age do not wait.
        may_wait = options.max_stale_ms != NEVER_MS and not self._machine.freeze.is_on
        if may_wait and shows_checks(query.topics(self._reader)):
            await self.admit(options)  # the agent cannot write before there is a leader
            await is_set_within(has_own_checks, OWN_CHECKS_WAIT_S)

    async def _run(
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
        # Only `run_as` returns the checks' credentials, which consul-esm needs.
        if isinstance(query, ChecksInState):
            permissions = permissions or ALL_PERMISSIONS
        self._first_slice.begin()
        try:
            if (cache := self._caches.get(type(query))) is not None and (
                found := await _from_cache(cache, query, options, permissions or ALL_PERMISSIONS)
            ):
                return found
            if query.is_slow:
                raise TakesLong
            if isinstance(query, Listing):
                rows = query.rows if permissions is None else partial(query.rows_as, permissions)
                return await answer_listing(
                    self._machine, type(query), rows, takes_pages=options.takes_pages
                )
            if permissions is None:
                return query.run(self._first_slice)
            return query.run_as(permissions, self._first_slice)
        except TakesLong:
            # Take the snapshot in the same loop iteration as the consistency check, so that the
            # check holds for it.
            snapshot = self._machine.snapshot()
        return await answer_on_snapshot(
            query, snapshot, takes_pages=options.takes_pages, permissions=permissions
        )

    def leader_contact(self, mode: ReadMode) -> tuple[bool, int]:
        """`known_leader` and `last_contact_ms` of an answer that is given now."""
        if mode != "stale":
            return True, 0
        return bool(self._consensus.leader_id), self._consensus.last_contact_ms()

    # The rules for whether this server may answer. `read` and the response cache both use them.

    def may_answer(self, options: ReadOptions) -> bool:
        """Whether `read` would answer from the local state at once, if the token allows it.

        A consistent read also needs its quorum round.
        """
        is_current = self._is_current(options) and not self._is_handed_over(options)
        return is_current and self._acl_mode_error() is None

    def _is_handed_over(self, options: ReadOptions) -> bool:
        if (freeze := self._machine.freeze).stage != "handed-over":
            return False
        # Consul's servers have taken over. Still allow stale reads, but not after a restart: the
        # state may then be days old, with tokens that were revoked since.
        return _needs_leader(options) or freeze == self._freeze_at_start

    @property
    def restored_at_s(self) -> float | None:
        """If a restore has left the catalog incomplete, return the restore's monotonic time."""
        return None if self._cold is None else self._cold.restored_at_s

    def may_lack_records(self, query: Query) -> bool:
        """Whether the query reads the catalog while that is incomplete after a loss of data."""
        return self._cold is not None and self._cold.is_cold and self._reads_catalog(query)

    async def _wait_until_warm(self) -> None:
        """Wait until the agents have refilled the catalog. Raises `CatalogCold` on timeout."""
        ends_s = time.monotonic() + self._hold_timeout_s
        while self._cold is not None and self._cold.is_cold:
            with self._machine.topics.waiting((WARM_TOPIC,)) as changed:
                if not await is_set_within(changed.event, ends_s - time.monotonic()):
                    raise CatalogCold

    def _waits_while_cold(self, query: Query, options: ReadOptions) -> bool:
        if options is _FOR_VIEWS:
            return False  # a read for a view, whose subscription does the waiting
        # Agents read their own node in order to refill the catalog, so they must not wait.
        if isinstance(query, _OF_ONE_NODE):
            return options.mode == "stale" and get_node(self._machine.reader, query.node) is None
        return True

    def _reads_catalog(self, query: Query) -> bool:
        topics = query.topics(self._machine.reader)
        return isinstance(query, _OF_ONE_NODE) or shows_many_nodes(topics)

    async def admit(self, options: ReadOptions) -> ReadMode:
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

    def _acl_mode_error(self) -> RegistryError | None:
        """Return an error if this server lacks access control but other servers may enforce it."""
        if (others := self._acl_mode_check) is None:
            return None
        if self._consensus.is_leader:
            return others.denial()
        return None if others.allow_stale_reads() else NotLeader(self._consensus.leader_id)

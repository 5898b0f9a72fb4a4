"""Answers a read with the least work that gives the same bytes.

    the same packet as before         `repeat`, before any parsing
    the same question as before       `_current`, after the pipeline's rules and the plugins
    another server has to answer      `_current`: equal questions of one turn share one call
    a blocking read                   `_watch`: equal ones share one read

One object serves one configuration. The pipeline replaces it after a reload, so a request that
began before cannot leave an outdated answer behind.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from copy import copy

import msgspec
from msgspec.structs import replace

from registry.agent.facade import AgentFacade
from registry.agent.telemetry.metrics import Metrics
from registry.errors import NotLeader
from registry.http.api import LAST_CONTACT, ApiRequest, ApiResponse, Render, read_and_render
from registry.http.cache.table import CachedResponse, CacheKey, ResponseTable
from registry.runtime.single_flight import SingleFlight
from registry.server.reading.cache_validator import (
    CACHED_QUERIES,
    CacheValidator,
    invalidation_topics,
)
from registry.server.reading.reads import Reads
from registry.state.base import Query, ReadOptions, ReadResult
from registry.state.kv import KvEntry

#: A response; or a quorum round, after which there may be one; or None.
Repetition = ApiResponse | asyncio.Future[None] | None

_CONTACT_LINE = f"\r\n{LAST_CONTACT}: %d\r\n".encode()

#: How long the read of a group of watchers blocks before it starts again.
_GROUP_WAIT_MS = 300_000


class _Read(msgspec.Struct, frozen=True):
    request: ApiRequest
    query: Query
    render: Render
    question: CacheKey


class _Blocking(msgspec.Struct, frozen=True):
    """Adds to the server's number of blocking reads for the time of a block."""

    reads: Reads | None
    count: int

    def __enter__(self) -> None:
        if self.reads is not None:
            self.reads.blocking += self.count

    def __exit__(self, *_: object) -> None:
        if self.reads is not None:
            self.reads.blocking -= self.count


class ResponseCache:
    """The cached responses and shared reads of one agent. Only a server keeps answers."""

    def __init__(
        self,
        agent: AgentFacade,
        finish: Callable[[ApiRequest, ApiResponse], Awaitable[None]] | None,
        timer_of: Callable[[str, str], Callable[[float], None]],
    ) -> None:
        """`finish` gives a response its final bytes. It is None if plugins may change responses.

        `timer_of` returns the metric of a method and a pattern.
        """
        self._datacenter, self._finish, self._timer_of = agent.datacenter, finish, timer_of
        self._source = agent.cache_validator
        self._table = ResponseTable(agent.config.performance.response_cache_mb << 20)
        self._shared = SingleFlight()
        self._groups = SingleFlight()
        #: Question and index of each blocking read that runs by itself.
        self._first_watchers: set[tuple[CacheKey, int]] = set()
        self._hits = self._misses = 0
        if self._source is not None:
            self._source.machine.topics.indexes.append(self._table.by_topic)

    def close(self) -> None:
        """Drop all answers and keep no more. Reads in progress continue."""
        if self._source is not None:
            self._source.machine.topics.indexes.remove(self._table.by_topic)
        self._source = None
        self._table.clear()

    def set_gauges(self, metrics: Metrics) -> None:
        metrics.gauge("http.cache.responses", len(self._table.by_question))
        metrics.gauge("http.cache.bytes", self._table.size_bytes)
        metrics.gauge("http.cache.hits", self._hits)
        metrics.gauge("http.cache.misses", self._misses)
        metrics.gauge("http.cache.hit_rate", self._hits / (self._hits + self._misses or 1))

    def repeat(self, packet: bytes, round_began_s: float = 0.0) -> Repetition:
        """Return the finished response to a packet without parsing it, or None.

        For a consistent read, return a new quorum round. If that succeeds, call this again with the
        `time.perf_counter` of its start.
        """
        kept, source = self._table.by_packet.get(packet), self._source
        if kept is None or source is None:
            return None
        started_s = round_began_s or time.perf_counter()
        if kept.options.mode == "consistent" and not round_began_s:
            return source.begin_round() if source.reads.may_answer(kept.options) else None
        if not self._use(source, kept):
            return None
        self._timer_of("GET", kept.pattern)((time.perf_counter() - started_s) * 1000)
        return kept.response

    def _use(self, source: CacheValidator, kept: CachedResponse) -> bool:
        """Whether an answer of the table may be sent now. If so, update and count it."""
        contact_ms = source.last_contact_ms(kept.options)
        if (
            contact_ms is None
            or kept.response is None
            or source.permissions_of(kept.question[2]) is not kept.permissions
            or not (
                kept.applied_index is None or kept.applied_index == source.machine.applied_index
            )
        ):
            return False
        if contact_ms != kept.contact_ms:
            _update_contact(kept.response, kept.contact_ms, contact_ms)
            kept.contact_ms = contact_ms
        source.count(1)
        self._hits += 1
        return True

    async def answer(
        self, request: ApiRequest, query: Query, options: ReadOptions, render: Render
    ) -> ApiResponse:
        """The `Responder` of the cache: return `render` of the query's result."""
        agent = request.agent
        if type(query) not in CACHED_QUERIES or agent.datacenter != self._datacenter:
            return await read_and_render(request, query, options, render)
        encoding = request.headers.get("accept-encoding")
        question = request.path, request.query.unblocked, agent.token, encoding
        read = _Read(request, query, render, question)
        if options.min_index:
            response = await self._watch(read, options)
        else:
            kept = await self._current(read, options)
            response = _response_of(kept)
            if request.packet and response.pieces is None:
                self._table.link(request.packet, kept)
        return response if self._finish is not None else _copy_for_plugins(response)

    async def _current(self, read: _Read, options: ReadOptions) -> CachedResponse:
        """Return the answer to a read that does not block."""
        source, question = self._source, read.question
        if source is None or source.last_contact_ms(options) is None:
            return await self._shared.together(question, lambda: self._unkept(read, options))
        kept = self._table.by_question.get(question)
        if kept is None:
            return await self._keep(read, options)
        if options.mode == "consistent":
            try:
                await self._shared.together("quorum", lambda: source.reads.admit(options))
            except NotLeader:
                return await self._unkept(read, options)
        if kept.response is None:  # a long read: do not start one more for each client
            name = "long", question
            return await self._shared.queued(name, lambda: self._kept_or_read(read, options))
        return await self._kept_or_read(read, options)

    async def _kept_or_read(self, read: _Read, options: ReadOptions) -> CachedResponse:
        kept = self._table.by_question.get(read.question)
        if kept is not None and self._source is not None and self._use(self._source, kept):
            return kept
        return await self._keep(read, options)

    async def _keep(self, read: _Read, options: ReadOptions) -> CachedResponse:
        """Run the query, and keep its answer if the rules allow it."""
        source, agent = self._source, read.request.agent
        if source is None or (permissions := source.permissions_of(agent.token)) is None:
            return await self._unkept(read, options)
        self._misses += 1
        pattern, index = read.request.pattern, source.machine.applied_index
        topics = invalidation_topics(read.query, source.machine.reader)
        kept = CachedResponse(read.question, pattern, options, topics, permissions, index)
        self._table.add(kept)
        try:
            result = await agent.read(read.query, options)
            is_usual = result.known_leader and result.mode == options.mode
            if not is_usual or source.may_show_secret(read.query, result.value):
                self._table.drop(kept)
            elif topics and result.value:  # an empty answer has the index of its whole table
                kept.applied_index = None
            await self._fill(kept, read, result)
        except BaseException:
            self._table.drop(kept)
            raise
        if self._finish is not None:
            _response_of(kept).headers.clear()  # saves memory: `head` has them
        self._table.complete(kept)
        return kept

    async def _unkept(self, read: _Read, options: ReadOptions) -> CachedResponse:
        result = await read.request.agent.read(read.query, options)
        return await self._fill(
            CachedResponse(read.question, read.request.pattern, options), read, result
        )

    async def _fill(self, kept: CachedResponse, read: _Read, result: ReadResult) -> CachedResponse:
        kept.index, kept.contact_ms = result.index, result.last_contact_ms
        kept.is_empty = not result.value
        kept.is_lock = type(result.value) is KvEntry and bool(result.value.session)
        response = await read.render(result)
        if self._finish is not None:
            await self._finish(read.request, response)
        kept.response = response
        return kept

    async def _watch(self, read: _Read, options: ReadOptions) -> ApiResponse:
        """Answer a blocking read. Most things have one watcher, so the first forms no group."""
        name = read.question, options.min_index
        if name not in self._first_watchers and name not in self._groups:
            self._first_watchers.add(name)
            try:
                return _response_of(await self._unkept(read, options))
            finally:
                self._first_watchers.remove(name)
        began_s = time.monotonic()
        # The group's read began before this request. This read proves that its result is not older.
        at_once = replace(options, min_index=0, wait_ms=0)
        current = await self._current(read, at_once)
        is_newer = current.index > options.min_index
        # The server counts the waiters of a lock, and lets a list of hidden keys block.
        if current.is_lock or (is_newer and current.is_empty):
            return _response_of(await self._unkept(read, options))
        if is_newer:
            return _response_of(current)
        del current
        waited_ms = int((time.monotonic() - began_s) * 1000)  # perhaps seconds, for a leader
        options = replace(options, wait_ms=max(0, options.wait_ms - waited_ms))
        response = await self._wait_in_group(name, read, options)
        return response or _response_of(await self._current(read, at_once))

    async def _wait_in_group(
        self, name: tuple[CacheKey, int], read: _Read, options: ReadOptions
    ) -> ApiResponse | None:
        """Wait with the others. The server's metric counts each watcher, and not their read."""
        source = self._source
        reads = source.reads if source and source.reads.may_answer(options) else None

        async def next_change() -> ApiResponse:
            with _Blocking(reads, -1):
                return await self._next_change(read, options)

        with _Blocking(reads, 1), suppress(TimeoutError):
            return await self._groups.join(
                name, next_change, options.wait_ms / 1000, read.request.send_early
            )
        return None

    async def _next_change(self, read: _Read, options: ReadOptions) -> ApiResponse:
        """Block until the answer changes. A restore ends a read early, whatever its index."""
        options = replace(options, wait_ms=_GROUP_WAIT_MS)
        while True:
            began_s = time.monotonic()
            kept = await self._unkept(read, options)
            is_early = (time.monotonic() - began_s) * 1000 < 0.99 * _GROUP_WAIT_MS
            if kept.index > options.min_index or is_early:
                return _response_of(kept)


def _response_of(kept: CachedResponse) -> ApiResponse:
    assert kept.response is not None, "the read has finished"
    return kept.response


def _copy_for_plugins(shared: ApiResponse) -> ApiResponse:
    response = copy(shared)
    response.headers = shared.headers.copy()
    response.pieces = None if shared.pieces is None else deque(shared.pieces)
    return response


def _update_contact(response: ApiResponse, old_ms: int, new_ms: int) -> None:
    """Update `X-Consul-LastContact` in the head, or in the headers of an unfinished response."""
    response.head = response.head.replace(_CONTACT_LINE % old_ms, _CONTACT_LINE % new_ms)
    if response.headers:
        at = response.headers.index((LAST_CONTACT, str(old_ms)))
        response.headers[at] = LAST_CONTACT, str(new_ms)

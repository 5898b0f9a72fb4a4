"""Request coalescing: a group of identical blocking requests shares one read and one response."""

import time
from collections.abc import Awaitable, Callable, Hashable
from functools import partial
from typing import TYPE_CHECKING, Protocol

import msgspec
from msgspec.structs import replace

from registry.agent.reads import read_shared
from registry.http.api import ApiRequest, ApiResponse
from registry.http.requests.params import PRETTY
from registry.http.responses.encoder import accepts_gzip
from registry.state.base import Query, ReadOptions, ReadResult
from registry.state.machine import encode_query

if TYPE_CHECKING:  # client agents do not load the server
    from registry.server.reads.read_runner import Reads

#: The timeout of a group's shared read, after which the read is repeated. The requests in the group
#: time out independently, by their own `?wait=`.
_GROUP_WAIT_MS = 300_000


class Rendered(Protocol):
    """A query result, rendered once for all requests of a group."""

    @property
    def index(self) -> int: ...

    @property
    def response(self) -> ApiResponse | None:
        """The shared response, or None if each request has to render its own."""


class _BlockingCount(msgspec.Struct, frozen=True):
    """Adjusts the server's count of blocking reads during a `with` block."""

    reads: Reads | None
    count: int

    def __enter__(self) -> None:
        if self.reads is not None:
            self.reads.blocking += self.count

    def __exit__(self, *_: object) -> None:
        if self.reads is not None:
            self.reads.blocking -= self.count


class CoalescedRead:
    """One request's part in a shared blocking read. Its timeout starts when it is created.

    Requests form a group if they have the same query, index, token, mode, encoding and `variant`.
    `variant` must cover everything else that the response depends on.
    """

    def __init__(self, request: ApiRequest, options: ReadOptions, variant: Hashable) -> None:
        self._request = request
        self._options = options
        self._variant = variant
        self._deadline_s = time.monotonic() + options.wait_ms / 1000
        self.is_over = not options.min_index

    async def next_result[T, R: Rendered](
        self,
        query: Query[T],
        index: int,
        render: Callable[[ReadResult[T]], Awaitable[R]],
        accept: Callable[[R], bool] = lambda rendered: True,
    ) -> R | None:
        """Block until the query has a result after `index` for which `accept` is true.

        Return the rendered result, or None on timeout.
        The group's read may have started before this request, so the caller must check the current
        result first. Raises the errors of the read and of `render`.
        """
        try:
            while not accept(rendered := await self._join(query, index, render)):
                index = rendered.index
        except TimeoutError:
            self.is_over = True
            return None
        return rendered

    def _group_key(self, query: Query, index: int) -> Hashable:
        request = self._request
        options = self._options
        pretty = PRETTY.of(request) if PRETTY.name in request.query.names else None
        gzip = accepts_gzip(request.headers.get("accept-encoding", ""))
        target = request.caller.datacenter, request.token, options.mode, options.max_stale_ms
        return encode_query(query), index, target, pretty, gzip, self._variant

    async def _join[T, R: Rendered](
        self,
        query: Query[T],
        index: int,
        render: Callable[[ReadResult[T]], Awaitable[R]],
    ) -> R:
        """Wait for the group's shared read. Each waiting request counts as one blocking read."""
        agent = self._request.agent
        server = agent.own_server.cache_validator if self._request.caller.is_home else None
        reads = server.reads if server and server.reads.may_answer(self._options) else None
        work = partial(self._read_for_group, query, index, render, reads)
        left_s = max(0, self._deadline_s - time.monotonic())
        with _BlockingCount(reads, 1):
            return await self._request.shared.join(self._group_key(query, index), work, left_s)

    async def _read_for_group[T, R: Rendered](
        self,
        query: Query[T],
        index: int,
        render: Callable[[ReadResult[T]], Awaitable[R]],
        reads: Reads | None,
    ) -> R:
        """Block until the query's result changes or a snapshot is restored, then render it."""
        request = self._request
        options = replace(self._options, min_index=max(index, 1), wait_ms=_GROUP_WAIT_MS)
        with _BlockingCount(reads, -1):
            while True:
                began_s = time.monotonic()
                result = (await read_shared(request.caller, query, options)).result
                is_early = (time.monotonic() - began_s) * 1000 < 0.99 * _GROUP_WAIT_MS
                if result.index > index or is_early:
                    break
                del result  # free the result before blocking again
        rendered = await render(result)
        if rendered.response is not None and not rendered.response.head:
            await request.finish(request, rendered.response)
        return rendered

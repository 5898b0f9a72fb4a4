"""The base class for the views of servers and client agents: their table and their first read."""

import asyncio
import logging
import time
from typing import Any, Final, override

from registry.agent.protocols import Backend
from registry.agent.views.table import ViewKey, ViewTable
from registry.agent.views.view import View, Views
from registry.runtime.log_limiter import LogLimiter
from registry.runtime.single_flight import SingleFlight
from registry.server.views.rows import TooLargeForView, Version, content_of
from registry.state.base import Query, ReadResult
from registry.state.machine import decode_query, encode_query
from registry.values.sizes import limits
from registry.values.sizes.bounded_dict import BoundedDict
from registry.values.telemetry.recorder import Recorder

logger = logging.getLogger("registry.agent")

#: A view that is not used for this long is dropped.
IDLE_S: Final = 3600.0

#: If a result is too large or a server refuses it, the query gets no view for this long.
REFUSED_S: Final = 60.0
_REFUSED_BYTES_MAX: Final = 1 << 20

#: Longer tokens get no view, because a client can send any text as a token.
_TOKEN_LENGTH_MAX: Final = 1024

#: While this many callers are waiting for a view to load, no optional views are opened.
_OPENING_MAX: Final = 64


class CachedView(View[Any]):
    """A view that was put into the `ViewTable`. It may have been evicted since.

    The table holds results of all types. `Views` returns a view with the type of its query.
    """

    def __init__(self, views: Views, query: Query, key: ViewKey, result: ReadResult) -> None:
        super().__init__(views, query, key[1], result)
        self.key = key
        self.is_dropped = False
        #: One future for each waiting caller of `changed`. A view with waiters is not idle.
        self.waiters: dict[asyncio.Future[None], None] = {}


class ViewCache[V: CachedView](Views):
    """Views in a table. A subclass loads them, and keeps them current."""

    def __init__(self, backend: Backend, bytes_max: int, recorder: Recorder) -> None:
        super().__init__(backend)
        self.table = ViewTable[V](bytes_max, self._dropped)
        self._is_enabled = bytes_max > 0
        self._opening = 0
        self._recorder = recorder
        self._loads = SingleFlight()
        self._log_limiter = LogLimiter(lines_max=8, period_s=600)
        #: Keys whose result could not be cached, each with the time of the next attempt.
        self._refused = BoundedDict[ViewKey, float](_REFUSED_BYTES_MAX)

    @override
    def covers(self, query: Query) -> bool:
        return self._is_enabled and query.cache_policy is not None

    @override
    def is_cacheable(self, query: Query, token: str) -> bool:
        if not self.covers(query):
            return False
        key = encode_query(query), token
        is_small = len(key[0]) <= limits.BLOCKING_READ.maximum and len(token) <= _TOKEN_LENGTH_MAX
        return is_small and self._refused.get(key, 0) <= time.monotonic()

    @override
    def has_room(self) -> bool:
        return self._opening < _OPENING_MAX and not self.table.is_half_full

    @override
    def peek(self, query: Query, token: str) -> V | None:
        return self.table.get((encode_query(query), token))

    @override
    def find(self, query: Query, token: str) -> V | None:
        view = self.peek(query, token)
        return view if view is not None and view.use(view.result) else None

    @override
    async def open[T](self, query: Query[T], token: str) -> View[T]:
        if (view := self.find(query, token)) is not None:
            return view
        if not self.is_cacheable(query, token):
            return await super().open(query, token)
        self._recorder.count("views.load")
        self._opening += 1
        try:
            return await self._load_once(query, (encode_query(query), token))
        finally:
            self._opening -= 1

    def set_gauges(self, recorder: Recorder) -> None:
        recorder.gauge("views.count", len(self.table))
        recorder.gauge("views.bytes", self.table.bytes)

    async def _load_once[T](self, query: Query[T], key: ViewKey) -> View[T]:
        """Read the query and return its view. Concurrent callers share the read."""
        raise NotImplementedError

    def _own_tokens(self) -> list[str]:
        """Return the DNS and default tokens. Part of the table is reserved for their views."""
        return [""]

    def _dropped(self, view: V) -> None:
        view.is_dropped = True

    async def _version_of(self, key: ViewKey, result: ReadResult) -> Version | None:
        """Return the version of a result, or None if it must not be cached."""
        try:
            return (await content_of(result, self.table.result_bytes_max)).version
        except TooLargeForView as error:
            kind = type(decode_query(key[0])).__name__
            if self._log_limiter.allows(kind):
                logger.warning(
                    "too large for a view, so an outage can fail this read: query=%s error=%s",
                    kind,
                    error,
                )
            self._refuse(key)
            return None

    def _refuse(self, key: ViewKey) -> None:
        self._recorder.count("views.refused")
        self._refused.put(key, time.monotonic() + REFUSED_S, 256 + sum(map(len, key)))

    def _put(self, view: V, size: int) -> None:
        is_empty = not view.result.value
        is_reserved = view.token in self._own_tokens()
        now_s = time.monotonic()
        self.table.put(view.key, view, size, now_s, is_empty=is_empty, is_reserved=is_reserved)

    def _drop_idle(self) -> None:
        now_s = time.monotonic()
        while (view := self.table.oldest_unused(now_s - IDLE_S)) is not None:
            if view.waiters:
                self.table.use(view.key, now_s)
            else:
                self.table.drop(view.key)

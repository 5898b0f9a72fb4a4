"""Makes sure that a client who registers something at an agent sees it in the next read.

The agent confirms a registration when the leader has it. Followers and views get it a moment later.
So for a short time, the leader answers the stale reads that the change may concern.
"""

import asyncio
import time
from collections.abc import Awaitable
from typing import Final

from msgspec.structs import replace

from registry.agent.protocols import Backend
from registry.errors import Unavailable
from registry.state.base import DiscoveryQuery, Query, ReadOptions, ReadResult
from registry.state.catalog.health import AllHealth, ServiceChecks, ServiceHealth
from registry.state.catalog.queries import ServiceNodes
from registry.values.catalog import fold
from registry.values.telemetry.publisher import Publisher

#: The time that a change needs at most to reach followers and views, also on a busy machine.
SPREAD_S = 2.0
#: How long a read after a local change waits for the leader, before it settles for stale data.
LEADER_WAIT_S = 1.0

#: Used as the service name of a change that may affect any service.
ANY_SERVICE: Final = ""


class OwnChanges:
    """Tracks which services this agent has changed in the catalog within the last `SPREAD_S`."""

    def __init__(self) -> None:
        #: The time of each service's last recent change, by service name. Usually the dict is
        #: empty.
        self.recent: dict[str, float] = {}
        self.changes = Publisher[None]()
        self._last_at_s = 0.0

    def note(self, service: str) -> None:
        """Call this when the leader has accepted a change of this service, or of `ANY_SERVICE`."""
        now_s = self._last_at_s = time.monotonic()
        self.recent.pop(fold(service), None)  # reinsert, to keep the dict ordered by time
        self.recent[fold(service)] = now_s
        self._forget_older(now_s - SPREAD_S)
        self.changes.publish(None)

    def _forget_older(self, at_s: float) -> None:
        while self.recent and self.recent[oldest := next(iter(self.recent))] < at_s:
            del self.recent[oldest]

    def changed_at_s(self, query: Query) -> float:
        """The time of the last recent change that may concern the query, or 0."""
        self._forget_older(time.monotonic() - SPREAD_S)
        match query:
            case ServiceHealth(connect=False) | ServiceNodes(connect=False) | ServiceChecks():
                return self._last_change_of(query.name)
            # Only for named services: reading the whole catalog would cost the leader too much.
            case AllHealth() if query.names:
                return self._last_change_of(*query.names)
            case DiscoveryQuery() if self.recent:
                return self._last_at_s
        return 0

    def _last_change_of(self, *services: str) -> float:
        return max(self.recent.get(fold(name), 0) for name in (*services, ANY_SERVICE))

    def read[T](
        self, backend: Backend, query: Query[T], options: ReadOptions, token: str
    ) -> Awaitable[ReadResult[T]]:
        """Read from a server. A stale read that does not block includes the recent changes."""
        is_stale = self.recent and options.mode == "stale" and not options.min_index
        if is_stale and self.changed_at_s(query):
            return self._read_leader_first(backend, query, options, token)
        return backend.read(query, options, token)

    async def _read_leader_first[T](
        self, backend: Backend, query: Query[T], options: ReadOptions, token: str
    ) -> ReadResult[T]:
        of_leader = await self.ask_leader(backend, query, options, token)
        return of_leader or await backend.read(query, options, token)

    async def ask_leader[T](
        self, backend: Backend, query: Query[T], options: ReadOptions, token: str
    ) -> ReadResult[T] | None:
        """Let the leader answer a stale read, so that it includes this agent's recent changes.

        If the leader does not answer, returns None and clears `recent`, so that later reads do not
        wait.
        """
        try:
            async with asyncio.timeout(LEADER_WAIT_S):
                result = await backend.read(query, replace(options, mode="default"), token)
        except Unavailable, TimeoutError:
            self.recent.clear()
            return None
        return replace(result, mode="stale")

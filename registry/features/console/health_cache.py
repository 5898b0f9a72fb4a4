"""The health of all services and nodes, cached between requests.

A row is computed again when its service or node changes. Rows also change with time alone, as when
flapping ends, so the cache is cleared each minute. All readers share the cache, so it uses the
server's clock and not the time that a reader sends.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Any, Final, override

import msgspec

from registry.acl.permissions import Permissions
from registry.features.console.state.health import NodeStates, ServiceStates
from registry.server.long_reads import LongReader
from registry.server.reads.paged_cache import CachedPage, NamedRow, PagedCache, SharedPages
from registry.state.catalog.health import AllHealth
from registry.state.catalog.permissions import reads_whole_catalog
from registry.state.catalog.records import fold, node_checks_topic, node_topic, service_topic
from registry.state.machine import StateMachine
from registry.values.health.capacity import CheckState, ServiceState

#: How long a cached row stays valid if its service or node does not change.
AGE_MAX_MS: Final = 60_000

_Query = ServiceStates | NodeStates


class _HealthCache(PagedCache):
    def __init__(self, machine: StateMachine, now_ms: Callable[[], int]) -> None:
        super().__init__(machine)
        self._now_ms = now_ms
        self._reading = asyncio.Lock()
        self._began_ms = 0

    @override
    def covers(self, query: _Query, permissions: Permissions) -> bool:
        return not query.name and reads_whole_catalog(permissions)

    @override
    async def find(self, query: _Query, permissions: Permissions) -> tuple[int, Any]:
        """Answer from the cache. The lock keeps concurrent requests from filling it twice."""
        async with self._reading:
            query = msgspec.structs.replace(query, now_ms=self._now_ms())
            if abs(query.now_ms - self._began_ms) >= AGE_MAX_MS:  # a clock may be set back
                self._began_ms = query.now_ms
                self._lists.clear()
            return await super().find(query, permissions)

    @override
    def rows(self, query: _Query, reader: LongReader, name: str | None) -> Iterable[NamedRow]:
        rows: Iterable[ServiceState | CheckState]
        rows = reader.through(msgspec.structs.replace(query, name=name or "").rows(reader))
        for row in rows:
            found = fold(row.name if isinstance(row, ServiceState) else row.node)
            if name in (None, found):  # a query for the name "" would return all rows
                yield found, msgspec.msgpack.encode(row)

    @override
    def answer(
        self, query: _Query, reader: LongReader, selected: list[CachedPage]
    ) -> tuple[int, SharedPages]:
        return AllHealth().index(reader), SharedPages(self.kind, selected)


class ServiceHealthCache(_HealthCache):
    kind = ServiceStates
    followed = (service_topic(""),)


class NodeHealthCache(_HealthCache):
    kind = NodeStates
    # A new agent that takes over a node changes no check, but resets the history of `serfHealth`.
    followed = (node_checks_topic(""), node_topic(""))

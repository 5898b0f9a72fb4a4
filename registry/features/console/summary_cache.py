"""Summaries of all services, cached between requests.

Summarizing 10,000 instances takes half a second. So a server does it once, and afterwards only for
services that have changed.
"""

import asyncio
from collections.abc import Iterable
from typing import Any, override

import msgspec

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.server.long_reads import LongReader
from registry.server.reads.paged_cache import CachedPage, NamedRow, PagedCache, SharedPages
from registry.state.catalog.health import AllHealth
from registry.state.catalog.permissions import reads_whole_catalog
from registry.state.catalog.records import connect_topic, fold, service_topic
from registry.state.catalog.summaries import SumUpServices
from registry.state.machine import StateMachine


class SummaryCache(PagedCache):
    """Answers `SumUpServices` for all services from one state machine."""

    kind = SumUpServices
    followed = (service_topic(""), connect_topic(""))  # a summary shows whether there is a proxy

    def __init__(self, machine: StateMachine, *, warms_up: bool = False) -> None:
        """With `warms_up`, the cache is filled at startup, so the first request need not wait."""
        super().__init__(machine)
        self._warms_up = warms_up
        self._reading = asyncio.Lock()

    @override
    def covers(self, query: SumUpServices, permissions: Permissions) -> bool:
        return not query.name and reads_whole_catalog(permissions)

    @override
    async def warm_up(self) -> None:
        if self._warms_up:
            await self.find(SumUpServices())

    @override
    async def find(
        self, query: SumUpServices, permissions: Permissions = ALL_PERMISSIONS
    ) -> tuple[int, Any]:
        """Return the index and the summaries. The lock prevents duplicate work."""
        async with self._reading:
            return await super().find(query, permissions)

    @override
    def rows(
        self, query: SumUpServices, reader: LongReader, name: str | None
    ) -> Iterable[NamedRow]:
        for row in reader.through(SumUpServices(name=name or "").rows(reader)):
            if name in (None, fold(row.name)):  # a query for the name "" would return all services
                yield fold(row.name), msgspec.msgpack.encode(row)

    @override
    def answer(
        self, query: SumUpServices, reader: LongReader, selected: list[CachedPage]
    ) -> tuple[int, SharedPages]:
        return AllHealth().index(reader), SharedPages(SumUpServices, selected)

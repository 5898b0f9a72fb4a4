"""Summaries of all services, cached between requests.

Summarizing 10,000 instances takes half a second. So a server does it once, and afterwards only for
services that have changed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from functools import partial
from typing import Final, NamedTuple

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.server.reading.long_reads import ThrottledReader, read_on_snapshot
from registry.server.reading.query_cache import QueryCache
from registry.state.access.catalog import reads_whole_catalog
from registry.state.catalog.health import AllHealth
from registry.state.catalog.records import fold
from registry.state.catalog.summaries import ServiceSummary, SumUpServices
from registry.state.machine import StateMachine
from registry.state.pages import Pages, encode_pages
from registry.state.recent import Followed

_ALL: Final = Followed("services")


class _Known(NamedTuple):
    """The summaries at one index of the state: by lower-case name, and encoded as pages."""

    as_of: int
    rows: dict[str, ServiceSummary]
    pieces: list[bytes]


class SummaryCache(QueryCache):
    """Answers `SumUpServices` for all services from one state machine."""

    kind = SumUpServices

    def __init__(self, machine: StateMachine, *, warms_up: bool = False) -> None:
        """`warms_up`: summarize at the start, so that the first page need not wait for it."""
        self._warms_up = warms_up
        self._machine = machine
        self._reading = asyncio.Lock()
        self._known: _Known | None = None

    def covers(self, query: SumUpServices, permissions: Permissions) -> bool:
        return not query.name and reads_whole_catalog(permissions)

    async def warm_up(self) -> None:
        if self._warms_up:
            await self.find(SumUpServices())

    async def find(
        self, query: SumUpServices, permissions: Permissions = ALL_PERMISSIONS
    ) -> tuple[int, Pages]:
        """Return the index and the summaries, no older than this call."""
        async with self._reading:
            # Read all of these in one iteration of the event loop, so that no change is missed.
            machine, known = self._machine, self._known
            index, result_index = machine.index, AllHealth().index(machine.reader)
            names = None if known is None else machine.recent.after(known.as_of, _ALL)
            if known is None or names is None:
                known = await read_on_snapshot(
                    machine.snapshot(), lambda reader: _read_all(reader, index)
                )
            elif names:
                known = await read_on_snapshot(
                    machine.snapshot(),
                    partial(_read_changed, known=known, names=names, index=index),
                )
            self._known = known._replace(as_of=index)
        return result_index, Pages(SumUpServices, known.pieces)


def _read_all(reader: ThrottledReader, index: int) -> _Known:
    return _known(reader, index, {fold(row.name): row for row in SumUpServices().rows(reader)})


def _read_changed(
    reader: ThrottledReader, known: _Known, names: Iterable[bytes], index: int
) -> _Known:
    rows = dict(known.rows)
    for name in map(bytes.decode, names):
        rows.pop(name, None)
        for row in SumUpServices(name=name).run(reader)[1]:
            rows[name] = row
    return _known(reader, index, rows)


def _known(reader: ThrottledReader, index: int, rows: dict[str, ServiceSummary]) -> _Known:
    pieces = encode_pages(rows[name] for name in sorted(rows))
    return _Known(index, rows, list(reader.throttle.through(pieces, items_per_look=1)))

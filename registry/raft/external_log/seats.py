"""Keeps copies and replaced servers away from a log.

A copy of a data directory has the ids of its original, so the log has two more kinds of items:

    seats/<id>   which directory is the server with this id, and how far its log has reached
    owner        the last takeover; it voids all earlier seats

A server uses the log only while its seat fits. Otherwise it answers nothing, and calls the engine
only to look at its seat. It gets the seat back from a leader's heartbeat or from the operator.
"""

from __future__ import annotations

import asyncio
import enum
import logging
from collections.abc import Awaitable
from contextlib import aclosing, suppress
from functools import partial

import msgspec

from registry.errors import EngineUnavailable
from registry.hooks import ExternalLog
from registry.raft.external_log.connection import LogConnection, read_item
from registry.raft.external_log.core import ExternalLogCore
from registry.raft.external_log.generations import Generations
from registry.raft.external_log.names import ClusterName, NameRecord
from registry.raft.external_log.presence import Presence, Survey
from registry.raft.shell.parts import ShellParts
from registry.raft.shell.reports import EngineHealth
from registry.runtime.tasks import is_set_within

logger = logging.getLogger("registry.raft")

OWNER_KEY, _SEATS = "owner", "seats/"

#: A seated server looks at its seat once in this many leases. Others look this often per lease.
_RENEWAL_LEASES, _LOOKS = 2, 8

_CAUSE = "seat"


class Owner(msgspec.Struct, frozen=True):
    """The last takeover of a log. Stored as JSON."""

    cluster_id: str
    term: int  # all later leaders have higher terms
    heirs: tuple[str, ...] = ()  # the ids of the blank servers that took over


class Seat(msgspec.Struct, frozen=True):
    """Stored as JSON."""

    owner_term: int  # 0 if there was no takeover
    born_at: int
    address: str
    index: int  # durable in the server's own log


class Misfit(enum.Enum):
    """Why a server does not fit its seat."""

    REPLACED = "other servers have taken over the cluster's log"
    COPY = "its data directory is a copy or an older state, or a copy has taken its place"
    TWIN = "its data directory is a copy or was replaced by one, and it has seen the other running"
    MOVED = "it has another address"  # so it waits until it knows that no original is running


_REMEDY = (
    "empty its data directory to join as a new server; if the other servers are gone for good, "
    "run: registry operator take-over"
)


def misfit(
    own: Seat, stored: Seat | None, owner: Owner | None, server_id: str, cluster_id: str
) -> Misfit | None:
    """Compare a server with its seat.

    A copy of the files has another birth time. A clone of the disk has the same, but it lacks the
    entries that its original has received since.
    """
    if owner is not None and owner.cluster_id != cluster_id:
        return Misfit.REPLACED
    if stored is None:
        return None
    if owner is not None and stored.owner_term != owner.term:
        return None if server_id in owner.heirs else Misfit.REPLACED
    if stored.born_at != own.born_at or stored.index > own.index:
        return Misfit.COPY
    return Misfit.MOVED if stored.address != own.address else None


def seat_key(server_id: str) -> str:
    return _SEATS + server_id.lower()


def own_seat(parts: ShellParts, owner: Owner | None, index: int) -> Seat:
    own = parts.node
    return Seat(owner.term if owner else 0, own.born_at, own.address, index)


class SeatKeeper:
    """Takes and renews the seat of one server. While that leads, it also keeps the name."""

    def __init__(
        self,
        engine: LogConnection,
        parts: ShellParts,
        core: ExternalLogCore,
        health: EngineHealth,
        generations: Generations,
    ) -> None:
        self._engine, self._parts, self._core, self._health = engine, parts, core, health
        self._lease_s = core.engine_lease_ticks * parts.settings.tick_ms / 1000
        self._survey: Survey | None = None  # while the seat does not fit
        #: The renewals that another process with this id has made meanwhile, up to two. A single
        #: one may be a late call of this server's previous run.
        self._twin_signs: list[Presence] = []
        self._misfit: Misfit | None = None
        self._generations = generations
        self._lost = asyncio.Event()

    async def take(self) -> None:
        """Return once this server has its seat."""
        while True:
            try:
                if await self.renew():
                    return self._lost.clear()
                self._health.succeeded()
            except EngineUnavailable as error:
                self._health.failed(error)
            await asyncio.sleep(self._lease_s / _LOOKS)

    async def keep(self) -> None:
        """Return once this server has lost its seat."""
        while not await is_set_within(self._lost, _RENEWAL_LEASES * self._lease_s):
            with suppress(EngineUnavailable):  # the other calls report it
                await self.renew()

    async def renew(self) -> bool:
        """Return whether this server has its seat. Raises `EngineUnavailable`."""
        core, key = self._core, seat_key(self._core.id)
        owner, _ = await read_item(self._engine, OWNER_KEY, Owner)
        stored, version = await read_item(self._engine, key, Seat)
        own = own_seat(self._parts, owner, core.durable_index)
        found = misfit(own, stored, owner, core.id, core.config.cluster_id)
        if stored is None:  # a copy stays one if the database is emptied
            found = found or self._misfit
        if found is not None or own != stored:
            await self._generations.validate()  # a former primary has outdated seats
        found = self._misfit = found and await self._judge(found, owner)
        if found is not None:
            if found is not Misfit.MOVED:
                self._health.stop_serving(_CAUSE, f"{found.value}; {_REMEDY}")
            self._lost.set()
            return False
        value = msgspec.json.encode(own)
        if own != stored and not await self._engine.call(
            lambda log: log.put(key, value, version=version)
        ):
            return await self.renew()
        self._survey, self._twin_signs = None, []
        self._health.resume_serving(_CAUSE)
        return True

    async def _judge(self, found: Misfit, owner: Owner | None) -> Misfit | None:
        """Return None if the server may take the seat although it does not fit."""
        core = self._core
        self._survey = survey = self._survey or Survey(self._engine, self._lease_s)
        await survey.look()
        address = self._parts.node.address
        twin = next((e for e in survey.alive if e.id == core.id and e.address != address), None)
        if twin and len(self._twin_signs) < 2 and all(twin is not e for e in self._twin_signs):
            self._twin_signs.append(twin)
        if len(self._twin_signs) == 2 and found is not Misfit.REPLACED:
            return Misfit.TWIN
        if twin or len(self._twin_signs) == 2:
            return found
        # A leader has a seat itself, and sends its heartbeats to one process for each id.
        is_led = core.leader_id not in (None, core.id) and core.term > (owner.term if owner else 0)
        return None if is_led or (found is Misfit.MOVED and survey.is_complete) else found

    async def lead(self) -> None:
        """Until cancelled, make the name lead to this log, and delete the seats of removed servers.

        A cluster of an earlier version has no name yet, and a failover may lose the record.
        """
        config = self._core.config
        own = NameRecord(config.segment.name, config.cluster_id)
        while True:
            try:
                await self._delete_other_seats()
                if conflict := await self._take_name(own):
                    return logger.error("new servers could not take over: %s", conflict)
                await asyncio.sleep(self._parts.settings.compaction_interval_ms / 1000)
            except EngineUnavailable:  # the other calls report it
                await asyncio.sleep(self._lease_s)

    async def _take_name(self, own: NameRecord) -> str:
        engine = self._core.config.segment.engine
        async with aclosing(ClusterName(self._parts, engine, 2 * self._lease_s)) as name:
            record = await name.read()
            is_own = record is not None and record.log == own.log
            conflict = "" if is_own else await name.conflict(record, own.cluster_id)
            if not conflict and record != own:
                await name.write(own)
        return conflict

    async def _delete_other_seats(self) -> None:
        def delete(key: str, log: ExternalLog) -> Awaitable[None]:
            return log.delete(key)

        keys = await self._engine.call(lambda log: log.versions(_SEATS))
        listed = {seat_key(server.id) for server in self._core.configuration.servers}
        for key in sorted(keys.keys() - listed):
            await self._engine.call(partial(delete, key))

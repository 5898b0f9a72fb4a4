"""Keeps copies and replaced servers away from a log.

Suppose an operator starts a server from a copy of a data directory, or an old server returns after
new servers took over the log. Both have valid ids, and could acquire the lease and lead. To
recognize them, the engine stores a *binding* for each server id, and the log's *owner*:

    bindings/<id>   which directory is the server with this id, and how far its log has reached
    owner           the last takeover; it voids all earlier bindings

A server uses the log only while it matches its binding. If only its address differs, it waits until
it knows that no other process has its id. After any other mismatch it refuses requests, until a
leader's heartbeats vouch for it (`_judge`) or an operator runs `registry operator take-over`.

Restoring the database may bring back an earlier owner, so each server also keeps the latest owner
on its disk.
"""

import asyncio
import enum
import logging
from collections.abc import Callable
from contextlib import aclosing, suppress

import msgspec
from msgspec.structs import replace

from registry.errors import EngineUnavailable
from registry.raft.external_log.core import ExternalLogCore
from registry.raft.shell.disk import Owner
from registry.raft.shell.engine.connection import LogConnection
from registry.raft.shell.engine.history.engine_generation import EngineGenerations
from registry.raft.shell.engine.liveness.presence import Presence, Survey
from registry.raft.shell.engine.ownership.names import ClusterName, NameRecord
from registry.raft.shell.parts import ShellParts
from registry.raft.shell.reports import EngineHealth
from registry.runtime.tasks import is_set_within

logger = logging.getLogger("registry.raft")

OWNER_KEY = "owner"
_BINDINGS = "bindings/"

#: A server checks that it may use the log (its `Binding`) every `_RENEWAL_LEASES` lease periods.
#: While it may not, it checks `_LOOKS` times per period.
_RENEWAL_LEASES, _LOOKS = 2, 8

_CAUSE = "binding"

#: A term above all real terms. A takeover with this term locks all former servers out of the log.
FINAL_TERM = 1 << 62

_EARLIER_MAX = 64


class Binding(msgspec.Struct, frozen=True):
    """Identifies the data directory that may act as a server id. Stored in the engine as JSON."""

    owner_term: int  # the term of the last takeover; 0 if there was none
    born_at: int  # when the data directory was created (`registry.storage.birth_time`)
    address: str
    index: int  # the last index that is durable on the server's disk


class Mismatch(enum.Enum):
    """How a server differs from the `Binding` that the engine stores for its id."""

    REPLACED = "other servers have taken over the cluster's log"
    COPY = "its data directory is a copy or an older state, or a copy has taken its place"
    DUPLICATE = (
        "its data directory is a copy or was replaced by one, and it has seen the other running"
    )
    MOVED = "it has another address"  # allowed once no process runs at the old address


_REMEDY = (
    "empty its data directory to join as a new server; if the other servers are gone for good, "
    "run: registry operator take-over"
)


def mismatch(
    own: Binding, stored: Binding | None, owner: Owner | None, server_id: str, cluster_id: str
) -> Mismatch | None:
    """Return how this server (`own`) differs from the engine's record for its id, or None.

    A copied data directory is recognized by its different creation time. A cloned disk has the same
    creation time, but lacks the entries that the original has received since.
    """
    if owner is not None and owner.cluster_id != cluster_id:
        return Mismatch.REPLACED
    if stored is None:
        return None
    if owner is not None and stored.owner_term != owner.term:
        return None if server_id in owner.successors else Mismatch.REPLACED
    if stored.born_at != own.born_at or stored.index > own.index:
        return Mismatch.COPY
    return Mismatch.MOVED if stored.address != own.address else None


def succeeding(former: Owner | None, owner: Owner) -> Owner:
    """Return `owner` with `former` and its predecessors listed in `earlier`."""
    ids = (*former.earlier, former.id) if former else ()
    return replace(owner, earlier=tuple(filter(None, ids))[-_EARLIER_MAX:])


def is_outdated(stored: Owner | None, known: Owner | None) -> bool:
    """Whether the takeover record `stored` in the engine is older than `known`, from our disk."""
    return known is not None and (stored is None or stored.id in known.earlier)


def binding_key(server_id: str) -> str:
    return _BINDINGS + server_id.lower()


def own_binding(parts: ShellParts, owner: Owner | None, index: int) -> Binding:
    node = parts.node
    return Binding(owner.term if owner else 0, node.born_at, node.address, index)


class BindingKeeper:
    """Keeps checking that the engine assigns our server id to this data directory (`Binding`). If
    it does not, this server stops serving."""

    def __init__(
        self,
        engine: LogConnection,
        parts: ShellParts,
        core: ExternalLogCore,
        health: EngineHealth,
        generations: EngineGenerations,
        sync: Callable[[], None],
    ) -> None:
        """`sync` starts a sync of the disk."""
        self._engine = engine
        self._parts = parts
        self._core = core
        self._health = health
        self._lease_s = parts.seconds(core.engine_lease_ticks)
        self._survey: Survey | None = None  # looks for another process with our id
        #: Up to two signs of life from another process with our id. One alone proves nothing: it
        #: may be a delayed write from our own previous run.
        self._duplicate_signs: list[Presence] = []
        self._mismatch: Mismatch | None = None
        self._generations = generations
        self._sync = sync
        self._lost = asyncio.Event()

    async def take(self) -> None:
        """Wait until this server may use the log: the engine's `Binding` for our id matches us."""
        while True:
            try:
                if await self.renew():
                    return self._lost.clear()
                self._health.succeeded()
            except EngineUnavailable as error:
                self._health.failed(error)
            await asyncio.sleep(self._lease_s / _LOOKS)

    async def keep(self) -> None:
        """Renew our `Binding` periodically. Returns once this server may no longer use the log."""
        while not await is_set_within(self._lost, _RENEWAL_LEASES * self._lease_s):
            with suppress(EngineUnavailable):  # other calls report the outage
                await self.renew()

    async def renew(self) -> bool:
        """Check and update the engine's record of this server (its `Binding`).

        Returns whether this server may use the log. Raises `EngineUnavailable`.
        """
        core = self._core
        key = binding_key(self._core.id)
        owner, _ = await self._engine.get_json(OWNER_KEY, Owner)
        stored, version = await self._engine.get_json(key, Binding)
        notes = self._parts.log.engine_notes
        # A restored database may lack the last takeover, so prefer the owner saved on our disk.
        # Exception: that takeover replaced us, yet we have a leader. Then the takeover happened in
        # another database, and our cluster still runs in this one.
        if is_outdated(owner, notes.owner) and not (notes.is_replaced and self._has_other_leader):
            owner = notes.owner
        if owner and owner == notes.owner and not (stored and stored.owner_term == owner.term):
            stored = None  # ignore a binding from before the takeover
            self._mismatch = Mismatch.REPLACED if notes.is_replaced else self._mismatch
        own = own_binding(self._parts, owner, core.durable_index)
        found = mismatch(own, stored, owner, core.id, core.config.cluster_id)
        if stored is None:  # emptying the database must not clear an earlier mismatch
            found = found or self._mismatch
        if found is not None or own != stored:
            await self._generations.validate()  # raises if a failover has replaced this database
        found = self._mismatch = found and await self._judge(found, owner, stored)
        self._note(owner, is_replaced=found is Mismatch.REPLACED)
        if found is not None:
            if found is not Mismatch.MOVED:
                self._health.stop_serving(_CAUSE, f"{found.value}; {_REMEDY}")
            self._lost.set()
            return False
        if own != stored and not await self._engine.put_json(key, own, version=version):
            return await self.renew()
        self._survey = None
        self._duplicate_signs = []
        self._parts.log.note(replace(self._parts.log.engine_notes, was_bound=True))
        self._health.resume_serving(_CAUSE)
        return True

    def _note(self, owner: Owner | None, *, is_replaced: bool) -> None:
        log = self._parts.log
        notes = replace(log.engine_notes, owner=owner, is_replaced=is_replaced)
        if notes != log.engine_notes:
            log.note(notes)
            self._sync()

    @property
    def _has_other_leader(self) -> bool:
        return self._core.leader_id not in (None, self._core.id)

    async def _judge(
        self, found: Mismatch, owner: Owner | None, stored: Binding | None
    ) -> Mismatch | None:
        """Decide whether this server may use the log despite the mismatch `found`.

        Returns None if so, and otherwise the mismatch to report.
        """
        core = self._core
        self._survey = survey = self._survey or Survey(self._engine, self._lease_s)
        await survey.look()
        address = self._parts.node.address
        duplicate = next(
            (e for e in survey.alive if e.id == core.id and e.address != address), None
        )
        if (
            duplicate
            and len(self._duplicate_signs) < 2
            and all(duplicate is not e for e in self._duplicate_signs)
        ):
            self._duplicate_signs.append(duplicate)
        if len(self._duplicate_signs) == 2 and found is not Mismatch.REPLACED:
            return Mismatch.DUPLICATE
        if duplicate or len(self._duplicate_signs) == 2:
            return found
        # Never accept a copy at another address: it may be a restore test beside the original. A
        # server that never used this log is not a copy.
        is_elsewhere = stored is not None and stored.address != address
        if found is Mismatch.COPY and is_elsewhere and self._parts.log.engine_notes.was_bound:
            return found
        # If a leader elected after the last takeover sends us heartbeats, we are the real server:
        # that leader has passed this check itself, and talks to only one process for each id.
        is_led = self._has_other_leader and core.term > (owner.term if owner else 0)
        return None if is_led or (found is Mismatch.MOVED and survey.is_complete) else found

    async def lead(self) -> None:
        """While leading, delete the bindings of removed servers, and restore lost records.

        A database failover may lose the owner, or the record that maps our cluster's name to this
        log.
        """
        config = self._core.config
        own = NameRecord(config.log_generation.name, config.cluster_id)
        while True:
            try:
                await self.restore_owner()
                await self._delete_other_bindings()
                if conflict := await self._take_name(own):
                    return logger.error("new servers could not take over: %s", conflict)
                await asyncio.sleep(self._parts.settings.compaction_interval_ms / 1000)
            except EngineUnavailable:  # other calls report the outage
                await asyncio.sleep(self._lease_s)

    async def restore_owner(self) -> None:
        """Rewrite our takeover record if the engine lost it, so that replaced servers stay out.

        Call it only if the engine's log has not diverged from ours. Raises `EngineUnavailable`.
        """
        known = self._parts.log.engine_notes.owner
        if known is not None and known.cluster_id == self._core.config.cluster_id:
            stored, version = await self._engine.get_json(OWNER_KEY, Owner)
            if is_outdated(stored, known):
                await self._engine.put_json(OWNER_KEY, known, version=version)

    async def _take_name(self, own: NameRecord) -> str:
        engine = self._core.config.log_generation.engine
        async with aclosing(ClusterName(self._parts, engine, 2 * self._lease_s)) as name:
            record = await name.read()
            is_own = record is not None and record.log == own.log
            conflict = "" if is_own else await name.conflict(record, own.cluster_id)
            if not conflict and record != own:
                await name.write(own)
        return conflict

    async def _delete_other_bindings(self) -> None:
        keys = await self._engine.versions(_BINDINGS)
        listed = {binding_key(server.id) for server in self._core.configuration.servers}
        for key in sorted(keys.keys() - listed):
            await self._engine.delete(key)

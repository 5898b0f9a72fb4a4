"""Starts servers without data on a log engine: creates a new log, or takes over an old one.

The servers first elect a leader with Raft. It looks up the cluster's name in the engine:

    the name leads to    no log             create one, take the name, and append the seal
                         living servers     wait, and say so
                         a log without any  take it over, and load its snapshot

Only that leader acts: servers with different databases would otherwise each have their own log. The
other servers follow it as after a migration.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import override

from registry.errors import EngineUnavailable, RegistryError, Rejected
from registry.raft.core import RaftCore
from registry.raft.external_log.holder import LEASE_FACTOR
from registry.raft.membership import Seal
from registry.raft.ready import RaftRole
from registry.raft.shell.disk import Owner
from registry.raft.shell.engine.connection import LogConnection
from registry.raft.shell.engine.liveness.presence import SILENT_LEASES, living_servers
from registry.raft.shell.engine.migration import LIMIT_S, create_log
from registry.raft.shell.engine.ownership.bindings import OWNER_KEY
from registry.raft.shell.engine.ownership.names import (
    ClusterName,
    NameRecord,
    is_in_use,
    length_up_to_two,
)
from registry.raft.shell.engine.ownership.takeover import Takeover, listed
from registry.raft.shell.engine.snapshots.loader import SnapshotLoader
from registry.raft.shell.parts import ShellParts
from registry.raft.shell.reports import EngineHealth

logger = logging.getLogger("registry.raft")

#: New servers that have seen the existing cluster alive for this many lease periods are
#: *strangers*. They were not started as its replacement, so they must not take over when its
#: servers restart.
STRANGER_LEASES = 5

#: The key under which the engine stores the cluster ids of strangers (see above), and how many it
#: keeps. So strangers do not take over after their own restart either.
_STRANGERS_KEY, _STRANGERS_MAX = "strangers", 64

_RETRIES_PER_LEASE = 4


class TakeoverWaits(EngineUnavailable):
    """The engine works, but new servers must not take over its log: others may still own it."""

    @override
    def __str__(self) -> str:
        return f"this new server does not take over the log in {self.engine}: {self.reason}"


async def has_cluster(parts: ShellParts, engine: str) -> bool:
    """Whether our cluster's name points to a log that is in use. Raises `EngineUnavailable`."""
    async with aclosing(ClusterName(parts, engine, LIMIT_S)) as name:
        if (record := await name.read()) is None:
            return False
        async with name.connect(record.log) as log:
            owner, _ = await log.get_json(OWNER_KEY, Owner)
            return not (owner and owner.is_abandoned) and await is_in_use(log)


class EngineBootstrap:
    """Creates or takes over the log for a new cluster that is configured with an engine."""

    def __init__(self, parts: ShellParts, core: RaftCore, loader: SnapshotLoader) -> None:
        self._parts = parts
        self._core = core
        self._loader = loader
        self._engine = core.configuration.log_generation.engine
        self._cluster_id = core.config.cluster_id
        self._lease_s = parts.seconds(LEASE_FACTOR * core.config.stickiness_ticks)
        self._seal: Seal | None = None
        self._alive_since_s: float | None = None
        self._has_found_log = False

    async def run(self, health: EngineHealth, append: Callable[[Seal], Awaitable[None]]) -> None:
        """Try to create or take over a log until that succeeds or this server stops leading.

        `append` commits the entry that migrates the cluster to a newly created log.
        """
        core = self._core
        term = self._core.term
        while core.role is RaftRole.LEADER and core.term == term and not core.is_sealed:
            try:
                if await self._find_or_create():
                    assert self._seal is not None
                    await append(self._seal)
            except EngineUnavailable as error:
                health.failed(error)
                await asyncio.sleep(self._lease_s / _RETRIES_PER_LEASE)
            except RegistryError:  # the first entry of this term is not committed yet
                await asyncio.sleep(self._parts.seconds(1))
            if self._parts.log.log_generation.number:
                return

    async def take_over(self, *, force: bool) -> None:
        """Take over on an operator's order. Raises `Rejected` and `EngineUnavailable`."""
        async with aclosing(ClusterName(self._parts, self._engine, LIMIT_S)) as name:
            if (record := await name.read()) is None:
                raise Rejected(f'{self._engine} has no cluster with the name "{name.text}"')
            async with name.connect(record.log) as engine:
                takeover = self._takeover(engine)
                if not await takeover.is_done():
                    await takeover.read_unsealed(await self._loader.find(engine))
                    await takeover.evict(force=force)
                    await self._perform(takeover)

    def _takeover(self, engine: LogConnection) -> Takeover:
        return Takeover(engine, self._parts, self._cluster_id, self._lease_s)

    async def _perform(self, takeover: Takeover) -> None:
        manifest = await self._loader.find(takeover.engine)
        servers = self._core.configuration.servers
        await takeover.perform(manifest.meta.configuration.log_generation, manifest, servers)

    async def _find_or_create(self) -> bool:
        """Take over the log registered under our cluster's name, or create a log if there is none.

        Returns True for a created log, to which the caller must migrate by appending `_seal`.
        """
        async with aclosing(ClusterName(self._parts, self._engine, LIMIT_S)) as name:
            record = await name.read()
            if record is not None and self._seal is not None and record.log == self._seal.name:
                return True
            if record is not None:
                async with name.connect(record.log) as engine:
                    if await self._has_data(engine, record, name.text):
                        await self._inherit(engine, name.text)
                        return False
            self._seal = self._seal or await create_log(self._parts, self._core, self._engine)
            await name.write(NameRecord(self._seal.name, self._cluster_id))
            return True

    async def _has_data(self, engine: LogConnection, record: NameRecord, name: str) -> bool:
        length = await length_up_to_two(engine)
        if length == 1 and record.cluster_id != self._cluster_id:
            await self._validate_dead(engine, name)  # another new cluster may just have created it
            length = await length_up_to_two(engine)
        return length > 1

    async def _inherit(self, engine: LogConnection, name: str) -> None:
        takeover = self._takeover(engine)
        if not await takeover.is_done():
            if not self._has_found_log:
                self._has_found_log = True
                logger.info(
                    "the log engine has a cluster with this name; waiting to take over once none "
                    "of its servers has been alive for %.0f s: name=%s",
                    SILENT_LEASES * self._lease_s,
                    name,
                )
            await self._validate_dead(engine, name)
            owner, _ = await engine.get_json(OWNER_KEY, Owner)
            if owner is not None and owner.is_abandoned:
                raise TakeoverWaits(
                    self._engine,
                    f'the cluster "{name}" has moved to raft by a manual recovery, so its log is '
                    "outdated; correct log_engine, or delete that log to start an empty cluster. "
                    "To continue from that log, run: registry operator take-over",
                )
            strangers, _ = await engine.get_json(_STRANGERS_KEY, list[str])
            if self._cluster_id in (strangers or ()):
                raise TakeoverWaits(
                    self._engine,
                    f'the servers of the cluster "{name}" are down, but they have run beside this '
                    "one; if they are gone for good, run: registry operator take-over",
                )
            if not await takeover.is_done():  # an operator may have ordered a takeover meanwhile
                await self._perform(takeover)
        await self._loader.load(engine, await self._loader.find(engine))

    async def _validate_dead(self, engine: LogConnection, name: str) -> None:
        if not (alive := await living_servers(engine, self._lease_s, lambda _: True)):
            return
        now_s = asyncio.get_running_loop().time()
        if self._alive_since_s is None:
            self._alive_since_s = now_s
        if now_s - self._alive_since_s >= STRANGER_LEASES * self._lease_s:
            await self._become_stranger(engine)
        raise TakeoverWaits(
            self._engine,
            f'a cluster with the name "{name}" is running there, on {listed(alive[:1])}; to join '
            "it, empty this data directory and use retry_join without bootstrap or "
            "bootstrap_expect; for a separate cluster, set log_engine_name",
        )

    async def _become_stranger(self, engine: LogConnection) -> None:
        known, version = await engine.get_json(_STRANGERS_KEY, list[str])
        if self._cluster_id not in (known or ()):
            latest = [*(known or ()), self._cluster_id][-_STRANGERS_MAX:]
            await engine.put_json(_STRANGERS_KEY, latest, version=version)

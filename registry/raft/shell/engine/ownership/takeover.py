"""Hands an engine's log to new servers, after the cluster's servers were lost.

A takeover happens in the engine alone: it claims the log, appends a list of servers, and names the
new owner. The new servers then load the snapshot and follow the log like any server that is behind,
and are voters when they reach that list. All calls raise `EngineUnavailable`.
"""

import asyncio
import logging

import msgspec

from registry.errors import Rejected
from registry.hooks import AppendRefused, LogTrimmed
from registry.raft.external_log.core import ExternalLogCore
from registry.raft.membership import encode_configuration, voter_ids
from registry.raft.messages import Configuration, Entry, EntryKind, LogGeneration, Peer
from registry.raft.shell.disk import Owner
from registry.raft.shell.engine import records
from registry.raft.shell.engine.connection import LogConnection, new_holder_name
from registry.raft.shell.engine.liveness.presence import Presence, living_servers
from registry.raft.shell.engine.ownership.bindings import (
    FINAL_TERM,
    OWNER_KEY,
    Binding,
    binding_key,
    own_binding,
    succeeding,
)
from registry.raft.shell.engine.ownership.names import LogEnd, read_end
from registry.raft.shell.engine.snapshots.items import Manifest, read_manifest
from registry.raft.shell.parts import ShellParts

logger = logging.getLogger("registry.raft")

#: For how many lease periods a takeover tries to get the lease, and how often per period. An
#: evicted leader needs up to two periods to notice, and its lease lasts one more period.
_CLAIM_LEASES, _ATTEMPTS_PER_LEASE = 5, 8

_OVERTAKEN = "another server has claimed the log during the takeover"


def listed(servers: list[Presence]) -> str:
    return ", ".join(sorted({f"{each.name or each.id} at {each.address}" for each in servers}))


class Takeover(msgspec.Struct, frozen=True):
    """The takeover of one log by this server's cluster."""

    engine: LogConnection
    parts: ShellParts
    cluster_id: str
    lease_s: float

    async def evict(self, *, force: bool) -> None:
        """Stop the log's current servers if `force` is set, else raise `Rejected` if any runs."""
        if force:
            await self.engine.put_json(OWNER_KEY, await self._next_owner(FINAL_TERM))
            return
        own = self.parts.server_id, self.parts.node.address
        alive = await living_servers(self.engine, self.lease_s)
        if others := [each for each in alive if (each.id, each.address) != own]:
            raise Rejected(
                f"these servers are alive in the engine: {listed(others)}; stop them first, or "
                "add -force to make them stop answering"
            )

    async def is_done(self) -> bool:
        """Whether the takeover is complete, so this blank server only has to load the state."""
        owner, _ = await self.engine.get_json(OWNER_KEY, Owner)
        binding, _ = await self.engine.get_json(binding_key(self.parts.server_id), Binding)
        if owner is None or (binding is not None and binding.owner_term == owner.term):
            return False
        return owner.cluster_id == self.cluster_id and self.parts.server_id in owner.successors

    async def read_unsealed(self, manifest: Manifest, known: LogEnd | None = None) -> LogEnd:
        end = await read_end(self.engine, manifest, known)
        log_generation = manifest.meta.configuration.log_generation
        following = end.configuration.log_generation
        if following != log_generation:
            raise self.engine.error(
                f"the cluster has moved to {following.engine or 'raft'}, so its log "
                f"{log_generation.name} is outdated; correct log_engine, or delete that log to "
                "start an empty cluster"
            )
        return end

    async def perform(
        self,
        log_generation: LogGeneration,
        manifest: Manifest | None,
        successors: tuple[Peer, ...] = (),
    ) -> Owner:
        """Take over the log, and make `successors` the cluster's servers.

        Without `successors`, the servers stay the same if this server is a voter. Otherwise it
        becomes the only server.
        """
        # Read most of the log before claiming the lease, because reading may outlast the lease.
        end = await self.read_unsealed(manifest) if manifest else None
        holder = new_holder_name(self.parts)
        epoch = await self._claim(holder)
        term = log_generation.first_term + epoch
        if manifest is not None:
            end = await self.read_unsealed(manifest, end)
            if servers := successors or self._alone_unless_voter(end.configuration):
                await self._append(
                    Configuration(servers, log_generation=log_generation), end, epoch
                )
        owner = await self._next_owner(term, tuple(server.id for server in successors), holder)
        if not await self.engine.put_json(OWNER_KEY, owner, epoch=epoch):
            raise self.engine.error(_OVERTAKEN)
        await self.engine.release(holder)
        logger.warning("took over the log from its former servers: log=%s", log_generation.name)
        return owner

    async def _next_owner(self, term: int, successors: tuple[str, ...] = (), id: str = "") -> Owner:
        former, _ = await self.engine.get_json(OWNER_KEY, Owner)
        return succeeding(former, Owner(self.cluster_id, term, successors, id=id))

    def _alone_unless_voter(self, configuration: Configuration) -> tuple[Peer, ...]:
        own = Peer(self.parts.server_id, self.parts.node.address)
        return () if own.id in voter_ids(configuration) else (own,)

    async def _claim(self, holder: str) -> int:
        for _ in range(_CLAIM_LEASES * _ATTEMPTS_PER_LEASE):
            if epoch := await self.engine.claim(holder, self.lease_s):
                return epoch
            await asyncio.sleep(self.lease_s / _ATTEMPTS_PER_LEASE)
        raise self.engine.error("another server still leads on this log; stop it")

    async def _append(self, configuration: Configuration, end: LogEnd, epoch: int) -> None:
        log_generation = configuration.log_generation
        index = log_generation.seal.index + end.position
        term = log_generation.first_term + epoch
        entry = Entry(index, term, EntryKind.CONFIGURATION, encode_configuration(configuration))
        raw = records.encode_records([entry], end.checksum)
        try:
            await self.engine.append(epoch, end.position + 1, raw)
        except AppendRefused:
            raise self.engine.error(_OVERTAKEN) from None


async def take_over_with_data(
    engine: LogConnection, parts: ShellParts, core: ExternalLogCore, *, force: bool
) -> None:
    """Take over as a server with data: a copy, a replaced server or a learner.

    Raises `Rejected` or `EngineUnavailable`.
    """
    if core.is_diverged:
        raise Rejected("this server has a different history than the engine; see its log")
    lease_s = parts.seconds(core.engine_lease_ticks)
    takeover = Takeover(engine, parts, core.config.cluster_id, lease_s)
    await engine.validate_exists()
    await takeover.evict(force=force)
    # If the engine has lost entries, append no list of servers: it would take a lost entry's index,
    # and the logs would diverge.
    manifest = None if await _lacks_entries(engine, core) else await read_manifest(engine)
    owner = await takeover.perform(core.config.log_generation, manifest)
    await engine.put_json(binding_key(core.id), own_binding(parts, owner, core.durable_index))


async def _lacks_entries(engine: LogConnection, core: ExternalLogCore) -> bool:
    try:
        return not await engine.read(core.config.log_generation.position_of(core.last_index))
    except LogTrimmed:
        return False

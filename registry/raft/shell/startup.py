"""Creates a server's Raft core, from the stored state or for a new server without data."""

import logging

from msgspec.structs import replace

from registry.errors import DamagedStore
from registry.raft.config import RaftConfig
from registry.raft.core import RaftCore
from registry.raft.external_log.core import ExternalLogCore
from registry.raft.membership import new_cluster_id, voter_ids
from registry.raft.messages import (
    TERMS_PER_GENERATION,
    AnyMessage,
    Configuration,
    HardState,
    LogGeneration,
    LogPosition,
    Sealed,
)
from registry.raft.shell.compaction import install_snapshot
from registry.raft.shell.disk import RECOVERED, ServerIdentity, TrustedStart
from registry.raft.shell.parts import ShellParts
from registry.values.sizes.value_room import USUAL

logger = logging.getLogger("registry.raft")

#: How many bytes of entries are applied at a time (at least one entry): 1 to 2 ms of work.
_APPLY_BYTES = 32 << 10


class CoreStartup:
    """Creates the core of one server, based on the stored log.

    Raises `StorageError` if the store belongs to another server.

    The core starts in quarantine if the disk may lack some of this server's votes and
    acknowledgements (R-10). There are two such cases:

    * `reuses_id` is set and the store is blank: an operator has configured the id, so a server
      whose disk was lost may have used it before. It stays in quarantine until the cluster has
      removed that server.
    * `born_at`, the birth time of the store's directory, differs from that of the last run: the
      directory is a copy, and this server may have continued on the original after the copy was
      made.
    """

    def __init__(self, parts: ShellParts, *, reuses_id: bool, born_at: int) -> None:
        self._parts = parts
        self._log = parts.log
        self._reuses_id = reuses_id
        self._born_at = born_at
        self._cluster_id = self._log.identity.cluster_id if self._log.identity else ""
        self._log.establish(ServerIdentity(parts.server_id, self._cluster_id))

    def recover(self) -> RaftCore:
        """Create the core from the stored state. Completes an interrupted installation first.

        Raises `Corrupt` if log and state are inconsistent.
        """
        if (meta := self._log.pending_install) is not None:
            logger.warning("finishing the installation of snapshot %s after a restart", meta.id)
            install_snapshot(self._parts, meta, staged=None)
        self._raise_term()
        is_quarantined = self._may_have_forgotten()
        # A blank store is no copy of any votes, and its own later copies must be noticed.
        if self._log.is_empty or not is_quarantined:
            self._log.trust(TrustedStart(self._born_at, self._log.origin.vote_floor))
        # A killed process leaves unsynced writes. The core will treat the whole log as durable, so
        # sync it before any vote or acknowledgement relies on it.
        self._parts.store.sync()
        applied = self._parts.machine.applied_index
        first = self._log.first_index()
        last = self._log.last_index()
        if not first - 1 <= applied <= last:
            reason = f"the state is at index {applied}, but the Raft log holds {first}..{last}"
            raise DamagedStore("a part of the store", reason)
        return self._new_core(restarted=not self._log.is_empty, quarantined=is_quarantined)

    def _may_have_forgotten(self) -> bool:
        if self._log.is_empty:
            return self._reuses_id
        others = set(voter_ids(self._log.configuration)) - {self._parts.server_id}
        # A sole voter needs no quarantine: no other server relies on its votes or acknowledgements.
        return bool(others) and self._log.origin.born_at not in (0, self._born_at)

    def trust_copy(self, hard_state: HardState, vote_floor: LogPosition) -> None:
        """Accept a copied data directory as this server's own. This is synced before any vote."""
        # The term goes first. After a crash, a trusted copy with its old term could vote twice.
        self._log.save(hard_state, ())
        self._log.trust(TrustedStart(self._born_at, vote_floor))

    def bootstrap(self, configuration: Configuration) -> RaftCore:
        """Create the core of a server that starts a new cluster with `configuration`."""
        # Always derive a new id. An id adopted earlier may belong to a cluster that still exists,
        # and the other founding servers may not know it.
        self._cluster_id = new_cluster_id(
            configuration.servers, configuration.log_generation.engine
        )
        self._log.reidentify(ServerIdentity(self._parts.server_id, self._cluster_id))
        self._log.begin(configuration)
        return self._new_blank_core()

    def adopt(self, cluster_id: str) -> RaftCore:
        """Create the core of a server that waits for messages from the cluster with this id."""
        self._log.reidentify(ServerIdentity(self._parts.server_id, cluster_id))
        self._cluster_id = cluster_id
        return self._new_blank_core()

    def successor(self, former: RaftCore) -> RaftCore:
        """Create the core that replaces `former` after a migration of the log."""
        self._raise_term()
        core = self._new_core(restarted=True, quarantined=former.is_quarantined)
        core.succeed(former)
        return core

    def join_survivor(self, message: AnyMessage, core: RaftCore) -> bool:
        """After a manual recovery, adopt another server's higher log generation number.

        Servers in different log generations cannot vote for each other. A server moves only if it
        has appended no entry since the recovery, so only one log generation can have a majority.
        Returns whether this server moved.
        """
        base = self._log.snapshot_meta()
        number = message.term // TERMS_PER_GENERATION
        if base is None or base.id != RECOVERED or core.last_index != base.index:
            return False
        is_from_survivor = isinstance(message, Sealed) and not message.seal.index
        if not (
            is_from_survivor and number > self._log.log_generation.number and core.accepts(message)
        ):
            return False
        configuration = replace(base.configuration, log_generation=LogGeneration(number))
        self._log.finish_install(replace(base, configuration=configuration))
        return True

    def _raise_term(self) -> None:
        """After a migration, raise the stored term into the new log generation's range of terms."""
        log = self._log
        term = max(log.log_generation.first_term, log.term(log.first_index() - 1) or 0)
        if log.log_generation.number and log.hard_state.term < term:
            log.save(HardState(term), ())

    def _new_blank_core(self) -> RaftCore:
        # This sync blocks the event loop, but only once in a server's life. The new core treats the
        # written data as durable, and may acknowledge it to a leader at once.
        self._parts.store.sync()
        return self._new_core(restarted=False)

    def _new_core(self, *, restarted: bool, quarantined: bool = False) -> RaftCore:
        settings = self._parts.settings
        config = RaftConfig(
            id=self._parts.server_id,
            cluster_id=self._cluster_id,
            log_generation=self._log.log_generation,
            election_ticks=settings.election_ticks,
            sticky_ticks=settings.sticky_ticks,
            heartbeat_ticks=settings.heartbeat_ticks,
            max_proposals=settings.proposals_max,
            max_proposal_bytes=settings.proposal_bytes_max,
            max_entry_bytes=USUAL.entry_bytes
            if self._log.log_generation.name
            else settings.entry_bytes_max,
            max_apply_bytes=_APPLY_BYTES,
        )
        kind = ExternalLogCore if config.log_generation.name else RaftCore
        return kind(
            config,
            self._log,
            self._log.hard_state,
            self._log.configuration,
            self._parts.machine.applied_index,
            self._parts.rng,
            restarted=restarted,
            quarantined=quarantined,
            vote_floor=self._log.origin.vote_floor,
        )

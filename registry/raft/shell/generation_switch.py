"""Replaces a server's core after the log was migrated, which starts a new *log generation*.

There are three ways there: the server applies the seal of its log generation, it receives a
snapshot of a later log generation, or it meets another survivor of a manual recovery. Each waits
until all writes of the old core are durable. See `registry/raft/external_log/DESIGN.md`.
"""

from registry.raft.messages import AnyMessage, SnapshotMeta
from registry.raft.ready import RaftRole, RoleChange
from registry.raft.shell.applier import Applier
from registry.raft.shell.compaction import Compaction, ReceivedSnapshot
from registry.raft.shell.cross_generation import CrossGenerationMessages
from registry.raft.shell.disk import DiskLog
from registry.raft.shell.generation_task import GenerationTask
from registry.raft.shell.group_commit import GroupCommit
from registry.raft.shell.inbox import Inbox
from registry.raft.shell.startup import CoreStartup
from registry.raft.shell.state import ShellState
from registry.raft.shell.transitions import Transitions


class GenerationSwitch:
    """Replaces the core after a log migration. All methods run within a step of the Raft loop."""

    def __init__(
        self,
        state: ShellState,
        *,
        log: DiskLog,
        inbox: Inbox,
        startup: CoreStartup,
        commit: GroupCommit,
        applier: Applier,
        compaction: Compaction,
        generation_task: GenerationTask,
        cross_generation: CrossGenerationMessages,
        transitions: Transitions,
    ) -> None:
        self._state = state
        self._log = log
        self._inbox = inbox
        self._startup = startup
        self._commit = commit
        self._applier = applier
        self._compaction = compaction
        self._generation_task = generation_task
        self._cross_generation = cross_generation
        self._transitions = transitions
        compaction.received.subscribe(self._offer_snapshot)

    def cut_if_sealed(self) -> None:
        """Complete a migration: empty the local log and switch to a new core. Does nothing until
        the migration's entry (the seal) is applied and all writes are durable."""
        core = self._state.core
        if not core.is_sealed:
            return
        seal = core.configuration.log_generation.seal
        if core.applied_index == seal.index and self._commit.is_idle:
            name = f"{seal.term}-{seal.index}"
            self._log.finish_install(SnapshotMeta(name, seal.index, seal.term, core.configuration))
            self._enter_generation()

    def receive_cross_generation(self, message: AnyMessage) -> None:
        """Handle a message from a server that is a log migration ahead of us or behind us."""
        core = self._state.core
        self._cross_generation.handle(message, core)
        if self._commit.is_idle and self._startup.join_survivor(message, core):
            self._enter_generation()

    def _offer_snapshot(self, snapshot: ReceivedSnapshot) -> None:
        """Pass a received snapshot to the core. If the snapshot is from after a migration that we
        missed, install it and replace the core first."""
        meta = snapshot.meta
        if meta.configuration.log_generation.number > self._log.log_generation.number:
            is_idle = self._applier.is_idle and self._commit.is_idle
            if not is_idle or not self._compaction.is_needed(meta):
                return  # drop the snapshot; the leader sends it again if necessary
            self._commit.install(meta)
            self._enter_generation()
        self._state.core.snapshot_received(meta, snapshot.sender)

    def _enter_generation(self) -> None:
        core = self._state.core = self._startup.successor(self._state.core)
        self._generation_task.enter(core)
        reason = f"the log continues on {core.config.log_generation.engine or 'raft'}"
        self._transitions.change_role(RoleChange(RaftRole.FOLLOWER, core.term, "", reason))
        self._transitions.publish_configuration()
        for server in core.configuration.servers:
            if server.id != core.id:
                self._cross_generation.announce(core, server.id)
        for message in self._cross_generation.take_early():
            self._inbox.receive(message)

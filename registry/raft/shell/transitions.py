"""Reports changes of the role and the configuration: first to subscribers, then to requests."""

import asyncio
import logging
from collections.abc import Callable

from registry.errors import NotLeader
from registry.raft.messages import Configuration
from registry.raft.ready import RaftRole, RoleChange
from registry.raft.shell.compaction import Compaction
from registry.raft.shell.generation_task import GenerationTask
from registry.raft.shell.metrics import RaftMetrics
from registry.raft.shell.parts import Transport
from registry.raft.shell.requests import Proposals, Waiters, WaitingReads
from registry.raft.shell.state import ShellState
from registry.values.telemetry.publisher import Publisher

logger = logging.getLogger("registry.raft")


class Transitions:
    """Notifies the other parts of a new role, a new configuration, or the end of the loop."""

    def __init__(
        self,
        state: ShellState,
        transport: Transport,
        proposals: Proposals,
        reads: WaitingReads,
        compaction: Compaction,
        generation_task: GenerationTask,
        metrics: RaftMetrics,
        name_of: Callable[[str], str],
    ) -> None:
        self.role_changes = Publisher[RoleChange]()
        self.configurations = Publisher[Configuration]()
        self.failures = Publisher[Exception]()
        self.leadership_ended = Waiters()
        self._state = state
        self._transport = transport
        self._proposals = proposals
        self._reads = reads
        self._compaction = compaction
        self._generation_task = generation_task
        self._metrics = metrics
        self._name_of = name_of
        self._leader_changed = Waiters()
        self._configuration_changed = Waiters()
        self._published: Configuration | None = None

    def change_role(self, change: RoleChange) -> None:
        core = self._state.core
        logger.info(
            "raft role is %s (%s): node=%s term=%d leader=%s",
            change.role.value,
            change.explanation,
            self._name_of(core.config.id),
            change.term,
            self._name_of(change.leader_id) if change.leader_id else "unknown",
        )
        self._metrics.role_changed(change.role, change.reason)
        # The leader's other tasks stop before any request learns that leadership is lost.
        if not self._generation_task.is_founding:
            self.role_changes.publish(change)
        elif change.role is RaftRole.LEADER:
            self._generation_task.found(core)
        elif change.leader_id:
            logger.info("%s; the leader's log has the details", self._generation_task.outage)
        self._leader_changed.resolve()
        if change.role is not RaftRole.LEADER:
            lost = "leadership was lost before the command was committed"
            self._proposals.fail_appended(self._generation_task.outage or lost)
            self._reads.leadership_lost(core.leader_id)
            self.leadership_ended.resolve()
            self._compaction.leadership_lost()

    def publish_configuration_if_new(self) -> None:
        if self._state.core.configuration is not self._published:
            self.publish_configuration()

    def publish_configuration(self) -> None:
        configuration = self._published = self._state.core.configuration
        self._state.is_serving = not self._generation_task.is_founding
        self._transport.set_peers(configuration)
        self.configurations.publish(configuration)
        self._configuration_changed.resolve()

    def end(self) -> None:
        """Fail all waiting requests, because the loop has ended."""
        self._proposals.end()
        self._reads.end()
        for waiters in (self.leadership_ended, self._leader_changed, self._configuration_changed):
            waiters.refuse(None)

    def report_failure(self, cause: Exception) -> None:
        self.failures.publish(cause)
        core = self._state.core
        if core.role is RaftRole.LEADER:
            # The core is stopped, but the leader's tasks in other modules must end too.
            change = RoleChange(RaftRole.FOLLOWER, core.term, "", "consensus has ended")
            self.role_changes.publish(change)

    async def wait_for_leader(self) -> str:
        await asyncio.sleep(0)
        while not self._state.leader_id:
            if self._state.has_ended:
                raise NotLeader(None)
            await self._leader_changed.join()
        return self._state.leader_id

    async def wait_until_removed(self, server_id: str) -> None:
        while any(server.id == server_id for server in self._state.core.configuration.servers):
            await self._configuration_changed.join()

"""Runs the background tasks that only the leader may run (R-68).

They start once the new leader has applied all earlier entries (a barrier), and end before the loss
of leadership is reported.

The tasks act only through Raft proposals, which fail harmlessly on a deposed leader. The work is
one task group that is cancelled as a whole when leadership ends.

A task that fails starts again alone. If the task is *essential*, the leader also steps down:
without it, clients would rely on sessions, instances or tokens that should be gone.
"""

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, cast

from msgspec.structs import replace

from registry.errors import Rejected, ServerTooOld, Unavailable
from registry.hooks import LeaderTask
from registry.raft.ready import RaftRole, RoleChange
from registry.runtime.keyed_tasks import KeyedTasks
from registry.runtime.supervisor import OnFailure, supervise, task_name
from registry.runtime.tasks import main_cause, task_group
from registry.runtime.wall_clock import now_ms
from registry.server.clocks import LeaderClock
from registry.server.consensus import ClusterConsensus
from registry.server.host import ReplicatedState, ServerPlugins, try_write
from registry.server.writes.levels import FeatureLevels
from registry.state.base import Refused, WriteCommand
from registry.state.cluster import CreateIdentity, cluster_identity
from registry.state.freeze import FREEZE_TOPIC
from registry.state.kv import KvPurge
from registry.state.kv_expiry import next_purge_ms
from registry.state.lock_commands import KvRelease
from registry.state.locks import RELEASES_TOPIC, is_release_due
from registry.state.machine import StateMachine
from registry.state.topics import ALL
from registry.values.telemetry.recorder import Recorder, timed

logger = logging.getLogger("registry.server.leader")

#: Pause before a failed write is tried again.
RETRY_SECONDS = 1.0

#: A server steps down at most once in this time. If a task fails on all servers, they would
#: otherwise do nothing but elect each other.
STEP_DOWN_INTERVAL_S = 60.0

#: How often expired tombstones are deleted. Consul uses the same interval.
PURGE_INTERVAL_SECONDS = 30.0


Task = Callable[[], Coroutine[Any, Any, None]]


class LeaderTasks:
    """Runs tasks while this server leads, and pauses them while it accepts no writes."""

    def __init__(
        self,
        consensus: ClusterConsensus,
        machine: StateMachine,
        recorder: Recorder,
        *,
        has_split_brain: Callable[[], bool],
        on_start: Callable[[], None],
        first: Task,
        essential: Sequence[Task],
        others: Sequence[Task],
        despite_split_brain: Task,
    ) -> None:
        """On becoming leader, call `on_start`, wait until the log is applied (a barrier), await
        `first`, and then run the `essential` tasks and the `others` concurrently.

        When a freeze of writes ends, these steps run again, without the barrier.

        While the cluster has another leader, only `despite_split_brain` runs. The other tasks then
        start anew, so each session gets a whole TTL. A change of `has_split_brain` must touch
        `FREEZE_TOPIC`.
        """
        self._consensus = consensus
        self._machine = machine
        self._recorder = recorder
        self._has_split_brain = has_split_brain
        self._on_start = on_start
        self._first = first
        self._essential = essential
        self._others = others
        self._despite_split_brain = despite_split_brain
        self._must_step_down = asyncio.Event()
        self._stepped_down_at_s = -math.inf
        self._leading = asyncio.Event()
        self._ended = asyncio.Event()  # set when leadership ends; replaced for each new term

    def role_changed(self, change: RoleChange) -> None:
        """Start or end the leader's work. Called before anything else learns of the role change."""
        if change.role is RaftRole.LEADER:
            logger.info("cluster leadership acquired: term=%d", change.term)
            self._ended = asyncio.Event()
            self._leading.set()
        elif self._leading.is_set():
            logger.log(
                logging.INFO if change.is_transfer else logging.WARNING,
                'cluster leadership lost: term=%d reason="%s"',
                change.term,
                change.explanation,
            )
            self._leading.clear()
            self._ended.set()
        if change.leader_id:
            name = self._consensus.name_of(change.leader_id)
            logger.info("New leader elected: payload=%s term=%d", name, change.term)

    async def run(self) -> None:
        """Do the leader's work whenever this server leads, until cancelled."""
        while True:
            await self._leading.wait()
            ended = self._ended
            self._must_step_down.clear()
            async with task_group() as group:
                leading = group.create_task(self._supervise(self._lead, self._essential_failed))
                stepping_down = group.create_task(supervise(self._step_down))
                await ended.wait()
                leading.cancel()
                stepping_down.cancel()

    async def _supervise(self, task: Task, on_failure: OnFailure | None = None) -> None:
        """Supervise a task. The errors that the end of this leadership causes are no failures."""
        ended = self._ended

        async def run() -> None:
            try:
                await task()
            except Exception as error:
                if not (ended.is_set() and isinstance(main_cause(error), Unavailable)):
                    raise

        await supervise(run, on_failure, name=task_name(task))

    def _essential_failed(self, error: Exception) -> None:
        is_due = time.monotonic() >= self._stepped_down_at_s + STEP_DOWN_INTERVAL_S
        # An overload or an outage would hit the next leader too.
        if is_due and not isinstance(error, Unavailable):
            self._must_step_down.set()

    async def _step_down(self) -> None:
        """Try to transfer leadership after each failure of an essential task."""
        while await self._must_step_down.wait():
            self._must_step_down.clear()
            if len(self._consensus.configuration.servers) == 1:
                continue
            logger.warning("stepping down, because an essential task of the leader has failed")
            # Set the time first: a successful transfer cancels this task.
            self._stepped_down_at_s = time.monotonic()
            try:
                await self._consensus.transfer()
            except (Rejected, Unavailable) as error:
                logger.warning("leadership transfer failed: error=%s", error)
                self._stepped_down_at_s = -math.inf

    async def _lead(self) -> None:
        self._on_start()
        with timed(self._recorder, "leader.barrier"):
            await self._consensus.barrier()
        while True:
            if self._machine.freeze.is_on:
                logger.warning("the cluster is frozen, and is not accepting writes")
                await self._until(lambda: not self._machine.freeze.is_on)
                self._on_start()
            await self._first()
            async with asyncio.TaskGroup() as group:
                running = [
                    group.create_task(self._work_without_split_brain()),
                    group.create_task(self._supervise(self._despite_split_brain)),
                ]
                await self._until(lambda: self._machine.freeze.is_on)
                for each in running:
                    each.cancel()

    async def _work_without_split_brain(self) -> None:
        while True:
            if self._has_split_brain():
                await self._until(lambda: not self._has_split_brain())
                self._on_start()
            async with asyncio.TaskGroup() as group:
                running = [
                    group.create_task(self._supervise(task, self._essential_failed))
                    for task in self._essential
                ]
                running += [group.create_task(self._supervise(task)) for task in self._others]
                await self._until(self._has_split_brain)
                for each in running:
                    each.cancel()

    async def _until(self, is_reached: Callable[[], bool]) -> None:
        while not is_reached():
            with self._machine.topics.waiting((FREEZE_TOPIC,)) as changed:
                await changed.event.wait()


class PluginLeaderTasks:
    """The leader tasks of features and plugins. A reload may change them during a leadership."""

    def __init__(self, state: ReplicatedState, plugins: ServerPlugins) -> None:
        self._state = state
        self._tasks = KeyedTasks(self._run_plugin_task)
        self.use_plugins(plugins)

    def use_plugins(self, plugins: ServerPlugins) -> None:
        self._tasks.replace({task.name: task for task in plugins.leader_tasks})

    def role_changed(self, change: RoleChange) -> None:
        # Tasks see this term, so record it only if this server is its leader.
        if change.role is RaftRole.LEADER:
            self._state = replace(self._state, term=change.term)

    async def run(self) -> None:
        await self._tasks.run()

    async def _run_plugin_task(self, task: LeaderTask) -> None:
        # `isolate_leader_task` has wrapped the function, and adds the context and the term.
        run = cast("Callable[[object], Awaitable[None]]", task.run)
        await run(self._state)


class Housekeeping:
    """The leader's routine writes: the cluster id, the feature level, and KV cleanup."""

    def __init__(
        self,
        machine: StateMachine,
        propose: WriteCommand,
        levels: FeatureLevels,
        reach_writing_level: Task,
        clock: LeaderClock,
    ) -> None:
        self._machine = machine
        self._propose = propose
        self._levels = levels
        self._reach_writing_level = reach_writing_level
        self._clock = clock

    async def begin(self) -> None:
        """Give a new cluster its feature level, and the id that keeps other clusters out."""
        await self._clock.now_ms()  # a leader with a wrong clock must start no task
        await self._reach_writing_level()
        await self._establish_level()  # first, because a cluster with an id is no longer new
        if not cluster_identity(self._machine.reader).id:
            await self._propose(CreateIdentity())

    async def release_locks(self) -> None:
        """Release the locks of ended sessions in small steps. Sleeps while there are none."""
        while True:
            with self._machine.topics.waiting((RELEASES_TOPIC,)) as due:
                if not is_release_due(self._machine.reader):
                    await due.event.wait()
                    continue
            action = "release the locks of ended sessions"
            if not await try_write(self._propose(KvRelease()), logger, action):
                await asyncio.sleep(RETRY_SECONDS)

    async def _establish_level(self) -> None:
        with suppress(ServerTooOld):  # an older server has just joined
            await self._levels.establish(self._propose)

    async def keep_level(self) -> None:
        """Store the cluster's feature level again after each restore."""
        while True:
            with self._machine.topics.waiting((ALL,)) as restored:
                await self._establish_level()
                await restored.event.wait()

    async def purge(self) -> None:
        """Periodically delete expired tombstones and lock delays."""
        while True:
            due_ms = next_purge_ms(self._machine.reader)
            is_due = due_ms is not None and due_ms <= now_ms()
            # After a failed purge, wait: it would fail again at once.
            if is_due and not isinstance(await self._propose(KvPurge()), Refused):
                continue
            await asyncio.sleep(PURGE_INTERVAL_SECONDS)

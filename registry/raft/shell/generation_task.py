"""Starts and stops the task that talks to a log engine, as the log migrates between engines."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine

from registry.errors import Rejected
from registry.raft.core import RaftCore
from registry.raft.external_log.core import ExternalLogCore
from registry.raft.membership import Seal
from registry.raft.messages import LogGeneration, Probe, SnapshotMeta
from registry.raft.shell.engine.calls import EngineCalls
from registry.raft.shell.engine.migration import (
    connected,
    create_named_log,
    validate_log,
    wait_for_snapshot,
)
from registry.raft.shell.engine.ownership.abandoned_log import abandon
from registry.raft.shell.engine.ownership.bootstrap import EngineBootstrap
from registry.raft.shell.engine.ownership.takeover import take_over_with_data
from registry.raft.shell.engine.snapshots.loader import Install, SnapshotLoader
from registry.raft.shell.inbox import Inbox
from registry.raft.shell.parts import ShellParts
from registry.raft.shell.reports import EngineHealth


class GenerationTask:
    """Owns the engine task, if any: it sets up a new cluster's log, or uses an existing log."""

    def __init__(
        self,
        parts: ShellParts,
        inbox: Inbox,
        append: Callable[[Seal], Awaitable[None]],
        install: Install,
    ) -> None:
        """`append` proposes a migration of the log, and returns once that is committed."""
        self._parts = parts
        self._inbox = inbox
        self._append = append
        self._install = install
        self._loader = SnapshotLoader(parts, install)
        self.health = EngineHealth()
        self.calls: EngineCalls | None = None  # None under Raft
        self._tasks: asyncio.TaskGroup | None = None
        self._task: asyncio.Task[None] | None = None

    @property
    def is_founding(self) -> bool:
        return self._parts.log.is_founding

    @property
    def outage(self) -> str:
        if not (self.is_founding or self.health.error):
            return ""
        log = self._parts.log
        engine = log.log_generation.engine or log.configuration.log_generation.engine
        if self.is_founding:
            return f"the new servers wait to create their log in {engine}, or to take it over"
        return f"the log engine {engine} is unavailable"

    def begin(self, tasks: asyncio.TaskGroup, core: RaftCore) -> None:
        self._tasks = tasks
        self.enter(core)

    def enter(self, core: RaftCore) -> None:
        """Stop the task for the previous log engine, and start the task that `core` needs."""
        if self.calls is not None and self._task is not None:
            # Clear the engine's errors again once the old task has ended: it may report one more.
            self._task.add_done_callback(lambda _: self._forget_engine())
        self.calls = None
        self._forget_engine()
        if core.config.log_generation.name:
            self._parts.can_detect_failures.clear()
            assert isinstance(core, ExternalLogCore)
            self.calls = EngineCalls(core, self._parts, self._inbox, self.health, self._loader)
            self._replace_task(self.calls.run())
        else:
            left = self._parts.log.engine_notes.left_log
            self._replace_task(abandon(self._parts, core, left) if left else None)

    def _forget_engine(self) -> None:
        """Clear the old engine's errors, unless the log is now on another engine."""
        if self.calls is None:
            self.health.generation_ended()
            self._parts.can_detect_failures.set()

    def stepped(self) -> None:
        if self.calls is not None:
            self.calls.stepped()

    def probed(self, probe: Probe) -> None:
        if self.calls is not None:
            self.calls.connectivity.receive(probe)

    def reopen(self) -> None:
        if self.calls is not None:
            self.calls.reloaded.set()

    def found(self, core: RaftCore) -> None:
        """Start to move a new cluster to its engine. This server has won the Raft election."""
        founding = EngineBootstrap(
            self._parts, core, SnapshotLoader(self._parts, self._install_first)
        )
        self._replace_task(founding.run(self.health, self._append))

    async def _install_first(self, meta: SnapshotMeta) -> None:
        self._task = None  # otherwise `enter` would cancel this very task
        await self._install(meta)

    async def take_over(self, core: RaftCore, *, force: bool) -> None:
        if self.is_founding:
            await EngineBootstrap(self._parts, core, self._loader).take_over(force=force)
        elif isinstance(core, ExternalLogCore):
            async with connected(self._parts, core.config.log_generation) as engine:
                await take_over_with_data(engine, self._parts, core, force=force)
        elif core.configuration.servers:
            raise Rejected("this cluster keeps its log on Raft; see raft/peers.info")
        else:
            raise Rejected(
                "this server waits for other servers; set log_engine, and set bootstrap_expect to "
                "the number of new servers"
            )

    def _replace_task(self, work: Coroutine[None, None, None] | None) -> None:
        assert self._tasks is not None, "the loop is running"
        if self._task is not None:
            self._task.cancel()
        self._task = self._tasks.create_task(work, name="log-engine") if work else None

    async def prepare_seal(self, core: RaftCore, engine: str) -> Seal:
        if not engine:
            return Seal(based_on=core.configuration.index)
        return await create_named_log(self._parts, core, engine)

    async def validate_seal(self, seal: Seal) -> None:
        if seal.engine:
            await validate_log(self._parts, seal)

    async def wait_for_snapshot(self, log_generation: LogGeneration) -> None:
        async with connected(self._parts, log_generation) as engine:
            await wait_for_snapshot(engine, self._loader)

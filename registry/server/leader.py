"""The leader's work: starts after a barrier, and ends before the loss of leadership is reported
(R-68).

All its effects are Raft proposals, so those of a deposed leader fail and do no harm. The work is
one task group that is cancelled as a whole when leadership ends.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, Final

from registry.errors import NotLeader, RegistryError, ServerTooOld, StorageError
from registry.raft.ready import RaftRole, RoleChange
from registry.server.autopilot import DEFAULT_SETTINGS, Autopilot, LeaderView
from registry.server.expiry import SessionTimers
from registry.server.members import LonePool, MemberPool
from registry.server.reconcile import LocalServerFacts, Proposer, Reconciler
from registry.server.rpc.confirmation import Confirmation
from registry.state.base import FEATURE_LEVEL, Command, Refused
from registry.state.kv import (
    RELEASED_MAX,
    RELEASES_TOPIC,
    KvReap,
    KvRelease,
    held_keys,
    is_release_due,
    next_reap_ms,
)
from registry.state.level import RaiseLevel, has_level
from registry.state.machine import StateMachine
from registry.state.operator import AutopilotSettings, GetAutopilot
from registry.state.sessions import (
    SessionCreate,
    SessionDestroy,
    SessionRenew,
    SessionsWithTtl,
    find_session,
)
from registry.state.topics import ALL
from registry.tasks import task_group
from registry.values.durations import SECOND
from registry.values.members import Member
from registry.values.session import Session

logger = logging.getLogger("registry.server.leader")

#: Pause before failed leader work is started again.
RETRY_SECONDS = 1.0

#: How often expired tombstones are deleted. Consul has the same granularity for their 15 minutes.
REAP_INTERVAL_SECONDS = 30.0


#: The commands whose results the leader's session timers follow.
SESSION_COMMANDS: Final = (SessionCreate, SessionRenew, SessionDestroy)


class LeaderDuties:
    """Runs the leader's work while this server leads. The Raft driver calls `role_changed`."""

    def __init__(
        self,
        facts: LocalServerFacts,
        machine: StateMachine,
        proposer: Proposer,
        consensus: LeaderView,
        *,
        autopilot: AutopilotSettings = DEFAULT_SETTINGS,
        more: Sequence[Callable[[], Coroutine[Any, Any, None]]] = (),
        confirmation: Confirmation | None = None,
    ) -> None:
        """`autopilot` is used until an operator sets other values.

        `more` are further tasks that run while this server leads. Without `confirmation`, every
        gossip claim about servers is accepted. Until `attach` is called, the gossip pool contains
        only this server.
        """
        self._machine = machine
        self._more = more if confirmation is None else (*more, confirmation.run)
        self._autopilot_default = autopilot
        self._proposer = proposer
        self._pool: MemberPool = LonePool(facts.as_member())
        self.autopilot = Autopilot(
            facts.datacenter,
            consensus,
            lambda: self._pool,
            self._autopilot_settings,
            monotonic=time.monotonic,
            wall_ms=lambda: time.time_ns() // 1_000_000,
        )
        self.reconciler = Reconciler(
            facts,
            machine,
            proposer,
            consensus,
            lambda: self._pool,
            on_server_added=self.autopilot.act_soon,
            objection=(lambda change: "") if confirmation is None else confirmation.objection,
        )
        if confirmation is not None:
            confirmation.on_found = self.reconciler.request_pass
        self._leading = asyncio.Event()
        self._ended = asyncio.Event()  # set when this leadership ends; each has its own
        self.timers = SessionTimers(
            self._end_session,
            time.monotonic,
            lambda session_id: len(held_keys(machine.reader, session_id, RELEASED_MAX)),
        )

    @property
    def pool(self) -> MemberPool:
        return self._pool

    def attach(self, pool: MemberPool) -> None:
        """Follow the members of `pool` from now on."""
        self._pool = pool
        self.reconciler.request_pass()

    def member_changed(self, member: Member) -> None:
        """A gossip member has changed. REAPED means that the pool has forgotten it. Never waits."""
        self.reconciler.member_changed(member)

    def role_changed(self, change: RoleChange) -> None:
        """Start or end the leader's work. Called before anything else learns of the role change."""
        if change.role is RaftRole.LEADER:
            logger.info("cluster leadership acquired: term=%d", change.term)
            self._ended = asyncio.Event()
            self._leading.set()
        elif self._leading.is_set():
            logger.warning("cluster leadership lost: term=%d reason=%s", change.term, change.reason)
            self._leading.clear()
            self._ended.set()
        if change.leader_id:
            logger.info("New leader elected: payload=%s term=%d", change.leader_id, change.term)

    def observe(self, command: Command, result: Any) -> None:
        """Update the session timers after one of `SESSION_COMMANDS` was applied."""
        if isinstance(command, SessionCreate | SessionRenew):
            if isinstance(result, Session) and result.ttl_ns:
                self.timers.renew(result.id, result.ttl_ns / SECOND)
        elif isinstance(command, SessionDestroy):
            if result is False:  # renewed just before it expired: restart its timer
                session = find_session(self._machine.reader, command.id)
                if isinstance(session, Session):
                    self.timers.renew(session.id, session.ttl_ns / SECOND)
            else:
                self.timers.forget(command.id)

    async def run(self) -> None:
        """Do the leader's work whenever this server leads, until cancelled."""
        while True:
            await self._leading.wait()
            ended = self._ended
            try:
                async with task_group() as group:
                    leading = group.create_task(self._lead())
                    await ended.wait()
                    leading.cancel()
            except StorageError:
                raise  # a failed store cannot be used again
            except RegistryError as problem:
                if ended.is_set():
                    continue  # it failed because leadership was lost
                logger.warning("leader work failed, starting it again: error=%s", problem)
                with suppress(TimeoutError):
                    async with asyncio.timeout(RETRY_SECONDS):
                        await ended.wait()

    def _autopilot_settings(self) -> AutopilotSettings:
        _, record = GetAutopilot().run(self._machine.reader)
        return self._autopilot_default if record is None else record.settings

    async def _lead(self) -> None:
        self.autopilot.begin()
        await self._proposer.barrier()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_timers())
            group.create_task(self.timers.run())
            group.create_task(self._reap())
            group.create_task(self._release())
            group.create_task(self.reconciler.run())
            group.create_task(self.autopilot.run())
            for work in self._more:
                group.create_task(work())

    async def _keep_timers(self) -> None:
        """Start the timers of all sessions, now and after each restore of the state."""
        while True:
            with self._machine.topics.waiting((ALL,)) as restored:
                _, sessions = SessionsWithTtl().run(self._machine.reader)
                self.timers.reset({s.id: s.ttl_ns / SECOND for s in sessions})
                await restored.event.wait()
            self.reconciler.request_pass()

    async def _end_session(self, session_id: str) -> None:
        await self._proposer.propose(SessionDestroy(id=session_id, reason="ttl"))

    async def _release(self) -> None:
        """Release the locks of ended sessions in small steps. Sleeps while there are none."""
        while True:
            with self._machine.topics.waiting((RELEASES_TOPIC,)) as due:
                if not is_release_due(self._machine.reader):
                    await due.event.wait()
                    continue
            try:
                if not isinstance(await self._proposer.propose(KvRelease()), Refused):
                    continue
            except (NotLeader, StorageError):
                raise
            except RegistryError as problem:
                logger.warning("could not release the locks of ended sessions: error=%s", problem)
            await asyncio.sleep(RETRY_SECONDS)

    async def _raise_level(self) -> None:
        """Raise the feature level of the cluster if all servers support it."""
        if not has_level(self._machine.reader, FEATURE_LEVEL):
            with suppress(ServerTooOld):
                await self._proposer.propose(RaiseLevel(to=FEATURE_LEVEL))

    async def _reap(self) -> None:
        """Delete tombstones and lock delays when they expire. Sleeps while there are none."""
        while True:
            await self._raise_level()
            due_ms = next_reap_ms(self._machine.reader)
            now_ms = time.time_ns() // 1_000_000
            is_due = due_ms is not None and due_ms <= now_ms
            # After a failed reap, wait: it would fail again at once.
            if is_due and not isinstance(await self._proposer.propose(KvReap()), Refused):
                continue
            await asyncio.sleep(REAP_INTERVAL_SECONDS)

"""The leader's work: starts after a barrier, and ends before the loss of leadership is reported
(R-68).

All its effects are Raft proposals, so those of a deposed leader fail and do no harm. The work is
one task group that is cancelled as a whole when leadership ends.
"""

from __future__ import annotations

import asyncio
import logging
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from registry.errors import NotLeader, RegistryError, ServerTooOld, StorageError
from registry.raft.ready import RaftRole, RoleChange
from registry.server.autopilot import Autopilot
from registry.server.expiry import SessionTimers
from registry.server.reconcile import Reconciler
from registry.server.restores import drop_abandoned
from registry.server.rpc.confirmation import Confirmation
from registry.state.base import Command, Refused
from registry.state.cluster import CreateIdentity, cluster_identity
from registry.state.kv import (
    RELEASED_MAX,
    RELEASES_TOPIC,
    KvReap,
    KvRelease,
    held_keys,
    is_release_due,
    next_reap_ms,
)
from registry.state.level import RaiseLevel, state_level
from registry.state.operator import AutopilotSettings, GetAutopilot, settings_in_force
from registry.state.sessions import (
    SessionCreate,
    SessionDestroy,
    SessionRenew,
    SessionsWithTtl,
    find_session,
)
from registry.state.topics import ALL
from registry.tasks import is_set_within, shielded, task_group
from registry.values.durations import SECOND
from registry.values.recorder import timed
from registry.values.session import Session

if TYPE_CHECKING:
    from registry.server.acl.duties import AclDuties
    from registry.server.server import Server

logger = logging.getLogger("registry.server.leader")

#: Pause before failed leader work is started again.
RETRY_SECONDS = 1.0

#: How often expired tombstones are deleted. Consul has the same granularity for their 15 minutes.
REAP_INTERVAL_SECONDS = 30.0


#: The commands whose results the leader's session timers follow.
SESSION_COMMANDS: Final = (SessionCreate, SessionRenew, SessionDestroy)


class LeaderDuties:
    """Runs the leader's work while this server leads. The Raft driver calls `role_changed`."""

    def __init__(self, server: Server) -> None:
        facts, machine, driver = server.settings.facts, server.machine, server.driver
        self._server = server
        self._machine = machine
        self.autopilot = Autopilot(
            facts.datacenter, driver, lambda: server.pool, self._autopilot_settings
        )
        self.reconciler = Reconciler(
            facts, machine, server.propose, driver, lambda: server.pool, self.autopilot.act_soon
        )
        self.reconciler.recorder = server.recorder
        network = server.network
        self._confirmation = Confirmation(
            network.hello, driver, network.addresses.connected_address, network.rpc.security
        )
        self._confirmation.on_found = self.reconciler.request_pass
        self.reconciler.change_error = self._confirmation.change_error
        #: None while access control is off.
        self.acl: AclDuties | None = None
        self._leading = asyncio.Event()
        self._ended = asyncio.Event()  # set when this leadership ends; each has its own
        self.timers = SessionTimers(
            self._expire,
            time.monotonic,
            lambda session_id: len(held_keys(machine.reader, session_id, RELEASED_MAX)),
        )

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

    def observe(self, command: Command, applied: asyncio.Future[Any]) -> asyncio.Future[Any]:
        """Update the session timers once one of `SESSION_COMMANDS` is applied.

        Returns the future for the caller. The timers are updated even if that one is cancelled.
        """
        if isinstance(command, SessionRenew) and self._leading.is_set():
            # No expiry may follow this renewal into the log. The state would refuse it by their
            # timestamps, but not if the wall clock has jumped between the two.
            self._restart_timer(command.id)
        applied.add_done_callback(lambda _: self._update_timers(command, applied))
        return shielded(applied)

    def _update_timers(self, command: Command, applied: asyncio.Future[Any]) -> None:
        if applied.cancelled() or applied.exception():
            return  # the next leader starts all timers
        result = applied.result()
        if isinstance(command, SessionCreate | SessionRenew):
            if isinstance(result, Session) and result.ttl_ns:
                self.timers.renew(result.id, result.ttl_ns / SECOND)
        elif isinstance(command, SessionDestroy):
            if result is False:  # renewed just before it expired
                self._restart_timer(command.id)
            else:
                self.timers.forget(command.id)

    async def _expire(self, session_id: str) -> object:
        with timed(self._server.recorder, "session_ttl.invalidate"):
            return await self._server.propose(SessionDestroy(id=session_id, reason="ttl"))

    def _restart_timer(self, session_id: str) -> None:
        session = find_session(self._machine.reader, session_id)
        if isinstance(session, Session) and session.ttl_ns:
            self.timers.renew(session.id, session.ttl_ns / SECOND)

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
                await is_set_within(ended, RETRY_SECONDS)

    def _autopilot_settings(self) -> AutopilotSettings:
        _, record = GetAutopilot().run(self._machine.reader)
        return settings_in_force(self._server.settings.autopilot, record)

    async def _lead(self) -> None:
        self.autopilot.begin()
        with timed(self._server.recorder, "leader.barrier"):
            await self._server.driver.barrier()
        if not cluster_identity(self._machine.reader).id:
            await self._server.propose(CreateIdentity())  # first: the pool may have foreign members
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_timers())
            group.create_task(self.timers.run())
            group.create_task(self._reap())
            group.create_task(self._release())
            group.create_task(self.reconciler.run())
            group.create_task(self.autopilot.run())
            group.create_task(self._server.feed.lead())
            group.create_task(drop_abandoned(self._machine, self._server.propose))
            group.create_task(self._confirmation.run())
            if self.acl is not None:
                group.create_task(self.acl.lead())

    async def _keep_timers(self) -> None:
        """Start the timers of all sessions, now and after each restore of the state."""
        while True:
            with self._machine.topics.waiting((ALL,)) as restored:
                _, sessions = SessionsWithTtl().run(self._machine.reader)
                self.timers.reset({s.id: s.ttl_ns / SECOND for s in sessions})
                await restored.event.wait()
            self.reconciler.request_pass()

    async def _release(self) -> None:
        """Release the locks of ended sessions in small steps. Sleeps while there are none."""
        while True:
            with self._machine.topics.waiting((RELEASES_TOPIC,)) as due:
                if not is_release_due(self._machine.reader):
                    await due.event.wait()
                    continue
            try:
                if not isinstance(await self._server.propose(KvRelease()), Refused):
                    continue
            except (NotLeader, StorageError):
                raise
            except RegistryError as problem:
                logger.warning("could not release the locks of ended sessions: error=%s", problem)
            await asyncio.sleep(RETRY_SECONDS)

    async def _raise_level(self) -> None:
        """Raise the feature level of the state to the highest one that all servers announce."""
        own_level = self._server.settings.facts.feature_level
        for level in range(own_level, state_level(self._machine.reader), -1):
            with suppress(ServerTooOld):
                await self._server.propose(RaiseLevel(to=level))
                return

    async def _reap(self) -> None:
        """Delete tombstones and lock delays when they expire. Sleeps while there are none."""
        while True:
            await self._raise_level()
            due_ms = next_reap_ms(self._machine.reader)
            now_ms = time.time_ns() // 1_000_000
            is_due = due_ms is not None and due_ms <= now_ms
            # After a failed reap, wait: it would fail again at once.
            if is_due and not isinstance(await self._server.propose(KvReap()), Refused):
                continue
            await asyncio.sleep(REAP_INTERVAL_SECONDS)

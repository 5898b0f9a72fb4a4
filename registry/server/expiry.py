"""Session expiry: the leader keeps the timers, and ends sessions through the log (R-38).

A session is destroyed by a command if it was not renewed for twice its TTL. A renewal only moves a
deadline in the leader's memory. That is safe because of three conditions:

* The leader has its lease, so no successor has started its own timers yet.
* A new leader gives each session a whole TTL, because it knows nothing of earlier renewals.
* No expiry of the session is in the log, where it could still be committed.

Without the lease, or after an expiry was proposed, the renewal is proposed too. The log then
decides whether this server still leads and whether the session still exists.

All timers are in one heap, with one entry for each session however often it is renewed.
Sessions that are due together are proposed in groups, so that they share the syncs of the log.
"""

import asyncio
import heapq
import logging
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from registry.errors import RegistryError
from registry.runtime.tasks import is_set_within
from registry.server.consensus import Consensus
from registry.server.writes.proposals import Proposer
from registry.server.writes.steps import Proceed, Write
from registry.state.base import Command, Refused
from registry.state.locks import RELEASED_MAX, held_keys
from registry.state.machine import StateMachine
from registry.state.sessions import (
    SessionCreate,
    SessionDestroy,
    SessionRenew,
    SessionsWithTtl,
    ended_session_ids,
    find_session,
)
from registry.state.topics import ALL, Topic
from registry.values.session import Session
from registry.values.telemetry.recorder import Recorder, timed
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.server.expiry")

#: A session ends after its TTL times this factor: clients renew late when the network or the leader
#: is slow, and the API promises at most twice the TTL.
GRACE_FACTOR = 2.0

#: Time that a new leader adds to each TTL. On a log engine, the old leader may still acknowledge
#: renewals until its lease ends, which takes at most this long.
HANDOVER_SECONDS = 2.0

#: How many heap entries are looked at in one iteration of the event loop: about a millisecond.
_ENTRIES_MAX = 1024

#: Most sessions that expire in one group, to leave room for other writes in the log's queue.
GROUP_MAX = 64

#: A batch of expiring sessions takes no further session once they hold this many locks, because all
#: these locks may be released in one iteration of the event loop.
GROUP_LOCKS_MAX = 256

#: Pause before a session that could not be destroyed is tried again.
RETRY_SECONDS = 1.0


@dataclass(eq=False)
class SessionTimers:
    """A deadline for each session, on the loop's monotonic clock: of its TTL, or its lock delay."""

    destroy: Callable[[str], Awaitable[object]]
    clock: Callable[[], float]
    count_locks: Callable[[str], int]
    #: Waits until clients can reach this server. Before that, a missing renewal proves nothing.
    until_reachable: Callable[[], Awaitable[object]]
    #: What `destroy` does, for the log.
    action: str = "expire sessions"

    def __post_init__(self) -> None:
        self._deadlines: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []
        self._changed = asyncio.Event()

    def __len__(self) -> int:
        return len(self._deadlines)

    def reset(self, sessions: dict[str, float]) -> None:
        """Replace all timers: each of these sessions ends after its TTL in seconds, unless it is
        renewed."""
        self._deadlines.clear()
        self._heap.clear()
        for session_id, ttl in sessions.items():
            self.end_after(session_id, ttl)

    def renew(self, session_id: str, ttl: float) -> None:
        """Start or restart a session's timer, when the session is created or renewed."""
        self.end_after(session_id, ttl * GRACE_FACTOR)

    def end_after(self, session_id: str, seconds: float) -> None:
        """End the session after this time, unless it is renewed. Never shortens its timer."""
        deadline = self.clock() + seconds
        if session_id not in self._deadlines:
            self._deadlines[session_id] = deadline
            heapq.heappush(self._heap, (deadline, session_id))
            self._changed.set()
        elif deadline > self._deadlines[session_id]:
            # the heap entry is corrected when it reaches the top
            self._deadlines[session_id] = deadline

    def forget(self, session_id: str) -> None:
        """Stop the timer of an ended session. Its heap entry is removed later."""
        self._deadlines.pop(session_id, None)
        # An entry may not be due for two days, so ended sessions must not pile up until then.
        if len(self._heap) > 2 * len(self._deadlines):
            self._heap = list(zip(self._deadlines.values(), self._deadlines, strict=True))
            heapq.heapify(self._heap)

    async def run(self) -> None:
        """Destroy sessions as they expire, until cancelled."""
        while True:
            self._changed.clear()
            await self.until_reachable()
            while due := self._take_due():
                await self._expire(due)
                await self.until_reachable()
            pause_s = self._heap[0][0] - self.clock() if self._heap else None
            await is_set_within(self._changed, pause_s)

    def _take_due(self) -> list[str]:
        """Remove and return the ids of the next batch of expired sessions."""
        now = self.clock()
        due: list[str] = []
        locks = 0
        for _ in range(_ENTRIES_MAX):
            is_full = len(due) >= GROUP_MAX or locks >= GROUP_LOCKS_MAX
            if is_full or not self._heap or self._heap[0][0] > now:
                break
            _, session_id = heapq.heappop(self._heap)
            if (deadline := self._deadlines.get(session_id)) is None:
                continue
            if deadline > now:
                heapq.heappush(self._heap, (deadline, session_id))
            else:
                del self._deadlines[session_id]
                due.append(session_id)
                locks += self.count_locks(session_id)
        return due

    async def _expire(self, session_ids: list[str]) -> None:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(self._end(session_id)) for session_id in session_ids]
        if errors := [error for task in tasks if (error := task.result())]:
            logger.warning("could not %s: count=%d error=%s", self.action, len(errors), errors[0])

    async def _end(self, session_id: str) -> RegistryError | None:
        if session_id in self._deadlines:
            return None  # renewed before this task started
        try:
            await self.destroy(session_id)
        except RegistryError as error:
            # This server is losing leadership, or the queue is full. Try again later; a new leader
            # would start its own timer.
            self.end_after(session_id, RETRY_SECONDS)
            return error
        return None


class SessionExpiry:
    """Keeps the timers in step with the sessions. The leader calls `run`."""

    def __init__(
        self, consensus: Consensus, machine: StateMachine, proposer: Proposer, recorder: Recorder
    ) -> None:
        self._consensus = consensus
        self._machine = machine
        self._proposer = proposer
        self._recorder = recorder
        self.timers = SessionTimers(
            self._expire,
            time.monotonic,
            lambda session_id: len(held_keys(machine.reader, session_id, RELEASED_MAX)),
            consensus.can_detect_failures.wait,
        )
        #: The sessions whose expiry has no outcome yet: once while it is being proposed, which may
        #: wait, and once while it is in the log. They are at most one group.
        self._expiring: list[str] = []
        self._time_renewal = recorder.timer(SessionRenew.timer).add
        proposer.subscribe((SessionCreate, SessionRenew, SessionDestroy), self.observe)
        machine.topics.listen(self._forget_ended)

    async def renew(self, write: Write, proceed: Proceed) -> Any:
        """The write step that renews a session: in memory if safe, else through the log."""
        command = write.command
        assert isinstance(command, SessionRenew)
        began_s = time.perf_counter()
        has_lease = self._consensus.try_lease_read() and not self._machine.freeze.is_on
        session = find_session(self._machine.reader, command.id)
        if isinstance(session, Refused):
            return session
        if not has_lease or (isinstance(session, Session) and session.id in self._expiring):
            return await proceed(write)
        self._restart_timer(session)
        self._time_renewal((time.perf_counter() - began_s) * 1000)
        return session

    async def run(self, grace_s: Callable[[set[str]], dict[str, float]]) -> None:
        """Expire sessions until cancelled. Each call starts all timers anew, so none is lost."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.keep_timers(grace_s))
            group.create_task(self.timers.run())

    async def keep_timers(self, grace_s: Callable[[set[str]], dict[str, float]]) -> None:
        """Start the timers of all sessions, now and after each restore of the state.

        An agent cannot renew before it has found the servers, so `grace_s` returns, by node, the
        extra seconds for that node's sessions.
        """
        while True:
            with self._machine.topics.waiting((ALL,)) as restored:
                _, sessions = SessionsWithTtl().run(self._machine.reader)
                extra_s = defaultdict(float, grace_s({s.node for s in sessions}))
                self.timers.reset(
                    {s.id: s.ttl_ns / SECOND + HANDOVER_SECONDS + extra_s[s.node] for s in sessions}
                )
                await restored.event.wait()

    def observe(self, command: Command, applied: asyncio.Future[Any]) -> None:
        """Update the timers once a command is applied, even if its caller is cancelled."""
        if isinstance(command, SessionRenew) and self._consensus.is_leader:
            # Restart the timer now, so that no expiry is proposed after this renewal. The state
            # would refuse such an expiry by its timestamp, but not if the wall clock has jumped.
            self._restart_timer(find_session(self._machine.reader, command.id))
        elif isinstance(command, SessionDestroy) and command.reason == "ttl":
            self._expiring.append(command.id)
            applied.add_done_callback(lambda _: self._expiring.remove(command.id))
        applied.add_done_callback(lambda _: self._update_timers(command, applied))

    def _update_timers(self, command: Command, applied: asyncio.Future[Any]) -> None:
        if applied.cancelled() or applied.exception():
            return  # the next leader starts all timers
        result = applied.result()
        if isinstance(command, SessionCreate | SessionRenew):
            self._restart_timer(result)
        elif isinstance(command, SessionDestroy):
            if result is False:  # renewed just before it expired
                self._restart_timer(find_session(self._machine.reader, command.id))
            else:
                self.timers.forget(command.id)

    def _forget_ended(self, topics: frozenset[Topic]) -> None:
        """Stop the timers of sessions that ended in any way, such as with their node or check."""
        if self.timers:
            for session_id in ended_session_ids(self._machine.reader, topics):
                self.timers.forget(session_id)

    async def _expire(self, session_id: str) -> object:
        self._expiring.append(session_id)
        try:
            with timed(self._recorder, "session_ttl.invalidate"):
                return await self._proposer.propose(SessionDestroy(id=session_id, reason="ttl"))
        finally:
            self._expiring.remove(session_id)

    def _restart_timer(self, session: Session | Refused | None) -> None:
        if isinstance(session, Session) and session.ttl_ns:
            self.timers.renew(session.id, session.ttl_ns / SECOND)

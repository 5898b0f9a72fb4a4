"""The syncs of one server: one at a time, like `registry.raft.shell.group_commit`.

Writes during a sync are collected for the next one. Messages wait until the state that they promise
is durable.
"""

from __future__ import annotations

from collections import deque

from registry.raft.ready import RaftRole, Ready
from registry.raft.shell.group_commit import must_sync
from support.checkers import Promise, Violation, voters
from support.clock import MS
from support.simulation.life import Life
from support.simulation.options import T


class GroupCommit:
    """Holds the messages of each `Ready` until everything written before them is durable."""

    def __init__(self, life: Life) -> None:
        self._life = life
        self._unsynced: deque[tuple[Ready, list[Promise]]] = deque()
        self._syncing_since: int | None = None

    def promise(self, ready: Ready) -> None:
        """Send `ready.after`, in order, once the writes of this `Ready` are durable."""
        promises = self._life.promises(ready.after)
        if must_sync(ready) or self._unsynced:
            self._unsynced.append((ready, promises))
            if self._syncing_since is None:
                self._start_sync()
        else:
            self._complete(ready, promises)

    def _start_sync(self) -> None:
        life, options = self._life, self._life.world.options
        self._syncing_since = life.world.schedule.now
        mark, token = life.disk.mark(), self._unsynced[-1][0].token
        stalls = life.world.faulty and life.random.random() < options.stall
        delay = life.random.randint(MS // 10, options.stall_max if stalls else options.sync_max)

        def durable() -> None:
            # A paused process does not stop its disk.
            if not life.is_over:
                life.disk.synced(mark)
                life.world.checker.synced(life.server_id)
                life.later(life.random.randint(0, MS), lambda: self._finish_sync(token))

        life.world.schedule.after(delay, durable)

    def _finish_sync(self, token: int) -> None:
        self._syncing_since = None
        while self._unsynced:
            ready, promises = self._unsynced[0]
            if must_sync(ready) and ready.token > token:
                break
            self._unsynced.popleft()
            self._complete(ready, promises)
            self._life.crash_point()
        if self._unsynced:
            self._start_sync()

    def _complete(self, ready: Ready, promises: list[Promise]) -> None:
        core = self._life.core
        core.persisted(ready.token)
        self._life.send([promise for promise in promises if promise.message.term >= core.term])

    def resumed(self) -> None:
        """Do not count a pause of the process as time of the running sync."""
        if self._syncing_since is not None:
            self._syncing_since = self._life.world.schedule.now

    def check(self) -> None:
        """Check that a leader steps down if its disk hangs (R-29)."""
        life, since = self._life, self._syncing_since
        if since is None:
            return
        now = life.world.schedule.now
        if len(voters(life.core.configuration)) < 2:
            self._syncing_since = now  # the time counts only while another voter could take over
        elif now - since > 2 * T and life.core.role is RaftRole.LEADER:
            raise Violation("I-17", f"{life.server_id} leads although its disk hangs")

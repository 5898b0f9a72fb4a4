"""Writes each `Ready` to the store, and sends its votes and acknowledgements after the sync.

**Group commit.** At most one sync runs at a time. The next sync covers everything written
meanwhile, so a thousand concurrent proposals share one sync, and a single proposal waits for one
only (R-11). A vote or an acknowledgement (`Ready.after`) leaves only after the sync that makes
its data durable (consensus.md, section 3).

**The applied state** becomes durable with the next sync of the log, or with its own sync if none
follows. Safety does not need that, but a server that restarts without a leader then has fresher
data for stale reads.

**Failure.** A failed sync or write is final: the process must stop, and trust only the data that it
reads back after a restart (R-8).
"""

import asyncio
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import SimpleQueue

from registry.raft.core import RaftCore
from registry.raft.messages import SnapshotMeta
from registry.raft.ready import Ready
from registry.raft.shell.compaction import Compaction
from registry.raft.shell.metrics import elapsed_ms
from registry.raft.shell.parts import ShellParts
from registry.runtime.tasks import wait_despite_cancellation

#: If no log write causes a disk sync within this time, the applied state is synced on its own.
STATE_SYNC_S = 0.5


def must_sync(ready: Ready) -> bool:
    return bool(ready.hard_state or ready.entries or ready.snapshot)


class SyncThread:
    """Runs jobs in order. A daemon thread, so that a hanging disk does not delay the exit."""

    def __init__(self) -> None:
        self._jobs: SimpleQueue[Callable[[], object] | None] = SimpleQueue()
        #: Adds a job; None ends the thread.
        self.submit = self._jobs.put
        threading.Thread(target=self._work, name="raft-sync", daemon=True).start()

    def _work(self) -> None:
        with suppress(RuntimeError):  # the event loop is closed, so no result can be delivered
            while (job := self._jobs.get()) is not None:
                job()


class GroupCommit:
    """Queue of one server's written `Ready`s that are not durable yet.

    The syncs run in a thread of their own, so that the event loop never waits for a disk.
    `wake` schedules the loop's next step, which must call `complete_synced`. `time_sync` receives
    the milliseconds of each sync.
    """

    def __init__(
        self,
        parts: ShellParts,
        compaction: Compaction,
        wake: Callable[[], None],
        time_sync: Callable[[float], None],
    ) -> None:
        self._time_sync = time_sync
        self._sync_began_s = 0.0
        self.syncs = 0
        self._parts = parts
        self._compaction = compaction
        self._wake = wake
        self._unsynced: deque[Ready] = deque()  # in token order
        self._installed: list[SnapshotMeta] = []  # installed outside a `Ready`, and not durable yet
        self._syncing = False
        self._thread: SyncThread | None = None
        self._synced: int | None = None
        self._failure: BaseException | None = None
        self._covered_index = 0  # the applied index when the last sync began
        self._state_timer: asyncio.TimerHandle | None = None

    @property
    def is_idle(self) -> bool:
        """Whether all `Ready`s are durable, and no sync runs."""
        return not (self._unsynced or self._syncing)

    def begin(self) -> None:
        self._report = asyncio.get_running_loop().call_soon_threadsafe
        self._thread = SyncThread()
        self._covered_index = self._parts.machine.applied_index

    async def end(self) -> None:
        """Stop the thread, and wait for a running sync: the store may be closed afterwards."""
        if self._state_timer is not None:
            self._state_timer.cancel()
        if self._thread is not None:
            ended = asyncio.get_running_loop().create_future()
            self._thread.submit(lambda: self._report(ended.set_result, None))
            self._thread.submit(None)
            await wait_despite_cancellation(ended)

    def write(self, ready: Ready, core: RaftCore) -> None:
        """Write `ready` without syncing. Its votes and acks are sent once it is durable."""
        if must_sync(ready):
            if ready.snapshot is not None:
                self._compaction.install(ready.snapshot)
            if ready.hard_state is not None or ready.entries:
                self._parts.log.save(ready.hard_state, ready.entries)
            self._unsynced.append(ready)
            self._start_sync()
        elif self._unsynced:
            self._unsynced.append(ready)  # its votes and acks may depend on the running sync
        else:
            self._complete(ready, core)

    def install(self, meta: SnapshotMeta) -> None:
        """Install a snapshot from after a missed migration. The next sync makes it durable."""
        assert self.is_idle, "a running sync would not cover the installation"
        self._compaction.install(meta)
        self._installed.append(meta)

    def complete_synced(self, core: RaftCore) -> None:
        """Complete the writes of a finished sync, and start the next one if needed. Raises the
        sync's error if it failed."""
        if self._failure is not None:
            raise self._failure
        if self._synced is None:
            return
        assert self._syncing, "only a sync that was started makes writes durable (I-10)"
        token, self._synced = self._synced, None
        self._syncing = False
        while self._installed:
            self._compaction.drop_snapshot(self._installed.pop())
        while self._unsynced and (
            self._unsynced[0].token <= token or not must_sync(self._unsynced[0])
        ):
            self._complete(self._unsynced.popleft(), core)
        if self._unsynced:
            self._start_sync()

    def sync_state_soon(self) -> None:
        """Schedule a disk sync for the applied state, in case no log write causes one soon."""
        if self._state_timer is None and self._parts.machine.applied_index != self._covered_index:
            loop = asyncio.get_running_loop()
            self._state_timer = loop.call_later(STATE_SYNC_S, self._sync_state, self.syncs)

    def _sync_state(self, syncs_before: int) -> None:
        self._state_timer = None
        if self.syncs == syncs_before:
            self._start_sync()
        self.sync_state_soon()

    def _start_sync(self) -> None:
        if not self._syncing:
            assert self._thread is not None
            self._syncing = True
            self.syncs += 1
            self._sync_began_s = time.perf_counter()
            self._covered_index = self._parts.machine.applied_index
            token = self._unsynced[-1].token if self._unsynced else -1
            self._thread.submit(partial(self._sync, token))

    def _sync(self, token: int) -> None:
        """Sync the store, in the thread. A failed sync is never retried: `_syncing` stays set."""
        error: BaseException | None = None
        try:
            self._parts.store.sync()
        except BaseException as raised:  # the server must stop, whatever the error is
            error = raised
        self._report(self._on_synced, token, error)

    def _on_synced(self, token: int, error: BaseException | None) -> None:
        if error is None:
            self._synced = token
            self._time_sync(elapsed_ms(self._sync_began_s))
        else:
            self._failure = error
        self._wake()

    def _complete(self, ready: Ready, core: RaftCore) -> None:
        """Report `ready` as durable to the core, and send its votes and acknowledgements."""
        core.persisted(ready.token)
        if ready.snapshot is not None:
            self._compaction.drop_snapshot(ready.snapshot)
        if ready.after:
            # Drop votes and acks of older terms: a newer leader may have overwritten the entries
            # that they vouch for.
            term = core.term
            self._parts.transport.send([message for message in ready.after if message.term >= term])

"""Passes committed entries to the state machine, and their results to the proposals."""

import asyncio
import time
from collections.abc import Sequence

from registry.raft.messages import Entry
from registry.raft.shell.inbox import Inbox
from registry.raft.shell.metrics import RaftMetrics, elapsed_ms
from registry.raft.shell.parts import Machine
from registry.raft.shell.requests import Proposals, WaitingReads
from registry.raft.shell.state import ShellState
from registry.runtime.background import in_background


class Applier:
    """Applies committed entries in order.

    An entry that is slow to apply is first prepared in a thread. Applying pauses until that is
    done, while replication continues.
    """

    def __init__(
        self,
        state: ShellState,
        machine: Machine,
        inbox: Inbox,
        proposals: Proposals,
        reads: WaitingReads,
        metrics: RaftMetrics,
    ) -> None:
        self._state = state
        self._machine = machine
        self._inbox = inbox
        self._proposals = proposals
        self._reads = reads
        self._metrics = metrics
        self._tasks: asyncio.TaskGroup | None = None
        #: Committed entries that wait until the first of them is prepared.
        self._held_back: list[Entry] = []
        #: The entries from before the start are applied one by one. If one of them has stopped the
        #: server, the error then tells which.
        self._replay_ends_index = 0

    @property
    def is_idle(self) -> bool:
        """Whether all entries that were passed to `apply` are applied."""
        return not self._held_back

    def begin(self, tasks: asyncio.TaskGroup) -> None:
        self._tasks = tasks
        self._replay_ends_index = self._state.core.last_index

    def apply(self, entries: Sequence[Entry]) -> None:
        if self._held_back:
            self._held_back += entries
            return
        at = self._machine.first_slow_entry(entries)
        if at:
            self._apply_now(entries[:at])
        if at < len(entries):
            assert self._tasks is not None, "the loop is running"
            self._held_back += entries[at:]
            self._tasks.create_task(self._prepare(entries[at]), name="raft-preparation")

    def _apply_now(self, entries: Sequence[Entry]) -> None:
        core = self._state.core
        committed_s = time.perf_counter()
        if entries[0].index <= self._replay_ends_index:
            results = [self._machine.apply([each])[0] for each in entries]
        else:
            results = self._machine.apply(entries)
        assert len(results) == len(entries), "each proposal gets the result of its own entry"
        self._metrics.applied(len(entries), elapsed_ms(committed_s))
        core.applied(entries[-1].index)
        self._proposals.answer(entries, results, core.leader_id, committed_s)

    async def _prepare(self, entry: Entry) -> None:
        if (work := self._machine.preparation(entry)) is not None:
            await in_background(work, is_urgent=True)
        self._inbox.submit(self._apply_held_back)

    def _apply_held_back(self) -> None:
        """Apply the prepared entry, then the entries that waited for it."""
        entries, self._held_back = self._held_back, []
        self._apply_now(entries[:1])
        if len(entries) > 1:
            self.apply(entries[1:])
        self._reads.wake(self._state.core)

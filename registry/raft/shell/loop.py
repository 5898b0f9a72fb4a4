"""The loop of one server's consensus: it passes input to the core, and executes each `Ready`.

Life of a write on the leader:

    propose ─> proposals ─> core.propose ─> Ready: entries ─> store.write (loop, unsynced)
                                                                │ store.sync (its own thread)
      meanwhile the next group gathers in the proposals         v
    answer <─ machine.apply (one write) <─ Ready: committed <─ core.persisted(token)

Input waits in `inbox` and `requests` for the next step. `group_commit` syncs the log; `disk`
explains why no answer waits for a sync of the state (R-7).

On a log engine the core is an `ExternalLogCore` (`registry.raft.external_log`), which has the same
inputs and the same `Ready`. `generation_task` runs the calls to the engine, and `generation_switch`
replaces the core after a migration.
"""

import asyncio
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass

import msgspec

from registry.raft.membership import voter_ids
from registry.raft.messages import AnyMessage, LogQuestion, LogReport, Probe, Sealed, SnapshotChunk
from registry.raft.ready import Ready
from registry.raft.shell.applier import Applier
from registry.raft.shell.compaction import Compaction
from registry.raft.shell.freshness import Freshness
from registry.raft.shell.generation_switch import GenerationSwitch
from registry.raft.shell.generation_task import GenerationTask
from registry.raft.shell.group_commit import GroupCommit
from registry.raft.shell.inbox import Inbox, Ticks
from registry.raft.shell.metrics import RaftMetrics
from registry.raft.shell.parts import Transport
from registry.raft.shell.reports import FollowerView
from registry.raft.shell.requests import Proposals, WaitingReads
from registry.raft.shell.state import ShellState
from registry.raft.shell.transitions import Transitions
from registry.runtime.tasks import task_group

#: One step writes or applies about this many entries, which takes 1 to 2 ms. Steps must be short: a
#: request needs several event loop iterations, and a step can delay each of them.
_STEP_ENTRIES = 64


@dataclass(eq=False, kw_only=True)
class RaftLoop:
    """Feeds the core and executes its effects in the right order. It has no state of its own."""

    state: ShellState
    inbox: Inbox
    ticks: Ticks
    proposals: Proposals
    reads: WaitingReads
    transport: Transport
    commit: GroupCommit
    applier: Applier
    compaction: Compaction
    generation_task: GenerationTask
    switch: GenerationSwitch
    transitions: Transitions
    freshness: Freshness
    metrics: RaftMetrics
    followers: Callable[[], Mapping[str, FollowerView]]

    async def run(self) -> None:
        """Drive the core until cancelled. Raises the error of a failed write or sync."""
        try:
            async with task_group() as tasks:
                try:
                    self._begin(tasks)
                    while True:
                        await self.inbox.wait()
                        self.step()
                finally:
                    self._end()
        except Exception as error:
            self.transitions.report_failure(error)
            raise
        finally:
            # Last, because a hanging disk delays these calls.
            await self.compaction.end()
            await self.commit.end()

    def step(self) -> None:
        """Handle the input that has gathered, within a few milliseconds."""
        self.freshness.invalidate()
        self._pass_input()
        self._execute_readies()
        self.commit.sync_state_soon()
        self.compaction.compact_if_grown()
        self.switch.cut_if_sealed()
        self.generation_task.stepped()
        self.transitions.publish_configuration_if_new()
        self.metrics.stepped(self.followers)
        self.ticks.sleep(self.state.core.ticks_to_work())
        self.freshness.invalidate()  # a subscriber may have refilled the cache mid-step

    def _pass_input(self) -> None:
        """Pass all input to the core. Ticks go first, so that messages get the right time."""
        state = self.state  # do not cache `state.core`: a message or a request may replace it
        self.ticks.start()
        self.ticks.advance(state.core)
        self.commit.complete_synced(state.core)  # sends the votes and acks that are durable now
        for message in self.inbox.take_messages(_STEP_ENTRIES):
            self._deliver(message)
        for request in self.inbox.take_requests():
            request()
        is_syncing = not (self.generation_task.calls or self.commit.is_idle)
        self.proposals.append_to(state.core, is_syncing=is_syncing)
        self.reads.begin(state.core)

    def _execute_readies(self) -> None:
        """Execute `Ready`s until they add up to `_STEP_ENTRIES` entries. The rest must wait.

        So a follower that is far behind still handles messages while it catches up.
        """
        core = self.state.core
        entries = 0
        while core.has_ready():
            if entries >= _STEP_ENTRIES:
                self.inbox.wake()
                break
            ready = core.ready()
            entries += len(ready.entries) + len(ready.committed)
            self._execute(ready)

    def _execute(self, ready: Ready) -> None:
        """Execute one `Ready`, in the order that `registry.raft.ready` documents."""
        if ready.role_change is not None:
            self.transitions.change_role(ready.role_change)
        if ready.now:
            self.transport.send(ready.now)  # send appends before the leader's own write
        self.commit.write(ready, self.state.core)  # holds `ready.after` until it is durable
        if ready.entries:
            self.metrics.entry_times.written(ready.entries[0].index, time.perf_counter())
        if ready.snapshots_wanted:
            self.compaction.send_snapshots(ready.snapshots_wanted)
        if ready.committed:
            self.applier.apply(ready.committed)
        self.reads.confirm(ready, self.state.core)

    def _deliver(self, message: AnyMessage) -> None:
        core = self.state.core
        if (
            isinstance(message, LogQuestion | LogReport | Probe | Sealed)
            and self.generation_task.calls
        ):
            self.generation_task.calls.history.receive(message)
        if isinstance(message, Probe):
            self.generation_task.probed(message)
        elif not core.config.log_generation.has_term(message.term):
            self.switch.receive_cross_generation(message)
        elif isinstance(message, SnapshotChunk):
            # The core validates the sender and resets its timers; it does not need the data.
            core.receive(msgspec.structs.replace(message, data=b""))
            is_from_leader = message.sender == core.leader_id and message.term == core.term
            if is_from_leader and message.receiver == core.id:
                self.compaction.receiving.accept(message)
        else:
            core.receive(message)
            self.compaction.observe(message)

    def _begin(self, tasks: asyncio.TaskGroup) -> None:
        core = self.state.core
        self.state.is_running = True
        self.state.is_serving = not self.generation_task.is_founding
        self.applier.begin(tasks)
        self.commit.begin()
        self.compaction.begin(tasks)
        self.generation_task.begin(tasks, core)
        if voter_ids(core.configuration) == (core.id,):
            core.campaign()  # no other server can lead, so it need not wait for the timeout
        self.inbox.wake()

    def _end(self) -> None:
        self.state.end()
        self.ticks.sleep(None)
        self.freshness.invalidate()
        self.transitions.end()

"""Drives one server's Raft core: passes requests and messages to it, and executes each `Ready`.

Life of a write on the leader:

    propose ─> proposals ─> core.propose ─> Ready: entries ─> store.write (loop, unsynced)
                                                                │ store.sync (its own thread)
      meanwhile the next group gathers in the proposals         v
    answer <─ machine.apply (one write) <─ Ready: committed <─ core.persisted(token)

Input waits in `inbox` and `requests` for the next step. `group_commit` syncs the log; `disk`
explains why the state needs no sync of its own (R-7). `compaction` cuts the log and handles
snapshots, and `startup` creates the core.

On a log engine the core is a `LoggedConsensus` (`registry.raft.logged`), which has the same inputs
and the same `Ready`. A migration replaces the core between two steps. `segments` runs the calls to
the engine.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from registry.background import in_background
from registry.errors import NotLeader, Rejected, TimedOut, TooLarge, Unavailable
from registry.raft.core import RaftCore
from registry.raft.membership import ConfigChange, Seal, voter_ids
from registry.raft.messages import (
    AnyMessage,
    Configuration,
    Entry,
    EntryKind,
    LogPosition,
    SnapshotChunk,
    SnapshotMeta,
)
from registry.raft.ready import RaftRole, Ready, RoleChange
from registry.raft.shell.compaction import Compaction
from registry.raft.shell.disk import DiskLog
from registry.raft.shell.group_commit import GroupCommit
from registry.raft.shell.inbox import Inbox, Ticks
from registry.raft.shell.measuring import RaftMetrics, elapsed_ms
from registry.raft.shell.parts import Machine, OpenLog, ShellParts, Transport, open_no_log
from registry.raft.shell.reports import (
    NEVER_MS,
    FollowerView,
    follower_views,
    statistics_block,
)
from registry.raft.shell.requests import Proposals, Waiters, WaitingReads, fail
from registry.raft.shell.segments import SegmentWork
from registry.raft.shell.settings import RaftSettings
from registry.raft.shell.snapshots import FileSnapshots, MemorySnapshots
from registry.raft.shell.startup import CoreStartup
from registry.raft.shell.strays import StrayMessages
from registry.storage.store import Store
from registry.tasks import task_group
from registry.values.publisher import Publisher
from registry.values.recorder import NullRecorder, Recorder
from registry.values.value_room import HOW_TO_RAISE

logger = logging.getLogger("registry.raft")

#: A step executes further `Ready`s only while it has written or applied fewer entries than this.
#: That is one or two milliseconds of work. A request takes several iterations of the event loop,
#: and each may have to wait for one such step.
_STEP_ENTRIES = 64

_LEADER = RaftRole.LEADER  # each request needs it, and members of an enum are slow to look up


class RaftDriver:
    """One server's consensus. All methods must be called on the event loop that executes `run`."""

    def __init__(
        self,
        *,
        server_id: str,
        store: Store,
        machine: Machine,
        transport: Transport,
        settings: RaftSettings | None = None,
        snapshot_directory: Path | None = None,
        rng: random.Random | None = None,
        clock: Callable[[], float] | None = None,
        reuses_id: bool = False,
        born_at: int = 0,
        open_log: OpenLog = open_no_log,
        recorder: Recorder | None = None,
    ) -> None:
        """Load and verify the stored state; nothing else happens before `run`.

        Snapshots for peers are written to `snapshot_directory`, or kept in memory if it is None.
        `clock` returns seconds, never goes back, and keeps running while the machine sleeps.
        `reuses_id` and `born_at` decide whether the server starts silent, see `CoreStartup`.

        Raises `Corrupt` if log and state are inconsistent, `StorageError` if the store belongs to
        another server.
        """
        settings = settings or RaftSettings()
        #: Each change of role or leader, before any waiting request learns of it.
        self.role_changes = Publisher[RoleChange]()
        #: The cause when consensus has failed. The process must end then: `run` raises the same
        #: error, but a hanging disk can delay that.
        self.failures = Publisher[Exception]()
        #: The configuration at the start, and each new one.
        self.configurations = Publisher[Configuration]()
        self.server_id = server_id
        self._settings = settings
        self._machine = machine
        self._transport = transport
        self._log = DiskLog(store)
        snapshots = FileSnapshots(snapshot_directory) if snapshot_directory else MemorySnapshots()
        # Salted with the id: servers with equal seeds must not time out together.
        rng = random.Random(f"{server_id} {(rng or random.Random()).getrandbits(64)}")
        recorder = recorder or NullRecorder()
        parts = self._parts = ShellParts(
            server_id,
            store,
            self._log,
            machine,
            snapshots,
            transport,
            settings,
            rng,
            open_log,
            recorder,
        )
        self._startup = CoreStartup(parts, reuses_id=reuses_id, born_at=born_at)
        self._metrics = metrics = RaftMetrics(recorder, self._log.first_index)
        self._inbox = Inbox(settings.messages_max)
        self._compaction = Compaction(parts, self._inbox, lambda: self._core, self._offer)
        self._commit = GroupCommit(parts, self._compaction, self._inbox.wake, metrics.time_sync)
        #: Replaced while the server is blank, and for each new segment of the log.
        self._core: RaftCore = self._startup.recover(self._compaction.install)
        self._ticks = Ticks(settings, clock, self._inbox.wake)
        self._clock = self._ticks.clock
        # Each read asks for one of these two times. They are kept until the core changes.
        self._has_lease_until_s = -math.inf
        self._contact_at_s: float | None = None
        self._proposals = Proposals(settings, self._inbox.wake, metrics)
        self._reads = WaitingReads()
        self._strays = StrayMessages(parts, self._compaction, self._clock)
        self._segments = SegmentWork(parts, self._inbox)
        self.engine_health = self._segments.health
        self._is_running = False
        #: False also while a new cluster waits for its engine: Raft's leader is not shown then.
        self._is_serving = False
        self._has_ended = False
        self._leader_changed = Waiters()
        self._leadership_ended = Waiters()
        self._configuration_changed = Waiters()
        self._published_configuration: Configuration | None = None
        self._tasks: asyncio.TaskGroup | None = None
        #: Committed entries that wait until the first of them is prepared.
        self._held_back: list[Entry] = []

    # -- the loop ----------------------------------------------------------------------------

    async def run(self) -> None:
        """Drive the core until cancelled. Raises the error of a failed write or sync.

        After it returns, this server is no leader, and all requests raise `NotLeader`.
        """
        try:
            async with task_group() as tasks:
                try:
                    self._begin(tasks)
                    while True:
                        await self._inbox.wait()
                        self._step()
                finally:
                    self._fail_all_requests()
        except Exception as cause:
            self._report_failure(cause)
            raise
        finally:
            # Last, because a hanging disk delays these calls.
            await self._compaction.end()
            await self._commit.end()

    def _begin(self, tasks: asyncio.TaskGroup) -> None:
        self._is_running = True
        self._is_serving = not self._segments.is_founding
        self._tasks = tasks
        self._commit.begin()
        self._compaction.begin(tasks)
        self._segments.begin(tasks, self._core)
        if voter_ids(self.configuration) == (self.server_id,):
            # No other server can lead, so there is no reason to wait for the timeout.
            self._core.campaign()
        self._inbox.wake()

    def _fail_all_requests(self) -> None:
        """Mark the loop as ended, and fail all waiting requests."""
        self._is_running, self._is_serving, self._has_ended = False, False, True
        self._ticks.sleep(None)
        self._forget_times()
        self._proposals.end()
        self._reads.end()
        for waiters in (self._leadership_ended, self._leader_changed, self._configuration_changed):
            waiters.refuse(None)

    def _report_failure(self, cause: Exception) -> None:
        self.failures.publish(cause)
        core = self._core
        if core.role is RaftRole.LEADER:
            # The core is stopped, but the leader's tasks in other modules must end too.
            self.role_changes.publish(
                RoleChange(RaftRole.FOLLOWER, core.term, "", "consensus has ended")
            )

    def _step(self) -> None:
        """Pass the collected input to the core, then execute its `Ready`s until none is left or the
        step has handled enough entries.

        A follower that catches up has thousands of entries to write and apply. It does so in steps
        of a few milliseconds, and handles messages in between.
        """
        self._forget_times()
        self._ticks.start()
        self._ticks.advance(self._core)
        self._commit.settle(self._core)
        for message in self._inbox.take_messages(_STEP_ENTRIES):
            self._deliver(message)
        for request in self._inbox.take_requests():
            request()
        core = self._core
        self._proposals.append_to(
            core, is_syncing=not (self._segments.calls or self._commit.is_idle)
        )
        self._reads.begin(core)
        entries = 0
        while core.has_ready():
            if entries >= _STEP_ENTRIES:
                self._inbox.wake()
                break
            ready = core.ready()
            entries += len(ready.entries) + len(ready.committed)
            self._execute(ready)
        if core.is_sealed:
            self._cut_at_seal()
        if self._segments.calls is not None:
            self._segments.calls.stepped()
        self._publish_configuration()
        self._metrics.stepped(self.followers)
        self._ticks.sleep(self._core.ticks_to_work())
        self._forget_times()  # a callback may have asked in the middle of the step

    def _forget_times(self) -> None:
        self._has_lease_until_s, self._contact_at_s = -math.inf, None

    def _deliver(self, message: AnyMessage) -> None:
        core = self._core
        if not core.config.segment.has_term(message.term):
            self._strays.handle(message, core)
            if self._commit.is_idle and self._startup.join_survivor(message, core):
                self._enter_segment()
            return
        if isinstance(message, SnapshotChunk):
            # The core validates the sender and resets its timers; it does not need the data.
            core.receive(msgspec.structs.replace(message, data=b""))
            is_leader = message.sender == core.leader_id and message.term == core.term
            if is_leader and message.receiver == core.config.id:
                self._compaction.receiving.accept(message)
            return
        core.receive(message)
        self._compaction.observe(message)

    def _execute(self, ready: Ready) -> None:
        """Execute one `Ready`, in the order that `registry.raft.ready` documents."""
        if ready.role_change is not None:
            self._change_role(ready.role_change)
        if ready.now:
            self._transport.send(ready.now)
        self._commit.write(ready, self._core)
        if ready.entries:
            self._metrics.entry_times.written(ready.entries[0].index, time.perf_counter())
        if ready.snapshots_wanted:
            self._compaction.send_snapshots(ready.snapshots_wanted)
        if ready.committed:
            self._apply(ready.committed)
        self._reads.settle(ready, self._core)

    def _apply(self, entries: Sequence[Entry]) -> None:
        """Apply committed entries. An entry that takes long is first prepared in a thread; it and
        all later entries wait for that, while replication continues."""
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
        committed_s = time.perf_counter()
        results = self._machine.apply(entries)
        self._metrics.applied(len(entries), elapsed_ms(committed_s))
        self._core.applied(entries[-1].index)
        self._proposals.answer(entries, results, self._core.leader_id, committed_s)

    async def _prepare(self, entry: Entry) -> None:
        if (work := self._machine.preparation(entry)) is not None:
            await in_background(work)
        self._inbox.submit(self._apply_held_back)

    def _apply_held_back(self) -> None:
        """Apply the prepared entry, then the entries that waited for it."""
        entries, self._held_back = self._held_back, []
        self._apply_now(entries[:1])
        if len(entries) > 1:
            self._apply(entries[1:])
        self._reads.wake(self._core)

    def _change_role(self, change: RoleChange) -> None:
        logger.info(
            "raft role is %s: %s; node=%s term=%d leader=%s",
            change.role.value,
            change.reason,
            self._core.config.id,
            change.term,
            change.leader_id or "unknown",
        )
        self._metrics.role_changed(change.role, change.reason)
        # The leader's other tasks stop before any request learns that leadership is lost.
        if not self._segments.is_founding:
            self.role_changes.publish(change)
        elif change.role is RaftRole.LEADER:
            self._segments.found(self._core, self.change_configuration)
        self._leader_changed.resolve()
        if change.role is not RaftRole.LEADER:
            lost = "leadership was lost before the command was committed"
            self._proposals.fail_appended(self.outage or lost)
            self._reads.leadership_lost(self._core.leader_id)
            self._leadership_ended.resolve()
            self._compaction.leadership_lost()

    def _publish_configuration(self) -> None:
        configuration = self._core.configuration
        if configuration is not self._published_configuration:
            self._published_configuration = configuration
            self._is_serving = not self._segments.is_founding
            self._transport.set_peers(configuration)
            self.configurations.publish(configuration)
            self._configuration_changed.resolve()

    # -- segments ----------------------------------------------------------------------------

    def _cut_at_seal(self) -> None:
        """Enter the next segment, once the seal is applied and the old core's writes are done."""
        configuration = self._core.configuration
        seal = configuration.segment.seal
        if self._core.applied_index == seal.index and self._commit.is_idle:
            name = f"{seal.term}-{seal.index}"
            self._log.finish_install(SnapshotMeta(name, seal.index, seal.term, configuration))
            self._enter_segment()

    def _offer(self, meta: SnapshotMeta, sender: str) -> None:
        """Pass a complete snapshot to the core. One of a later segment needs a new core first."""
        if meta.configuration.segment.number > self._log.segment.number:
            if self._held_back or not self._commit.is_idle or meta.index <= self.commit_index:
                return  # the leader sends it again if necessary
            self._commit.install(meta)
            self._enter_segment()
        self._core.snapshot_received(meta, sender)

    def _enter_segment(self) -> None:
        core = self._core = self._startup.successor(self._core)
        self._segments.enter(core)
        reason = f"the log continues on {core.config.segment.engine or 'raft'}"
        self._change_role(RoleChange(RaftRole.FOLLOWER, core.term, "", reason))
        self._published_configuration = None
        self._publish_configuration()
        for server in core.configuration.servers:
            if server.id != self.server_id:
                self._strays.announce(core, server.id)
        for message in self._strays.take_early():
            self._inbox.receive(message)

    def reopen_log(self) -> None:
        """Connect to the log engine anew, because its settings or certificates may have changed."""
        if self._segments.calls is not None:
            self._segments.calls.reloaded.set()

    async def prepare_seal(self, engine: str) -> Seal:
        """Create a log in this engine ("": Raft), and return the change that moves the cluster
        there, for `change_configuration`. Raises `EngineUnavailable`."""
        return await self._segments.prepare_seal(self._core, engine)

    async def validate_seal(self, seal: Seal) -> None:
        """Raise `EngineUnavailable` unless this server can read the log that the seal names."""
        await self._segments.validate_seal(seal)

    @property
    def outage(self) -> str:
        """Why the log engine keeps this server from writing, for any client; "" if it does not."""
        return self._segments.outage

    # -- requests ----------------------------------------------------------------------------

    async def propose(self, data: bytes) -> Any:
        """Replicate a command and return its result, once committed, durable and applied.

        After `NotLeader`, `Overloaded` or `TooLarge` the command will definitely not take effect.
        After `OutcomeUnknown` it may: it was appended, then leadership was lost or the server
        stopped. Repeat it only if that is safe (R-66). Cancelling the call does not withdraw the
        command.
        """
        return await self.submit(data)

    def submit(self, data: bytes, kind: EntryKind = EntryKind.COMMAND) -> asyncio.Future[Any]:
        """Like `propose`, but queues the entry at once and returns the future of its result."""
        if len(data) > self._core.config.max_entry_bytes:
            self.validate_size(len(data))
        if not self.is_leader:
            raise NotLeader(self.leader_id or None)
        return self._proposals.add(data, kind)

    def validate_size(self, size: int) -> None:
        """Raise `TooLarge` if this server proposes no command of this size (R-69)."""
        config = self._core.config
        if size > (limit := config.max_entry_bytes):
            engine = config.segment.engine
            hint = f"the log engine {engine} holds no more" if engine else HOW_TO_RAISE
            raise TooLarge(f"a command of {size} bytes is over the limit of {limit}; {hint}")

    async def barrier(self) -> None:
        """Return once all earlier proposals are applied here (R-68). Raises like `propose`."""
        await self.submit(b"", EntryKind.BARRIER)

    def try_lease_read(self) -> bool:
        """Whether the applied state may answer a default read now, under the lease (R-36)."""
        if self._clock() < self._has_lease_until_s:
            return True
        if not self.is_leader:
            return False
        core = self._core
        # The driver may have slept, or the process was paused. Count the missed ticks, or an
        # expired lease would still look valid.
        if self._ticks.advance(core):
            self._inbox.wake()
        index = core.lease_read_index()
        if index is None or index > core.applied_index:
            return False
        self._has_lease_until_s = self._ticks.next_at_s  # only a tick or a step can end it
        return True

    async def read_barrier(self, consistent: bool = False) -> None:
        """Return once the applied state may answer a read: under the lease, or after a heartbeat
        round if `consistent` (R-35). Reads that wait at the same time share a round. Raises
        `NotLeader`."""
        if not consistent and self.try_lease_read():
            return
        await self.begin_read(consistent)

    def begin_read(self, consistent: bool = True) -> asyncio.Future[None]:
        """Like `read_barrier`, for a caller without a task."""
        if not self._is_serving:
            raise NotLeader(None)
        self._inbox.wake()
        read = self._reads.add(consistent=consistent)
        if consistent:
            began_s, sample = time.perf_counter(), self._metrics.time_consistent_read
            read.add_done_callback(lambda _: sample(elapsed_ms(began_s)))
        return read

    async def change_configuration(self, change: ConfigChange | Seal) -> None:
        """Make one membership change; returns once it is committed (R-41, R-42).

        Raises `Rejected` if the change is not allowed, `NotLeader`, `OutcomeUnknown`.
        """

        def append(future: asyncio.Future[Any]) -> None:
            term, index = self._core.propose_configuration(change)
            self._proposals.expect(term, index, future)

        await self._request(append)

    async def bootstrap(self, configuration: Configuration) -> None:
        """Start a new cluster with `configuration`, which must list this server (R-55, R-58).

        Raises `Rejected` if this server has any Raft state, even only a vote.
        """
        await self._replace_core(lambda: self._startup.bootstrap(configuration))

    async def adopt_cluster(self, cluster_id: str) -> None:
        """Join the cluster with this id, before the first message from it arrives (R-60).

        Raises `Rejected` if this server already belongs to another cluster.
        """
        if cluster_id != self.cluster_id or self.is_silent:
            await self._replace_core(lambda: self._startup.adopt(cluster_id))

    async def take_part(self, term: int, position: LogPosition) -> None:
        """End the silence of a server with data; see `RaftCore.take_part`."""

        def begin(future: asyncio.Future[Any]) -> None:
            self._startup.trust_copy(position)
            self._core.take_part(term, position)
            future.set_result(None)

        await self._request(begin)

    async def _replace_core(self, new_core: Callable[[], RaftCore]) -> None:
        """Replace the core of a blank server with `new_core()`, which may change the stored state.
        Raises `Rejected` if this server has Raft state."""

        def begin(future: asyncio.Future[Any]) -> None:
            if not self.is_blank:
                raise Rejected("this server already holds Raft state")
            self._core = new_core()
            future.set_result(None)

        await self._request(begin)

    def campaign(self) -> None:
        """Start an election now instead of at the timeout, unless a leader is known."""
        self._inbox.submit(lambda: None if self.leader_id else self._core.campaign())

    async def transfer(self, target: str | None = None) -> None:
        """Transfer leadership to `target`, or to the most up-to-date voter if None (R-47).

        Returns once this server is no longer the leader. Raises `TimedOut` if that takes more than
        1.5 election timeouts, and `Rejected` or `NotLeader` if the transfer cannot start.
        """

        def begin(future: asyncio.Future[Any]) -> None:
            self._core.transfer(target)
            self._leadership_ended.append(future)

        # Half a timeout longer than the core's own limit, so that the core gives up first.
        limit_s = 1.5 * self._settings.election_timeout_ms / 1000
        try:
            async with asyncio.timeout(limit_s):
                await self._request(begin)
        except TimeoutError:
            raise TimedOut(f"leadership was not taken over within {limit_s:.1f} s") from None

    async def wait_for_leader(self) -> str:
        """Return the leader's id, which may be this server's, once it is known.

        Yields to other tasks at least once, so that a loop of this and `propose` cannot block them.
        Raises `NotLeader` once `run` has ended.
        """
        await asyncio.sleep(0)
        while not self.leader_id:
            if self._has_ended:
                raise NotLeader(None)
            await self._leader_changed.join()
        return self.leader_id

    async def wait_until_removed(self) -> None:
        """Return once the configuration in force here no longer lists this server."""
        while any(server.id == self.server_id for server in self.configuration.servers):
            await self._configuration_changed.join()

    def receive(self, message: AnyMessage) -> None:
        """Queue a message from a peer. It is dropped if the queue is full (R-5)."""
        self._inbox.receive(message)

    def unreachable(self, peer: str) -> None:
        """Report that the transport lost its connection to `peer`."""
        self._inbox.submit(lambda: self._core.unreachable(peer))

    def gone(self, peer: str) -> None:
        """Report that the process of `peer` has ended, as far as the network shows."""
        self._inbox.submit(lambda: self._core.gone(peer))

    async def _request(self, begin: Callable[[asyncio.Future[Any]], None]) -> Any:
        """Run `begin(future)` in the loop's next step and return the future's result. Errors that
        `begin` raises are raised here."""
        self._validate_running()
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

        def attempt() -> None:
            if future.done():
                return  # the caller was cancelled before the step
            try:
                begin(future)
            except (Rejected, Unavailable) as error:
                fail(future, error)

        self._inbox.submit(attempt)
        return await future

    def _validate_running(self) -> None:
        if not self._is_running:
            raise NotLeader(None)

    # -- state -------------------------------------------------------------------------------

    @property
    def term(self) -> int:
        return self._core.term

    @property
    def role(self) -> RaftRole:
        """This server's role; FOLLOWER if its consensus is not running."""
        return self._core.role if self._is_serving else RaftRole.FOLLOWER

    @property
    def is_leader(self) -> bool:
        return self._is_serving and self._core.role is _LEADER

    @property
    def leader_id(self) -> str:
        """The leader's id as this server knows it, or "" if unknown or not running."""
        return (self._core.leader_id or "") if self._is_serving else ""

    @property
    def commit_index(self) -> int:
        return self._core.commit_index

    @property
    def applied_index(self) -> int:
        return self._core.applied_index

    @property
    def last_index(self) -> int:
        return self._core.last_index

    @property
    def last_term(self) -> int:
        return self._core.last_term

    @property
    def configuration(self) -> Configuration:
        return self._core.configuration

    @property
    def is_configuration_committed(self) -> bool:
        """Whether this server knows that the configuration in force is committed."""
        return self._core.committed_configuration_index == self.configuration.index

    @property
    def cluster_id(self) -> str:
        return self._core.config.cluster_id

    @property
    def is_silent(self) -> bool:
        """Whether this server ignores all messages until `take_part` is called."""
        return self._core.is_silent

    @property
    def commit_position(self) -> LogPosition:
        """Term and index of the last entry known to be committed."""
        return LogPosition(self._log.term(self.commit_index) or 0, self.commit_index)

    @property
    def durable_position(self) -> LogPosition:
        """Term and index of the last entry that is durable here."""
        index = self._core.durable_index
        return LogPosition(self._log.term(index) or 0, index)

    @property
    def is_blank(self) -> bool:
        """Whether this server was never part of a cluster: no log, snapshot or vote (R-55)."""
        core = self._core
        return self._log.is_empty and self._commit.is_idle and not (core.term or core.last_index)

    def followers(self) -> dict[str, FollowerView]:
        """The leader's view of each peer in the configuration; empty on other servers."""
        return follower_views(self._core, self._log, self._settings.tick_ms)

    def last_contact_ms(self) -> int:
        """Milliseconds since the last message from a leader: 0 on the leader itself, `NEVER_MS` if
        there was none since the start."""
        if self._contact_at_s is None:
            if self.is_leader:
                return 0
            ticks = self._core.last_contact_ticks
            if ticks is None or not self._is_running:
                return NEVER_MS
            self._contact_at_s = self._ticks.time_of(ticks)
        return int((self._clock() - self._contact_at_s) * 1000)

    def set_gauges(self) -> None:
        """Bring the recorder's gauges up to date. An idle server takes no step that could."""
        self._metrics.set_gauges()

    def statistics(self) -> dict[str, str]:
        """The block "raft" of the agent's `Stats`, with the keys that the HTTP API uses."""
        block = statistics_block(self._core, self._log, self.role, self.last_contact_ms())
        block.update(messages_dropped=str(self._inbox.dropped), syncs=str(self._commit.syncs))
        return dict(sorted(block.items()))

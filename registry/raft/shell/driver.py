"""`RaftDriver`, through which the rest of the server proposes commands and sees Raft's state.

The constructor assembles the parts of the shell. A request waits in one of them until `loop` takes
its next step.
"""

import asyncio
import logging
import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from registry.errors import EngineUnavailable, NotLeader, Rejected, TimedOut, TooLarge
from registry.raft.core import RaftCore
from registry.raft.membership import ChangeRejected, ConfigChange, Seal
from registry.raft.messages import (
    AnyMessage,
    Configuration,
    Entry,
    EntryKind,
    LogGeneration,
    LogPosition,
)
from registry.raft.ready import RaftRole
from registry.raft.shell.applier import Applier
from registry.raft.shell.compaction import Compaction
from registry.raft.shell.cross_generation import CrossGenerationMessages
from registry.raft.shell.disk import DiskLog
from registry.raft.shell.engine.ownership.bootstrap import has_cluster
from registry.raft.shell.freshness import Freshness
from registry.raft.shell.generation_switch import GenerationSwitch
from registry.raft.shell.generation_task import GenerationTask
from registry.raft.shell.group_commit import GroupCommit
from registry.raft.shell.inbox import Inbox, Ticks
from registry.raft.shell.loop import RaftLoop
from registry.raft.shell.metrics import RaftMetrics, elapsed_ms
from registry.raft.shell.parts import (
    LocalNode,
    Machine,
    OpenLog,
    ShellParts,
    Transport,
    open_no_log,
)
from registry.raft.shell.reports import NEVER_MS, FollowerView, follower_views, statistics_block
from registry.raft.shell.requests import Proposals, WaitingReads
from registry.raft.shell.settings import RaftSettings
from registry.raft.shell.snapshots import FileSnapshots, MemorySnapshots
from registry.raft.shell.startup import CoreStartup
from registry.raft.shell.state import ShellState
from registry.raft.shell.transitions import Transitions
from registry.runtime.log_limiter import LogLimiter
from registry.storage.store import Store
from registry.values.sizes.value_room import HOW_TO_RAISE
from registry.values.telemetry.recorder import NullRecorder, Recorder

logger = logging.getLogger("registry.raft")

#: The most servers with another cluster id that are logged per minute, each of them once.
_FOREIGN_PEERS_LOGGED_MAX = 8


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
        open_log: OpenLog = open_no_log,
        recorder: Recorder | None = None,
        node: LocalNode | None = None,
        name_of: Callable[[str], str] = str,
    ) -> None:
        """Load and verify the stored state; nothing else happens before `run`.

        Snapshots for peers are written to `snapshot_directory`, or kept in memory if it is None.
        `clock` returns seconds, never goes back, and keeps running while the machine sleeps.
        `reuses_id` and `node.born_at` decide whether it starts in quarantine, see `CoreStartup`.

        Raises `Corrupt` if log and state are inconsistent, `StorageError` if the store belongs to
        another server.
        """
        settings = settings or RaftSettings()
        self.server_id = server_id
        #: Maps a server id to its name, for logs and errors. An unknown id is returned unchanged.
        self.name_of = name_of
        self._settings = settings
        self._foreign_peer_lines = LogLimiter(_FOREIGN_PEERS_LOGGED_MAX)
        self._log = log = DiskLog(store)
        snapshots = FileSnapshots(snapshot_directory) if snapshot_directory else MemorySnapshots()
        # Salted with the id: servers with equal seeds must not time out together.
        rng = random.Random(f"{server_id} {(rng or random.Random()).getrandbits(64)}")
        recorder = recorder or NullRecorder()
        parts = self._parts = ShellParts(
            server_id,
            store,
            log,
            machine,
            snapshots,
            transport,
            settings,
            rng,
            open_log,
            recorder,
            node=node or LocalNode(),
            name_of=name_of,
        )
        self._startup = startup = CoreStartup(
            parts, reuses_id=reuses_id, born_at=parts.node.born_at
        )
        self._state = state = ShellState(startup.recover())
        self._metrics = metrics = RaftMetrics(recorder, log.first_index)
        self._inbox = inbox = Inbox(settings.messages_max)
        ticks = Ticks(settings, clock, inbox.wake)
        self._freshness = Freshness(state, ticks, inbox.wake)
        self._proposals = proposals = Proposals(settings, inbox.wake, metrics)
        self._reads = reads = WaitingReads()
        applier = Applier(state, machine, inbox, proposals, reads, metrics)
        self._compaction = compaction = Compaction(parts, state, inbox)
        self._commit = commit = GroupCommit(parts, compaction, inbox.wake, metrics.time_sync)
        self._generation_task = generation_task = GenerationTask(
            parts, inbox, self.change_configuration, compaction.offer
        )
        self._transitions = transitions = Transitions(
            state, transport, proposals, reads, compaction, generation_task, metrics, name_of
        )
        switch = GenerationSwitch(
            state,
            log=log,
            inbox=inbox,
            startup=startup,
            commit=commit,
            applier=applier,
            compaction=compaction,
            generation_task=generation_task,
            cross_generation=CrossGenerationMessages(parts, compaction, ticks.clock),
            transitions=transitions,
        )
        self._loop = RaftLoop(
            state=state,
            inbox=inbox,
            ticks=ticks,
            proposals=proposals,
            reads=reads,
            transport=transport,
            commit=commit,
            applier=applier,
            compaction=compaction,
            generation_task=generation_task,
            switch=switch,
            transitions=transitions,
            freshness=self._freshness,
            metrics=metrics,
            followers=self.followers,
        )
        #: Publishes each change of role or leader, before any waiting request learns of it.
        self.role_changes = transitions.role_changes
        #: Publishes the list of servers at the start, and after each change.
        self.configurations = transitions.configurations
        #: Publishes the error that stops consensus; the process must then end. `run` raises the
        #: same error, but a hanging disk can delay that.
        self.failures = transitions.failures
        self.engine_health = generation_task.health
        #: Engine name -> why the last `has_cluster_in(engine)` failed.
        self.search_failures: dict[str, str] = {}
        #: Set while a leader may conclude that a silent agent has failed. Under Raft it is always
        #: set. On a log engine it is cleared while this server itself may be cut off, and for a
        #: short time afterwards.
        self.can_detect_failures = parts.can_detect_failures

    async def run(self) -> None:
        """Drive the core until cancelled. Raises the error of a failed write or sync.

        After it returns, this server is no leader, and all requests raise `NotLeader`.
        """
        await self._loop.run()

    # -- log engines -------------------------------------------------------------------------

    def reopen_log(self) -> None:
        """Connect to the log engine anew, because its settings or certificates may have changed."""
        self._generation_task.reopen()

    async def prepare_seal(self, engine: str) -> Seal:
        """Create a new log in `engine` ("": Raft), or raise `EngineUnavailable`.

        Pass the result to `change_configuration` to migrate the cluster there.
        """
        return await self._generation_task.prepare_seal(self._state.core, engine)

    async def validate_seal(self, seal: Seal) -> None:
        """Raise `EngineUnavailable` unless this server can read the migration's target log."""
        await self._generation_task.validate_seal(seal)

    async def wait_for_snapshot(self, log_generation: LogGeneration) -> None:
        """Wait until the log engine of `log_generation` holds a snapshot of the whole state."""
        await self._generation_task.wait_for_snapshot(log_generation)

    @property
    def outage(self) -> str:
        """Why the log engine blocks writes, in words that any client may see; "" if it works."""
        return self._generation_task.outage

    @property
    def is_founding(self) -> bool:
        """Whether this new server is waiting to create or take over a log in an engine."""
        return self._generation_task.is_founding

    @property
    def is_refusing(self) -> bool:
        """Whether this server refuses all requests; see `EngineHealth.stop_serving`."""
        return bool(self.engine_health.refusal)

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
        if len(data) > self._state.core.config.max_entry_bytes:
            self.validate_size(len(data))
        if not self._state.is_leader or self.engine_health.refusal:
            raise NotLeader(self.leader_id or None)
        return self._proposals.add(data, kind)

    def validate_size(self, size: int) -> None:
        """Raise `TooLarge` if a command of this size exceeds the limit for an entry (R-69)."""
        config = self._state.core.config
        if size > (limit := config.max_entry_bytes):
            engine = config.log_generation.engine
            hint = f"the log engine {engine} holds no more" if engine else HOW_TO_RAISE
            raise TooLarge(f"a command of {size} bytes is over the limit of {limit}; {hint}")

    async def barrier(self) -> None:
        """Return once all earlier proposals are applied here (R-68). Raises like `propose`."""
        await self.submit(b"", EntryKind.BARRIER)

    async def mark(self, data: bytes) -> None:
        """Like `barrier`, with data that the state machine of each server sees at that index."""
        await self.submit(data, EntryKind.BARRIER)

    def try_lease_read(self) -> bool:
        """Whether the applied state may answer a default read now, under the lease (R-36)."""
        return self._freshness.has_lease() and not self.engine_health.refusal

    async def read_barrier(self, consistent: bool = False) -> None:
        """Return once the applied state may answer a read: under the lease, or after a heartbeat
        round if `consistent` (R-35). Reads that wait at the same time share a round. Raises
        `NotLeader`."""
        if not consistent and self.try_lease_read():
            return
        if not self._state.is_serving or self.is_refusing:
            raise NotLeader(None)
        self._inbox.wake()
        read = self._reads.add(consistent=consistent)
        if consistent:
            began_s = time.perf_counter()
            sample = self._metrics.time_consistent_read
            read.add_done_callback(lambda _: sample(elapsed_ms(began_s)))
        await read

    async def change_configuration(self, change: ConfigChange | Seal) -> None:
        """Make one membership change; returns once it is committed (R-41, R-42).

        Raises `Rejected` if the change is not allowed, `NotLeader`, `OutcomeUnknown`.
        """

        def append(future: asyncio.Future[Any]) -> None:
            term, index = self._state.core.propose_configuration(change)
            self._proposals.expect(term, index, future)

        with self._naming():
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
        if cluster_id != self.cluster_id or self.is_quarantined:
            await self._replace_core(lambda: self._startup.adopt(cluster_id))

    async def resume(self, term: int, position: LogPosition) -> None:
        """Let a server on a copied data directory take part again; see `RaftCore.resume`."""

        def begin(future: asyncio.Future[Any]) -> None:
            self._state.core.resume(term, position)
            self._startup.trust_copy(self._state.core.hard_state, position)
            future.set_result(None)

        await self._request(begin)

    async def has_cluster_in(self, engine: str) -> bool:
        """Whether `engine` has a log under our cluster's name. Raises `EngineUnavailable`."""
        try:
            found = await has_cluster(self._parts, engine)
        except EngineUnavailable as error:
            self.search_failures[engine] = error.reason
            raise
        self.search_failures.pop(engine, None)
        return found

    async def take_over(self, *, force: bool) -> None:
        """Take over an engine's log from its former servers, on an operator's order.

        Raises `Rejected` if this server cannot take over, or if a former server is alive and
        `force` is not set. After `EngineUnavailable` the call can be repeated.
        """
        if self.leader_id:
            raise Rejected("this server's cluster has a leader")
        await self._generation_task.take_over(self._state.core, force=force)
        if self.is_quarantined:
            # The quarantine protects against voting twice, but a log engine uses no votes.
            await self.resume(self.term, LogPosition())

    async def _replace_core(self, new_core: Callable[[], RaftCore]) -> None:
        """Replace the core of a blank server with `new_core()`, which may change the stored state.
        Raises `Rejected` if this server has Raft state."""

        def begin(future: asyncio.Future[Any]) -> None:
            if not self.is_blank:
                raise Rejected("this server already holds Raft state")
            self._state.core = new_core()
            future.set_result(None)

        await self._request(begin)

    def campaign(self) -> None:
        """Start an election now instead of at the timeout, unless a leader is known."""
        # Ask the core: `state.leader_id` is empty while a new cluster waits for its engine.
        state = self._state
        self._inbox.submit(lambda: None if state.core.leader_id else state.core.campaign())

    async def transfer(self, target: str | None = None) -> None:
        """Transfer leadership to `target`, or to the most up-to-date voter if None (R-47).

        Returns once this server is no longer the leader. Raises `TimedOut` if that takes more than
        1.5 election timeouts, and `Rejected` or `NotLeader` if the transfer cannot start.
        """

        def begin(future: asyncio.Future[Any]) -> None:
            self._state.core.transfer(target)
            self._transitions.leadership_ended.append(future)

        # Half a timeout longer than the core's own limit, so that the core gives up first.
        limit_s = 1.5 * self._settings.election_timeout_ms / 1000
        try:
            async with asyncio.timeout(limit_s):
                with self._naming():
                    await self._request(begin)
        except TimeoutError:
            raise TimedOut(f"leadership was not taken over within {limit_s:.1f} s") from None

    async def wait_for_leader(self) -> str:
        """Return the leader's id, which may be this server's, once it is known.

        Always yields to the event loop, so that a retry loop around this and `propose` cannot
        starve other tasks. Raises `NotLeader` once `run` has ended.
        """
        return await self._transitions.wait_for_leader()

    async def wait_until_removed(self) -> None:
        """Return once the configuration in effect here no longer lists this server."""
        await self._transitions.wait_until_removed(self.server_id)

    def receive(self, message: AnyMessage) -> None:
        """Queue a message from a peer. It is dropped if the queue is full (R-5)."""
        if message.cluster_id != self.cluster_id:
            self._log_foreign_peer(message)
        self._inbox.receive(message)

    def _log_foreign_peer(self, message: AnyMessage) -> None:
        # A new server may hear from the leader before it has adopted the cluster's id.
        if not self._log.is_empty and self._foreign_peer_lines.allows(message.sender):
            logger.warning(
                "ignoring a server with another cluster id; `registry status` names both sides, "
                "and says how to keep either: peer=%s peer_cluster=%s cluster=%s",
                self.name_of(message.sender),
                message.cluster_id,
                self.cluster_id,
            )

    def unreachable(self, peer: str) -> None:
        """Report that the transport lost its connection to `peer`."""
        self._inbox.submit(lambda: self._state.core.unreachable(peer))

    def gone(self, peer: str) -> None:
        """Report that the process of `peer` has ended, as far as the network shows."""
        self._inbox.submit(lambda: self._state.core.gone(peer))

    @contextmanager
    def _naming(self) -> Iterator[None]:
        """Replace the server's id by its name in a `ChangeRejected` from the block."""
        try:
            yield
        except ChangeRejected as error:
            if not error.server:
                raise
            raise ChangeRejected(error.obstacle, server=self.name_of(error.server)) from error

    async def _request(self, begin: Callable[[asyncio.Future[Any]], None]) -> None:
        if not self._state.is_running:
            raise NotLeader(None)
        await self._inbox.call(begin)

    # -- state -------------------------------------------------------------------------------

    @property
    def term(self) -> int:
        return self._state.core.term

    @property
    def role(self) -> RaftRole:
        """This server's role; FOLLOWER if its consensus is not running."""
        return self._state.role

    @property
    def is_leader(self) -> bool:
        return self._state.is_leader

    @property
    def leader_id(self) -> str:
        """The leader's id. "" if it is unknown, or this server is stopped or refuses requests."""
        return "" if self.engine_health.refusal else self._state.leader_id

    @property
    def commit_index(self) -> int:
        return self._state.core.commit_index

    @property
    def applied_index(self) -> int:
        return self._state.core.applied_index

    @property
    def last_index(self) -> int:
        return self._state.core.last_index

    @property
    def last_term(self) -> int:
        return self._state.core.last_term

    @property
    def configuration(self) -> Configuration:
        return self._state.core.configuration

    def configuration_at(self, index: int) -> Configuration:
        """The configuration in effect after the stored entry at `index`."""
        return self._log.configuration_at(index)

    @property
    def is_configuration_committed(self) -> bool:
        """Whether this server knows that the configuration in effect is committed."""
        return self._state.core.committed_configuration_index == self.configuration.index

    @property
    def cluster_id(self) -> str:
        return self._state.core.config.cluster_id

    @property
    def is_quarantined(self) -> bool:
        """Whether this server ignores all messages until `resume` is called."""
        return self._state.core.is_quarantined

    @property
    def commit_position(self) -> LogPosition:
        """Term and index of the last entry known to be committed."""
        return LogPosition(self._log.term(self.commit_index) or 0, self.commit_index)

    @property
    def durable_position(self) -> LogPosition:
        """Term and index of the last entry that is durable here."""
        index = self._state.core.durable_index
        return LogPosition(self._log.term(index) or 0, index)

    @property
    def is_blank(self) -> bool:
        """Whether this server was never part of a cluster: no log, snapshot or vote (R-55)."""
        core = self._state.core
        return self._log.is_empty and self._commit.is_idle and not (core.term or core.last_index)

    def stored_entries(self, first: int, max_bytes: int) -> list[Entry]:
        """The entries from `first` on, cut off at `max_bytes`. Empty unless the log has `first`."""
        if first < self._log.first_index():
            return []
        return self._log.entries(first, self._log.last_index() + 1, max_bytes)

    def followers(self) -> dict[str, FollowerView]:
        """The leader's view of each peer in the configuration; empty on other servers."""
        return follower_views(self._state.core, self._log, self._settings.tick_ms)

    def snapshot_progress(self) -> str:
        """How far this server is with receiving a snapshot; "" if it receives none."""
        return self._compaction.progress()

    def last_contact_ms(self) -> int:
        """Milliseconds since the last message from a leader: 0 on the leader itself, `NEVER_MS` if
        there was none since the start, or if this server must not answer."""
        return NEVER_MS if self.engine_health.refusal else self._freshness.last_contact_ms()

    def set_gauges(self) -> None:
        """Update the Raft gauges now, since an idle loop does not update them."""
        self._metrics.set_gauges()

    def statistics(self) -> dict[str, str]:
        """The block "raft" of the agent's `Stats`, with the keys that the HTTP API uses."""
        block = statistics_block(self._state.core, self._log, self.role, self.last_contact_ms())
        block.update(messages_dropped=str(self._inbox.dropped), syncs=str(self._commit.syncs))
        return dict(sorted(block.items()))

"""Cutting the log, and installing snapshots that a leader sends.

    leader                                      follower
    store snapshot ─ dump ─> file (thread)
        chunks, one in flight ────────────────> file, checksum verified (thread)
        <──────────────────── offset received   prepare: staged in the store (thread)
                                                core: is it still needed?
                                                install: note, switch, log reset (loop, short)
        <────────────────────────── append reply, as for entries, once it is durable

The leader's side is in `registry.raft.shell.leader_snapshots`, the rest is here.

**No long work on the event loop.** Writing the state of half a million keys takes seconds, so a
thread stages the snapshot in the store, where no reader sees it. The loop only switches from the
old state to the new one (`Machine.install`). Until then the follower answers heartbeats, and serves
stale reads from the complete old state.

**A crash during the switch** is repaired by the next start: a note in the same WAL names the
snapshot before the switch begins, and the snapshot's file still exists, so the installation is
repeated (R-52).

**Cutting the log** needs no snapshot file (see `registry.raft.shell.disk`), and its cost does not
depend on the length of the log: the store deletes one range.
"""

import asyncio
import logging
import time
from collections.abc import Iterable, Sequence

import msgspec

from registry.errors import Corrupt, StorageError
from registry.raft.messages import AnyMessage, SnapshotMeta, SnapshotReply
from registry.raft.ready import RaftRole
from registry.raft.shell.inbox import Inbox
from registry.raft.shell.leader_snapshots import LeaderSnapshots, throttled
from registry.raft.shell.metrics import elapsed_ms
from registry.raft.shell.parts import ShellParts
from registry.raft.shell.snapshot_transfer import SnapshotReceiver
from registry.raft.shell.state import ShellState
from registry.runtime.tasks import wait_despite_cancellation
from registry.storage.store import Staged
from registry.values.telemetry.publisher import Publisher

logger = logging.getLogger("registry.raft")


class ReceivedSnapshot(msgspec.Struct, frozen=True):
    """A snapshot that is complete and durable on this disk."""

    meta: SnapshotMeta
    sender: str


def install_snapshot(parts: ShellParts, meta: SnapshotMeta, staged: Staged | None) -> None:
    """Replace the log and the state with a snapshot that is complete on this disk (R-52).

    At startup no data is staged, so the whole restore runs here and blocks.
    """
    log = parts.log
    machine = parts.machine
    log.begin_install(meta)
    if staged is not None:
        machine.install(staged)
    else:
        machine.restore(parts.snapshots.verified_chunks(meta))
    if machine.applied_index != meta.index:
        raise Corrupt(f"snapshot {meta.id} holds the state at index {machine.applied_index}")
    log.finish_install(meta)
    logger.info(
        "installed a snapshot; node=%s index=%d", parts.name_of(parts.server_id), meta.index
    )


class Compaction:
    """One server's log compaction and snapshot transfers. Runs on the event loop."""

    def __init__(self, parts: ShellParts, state: ShellState, inbox: Inbox) -> None:
        #: Publishes each fully received snapshot, for the Raft loop to pass to the core.
        self.received = Publisher[ReceivedSnapshot]()
        self._parts = parts
        self._state = state
        self._inbox = inbox
        self._closing = False
        self._tasks: asyncio.TaskGroup | None = None
        #: The snapshots that this leader is sending to peers, if any.
        self._sent: LeaderSnapshots | None = None
        self.receiving = SnapshotReceiver(
            parts.snapshots,
            parts.executor,
            self._acknowledge_chunk,
            self.offer,
            is_needed=self.is_needed,
        )
        #: The snapshot that the core may install next, with its staged data.
        self._prepared: tuple[SnapshotMeta, Staged] | None = None
        self._installed: SnapshotMeta | None = None  # the last snapshot that was installed
        self._offering = asyncio.Lock()
        #: The log's `bytes_written` at the last attempt to compact it.
        self._written_before = parts.log.bytes_written

    def begin(self, tasks: asyncio.TaskGroup) -> None:
        self._tasks = tasks
        tasks.create_task(self._compact_periodically(), name="raft-compaction")
        tasks.create_task(self.receiving.run(), name="raft-snapshot-receiving")
        # Earlier runs of this server may have left old snapshots.
        self._parts.executor.submit(self._parts.snapshots.prune, frozenset())

    async def end(self) -> None:
        """Stop the work in the snapshot thread and wait for it. Call it after the tasks have ended.

        A hanging disk delays this call, but does not block the event loop.
        """
        self._tasks = None
        self._closing = True
        self.leadership_lost()
        idle = asyncio.get_running_loop().run_in_executor(self._parts.executor, lambda: None)
        await wait_despite_cancellation(idle)
        self._parts.executor.shutdown()

    # -- input from the loop -----------------------------------------------------------------

    def observe(self, message: AnyMessage) -> None:
        """Handle a peer's message: it may acknowledge a snapshot that this leader sends."""
        if self._sent is not None:
            self._sent.observe(message)

    def send_snapshots(self, peers: Sequence[str], role: RaftRole = RaftRole.LEADER) -> None:
        """Start snapshot transfers to `peers`, which need entries that the log no longer has.
        Does nothing unless this server has the `role`."""
        core = self._state.core
        if self._tasks is None or core.role is not role:
            return
        if self._sent is None or self._sent.leadership.is_over:
            self.leadership_lost()
            self._sent = LeaderSnapshots(core, self._parts, self._inbox)
        self._sent.send_to(peers, self._tasks)

    def leadership_lost(self) -> None:
        """Cancel all outgoing snapshot transfers."""
        if self._sent is not None:
            self._sent.end()
            self._sent = None

    def drop_snapshot(self, meta: SnapshotMeta) -> None:
        """Delete the snapshot's file. Call this only once its installation is durable."""
        self._parts.executor.submit(self._parts.snapshots.drop, meta.id)

    # -- cutting the log ---------------------------------------------------------------------

    async def _compact_periodically(self) -> None:
        interval_s = self._parts.settings.compaction_interval_ms / 1000
        while True:
            # Jitter, so that the servers of a cluster do not all compact at the same time.
            await asyncio.sleep(interval_s * self._parts.rng.uniform(0.9, 1.1))
            self._compact_if_due()

    def compact_if_grown(self) -> None:
        """Compact the log as soon as it has grown by the threshold in bytes (R-50).

        This keeps the entries that a responding peer still lacks. Otherwise a burst of writes would
        make a slow peer fetch one snapshot after another. The periodic check does drop them.
        """
        grown_bytes = self._parts.log.bytes_written - self._written_before
        if grown_bytes >= self._parts.settings.compaction_threshold_bytes:
            core = self._state.core
            self._compact(
                peer.match
                for peer in core.progress.values()
                if peer.match and peer.ticks_since_heard < core.config.election_ticks
            )

    def _compact_if_due(self) -> None:
        """Compact the log if it holds too many entries or bytes (R-50)."""
        parts = self._parts
        settings = self._parts.settings
        base = parts.log.first_index() - 1
        applied = parts.machine.applied_index
        kept = settings.trailing_entries if base else 0
        too_many = applied - base - kept >= settings.compaction_threshold_entries
        kept_bytes = settings.trailing_bytes if base else 0
        too_big = parts.log.bytes_held - kept_bytes >= settings.compaction_threshold_bytes
        if too_many or too_big:
            self._compact()

    def _compact(self, keep_after: Iterable[int] = ()) -> None:
        """Drop the applied entries, except the newest, and those after any of the given indexes."""
        parts = self._parts
        settings = parts.settings
        self._written_before = parts.log.bytes_written
        if self._state.core.is_sealed:
            return  # a migration is running, which compacts the log anyway
        pins = self._sent.pins.values() if self._sent is not None else ()
        tail = parts.log.index_keeping(settings.trailing_entries, settings.trailing_bytes)
        target = min(parts.machine.applied_index, tail, *pins, *keep_after)
        if target >= parts.log.first_index():
            meta = parts.log.compact(target)
            self._state.core.compacted(meta)
            logger.info(
                "compacted the log; node=%s index=%d", parts.name_of(parts.server_id), target
            )

    # -- receiving ---------------------------------------------------------------------------

    def is_needed(self, meta: SnapshotMeta) -> bool:
        """Whether the snapshot is ahead of us.

        A new cluster that takes over an engine's log needs the snapshot whatever its index, because
        the cluster's own indexes belong to another log.
        """
        is_first = self._parts.log.is_founding and meta.configuration.log_generation.number > 0
        return is_first or meta.index > self._state.core.commit_index

    def progress(self) -> str:
        """Say how far this server is with a snapshot that it needs, or return "" without one."""
        if self._offering.locked():
            return "has received a snapshot of the state, and is installing it"
        incoming = self._parts.snapshots.incoming
        if incoming is None or not self.is_needed(incoming.meta):
            return ""
        size = max(1, incoming.meta.size)
        share = f"{100 * incoming.offset // size}% of {size / 1e6:,.1f} MB"
        return f"is receiving a snapshot of the state, and has {share}"

    def _acknowledge_chunk(
        self, sender: str, meta: SnapshotMeta, offset: int, refused: bool
    ) -> None:
        reply = SnapshotReply(
            sender=self._parts.server_id,
            receiver=sender,
            term=self._state.core.term,
            cluster_id=self._state.core.config.cluster_id,
            snapshot_id=meta.id,
            offset=offset,
            refused=refused,
        )
        self._parts.transport.send((reply,))

    async def offer(self, meta: SnapshotMeta, sender: str = "") -> None:
        """Offer a complete and durable snapshot to the core, which installs it if needed.

        A snapshot from a log engine has no `sender`. Raises `StorageError`.
        """
        async with self._offering:
            await self._offer(meta, sender)

    async def _offer(self, meta: SnapshotMeta, sender: str) -> None:
        began_s = time.perf_counter()
        prepared: Staged | None = None
        if self.is_needed(meta):
            prepared = await asyncio.get_running_loop().run_in_executor(
                self._parts.executor, self._prepare, meta
            )
        offered = asyncio.get_running_loop().create_future()

        def offer() -> None:
            # The core may have caught up meanwhile. If it still needs the snapshot, it calls
            # `install` within this same step.
            self._prepared = (meta, prepared) if prepared is not None else None
            self.received.publish(ReceivedSnapshot(meta, sender))
            if not offered.done():
                offered.set_result(None)

        self._inbox.submit(offer)
        await offered  # resumes after the loop step that ran `offer`
        if prepared is not None and self._installed == meta:
            recorder = self._parts.recorder
            took_ms = elapsed_ms(began_s)
            recorder.gauge("raft.fsm.lastRestoreDuration", took_ms)
            recorder.sample("raft.fsm.restore", took_ms)
            if sender:
                recorder.sample("raft.rpc.installSnapshot", elapsed_ms(self.receiving.began_s))
        self._prepared = None
        if prepared is not None:
            await asyncio.get_running_loop().run_in_executor(self._parts.executor, prepared.discard)
        if self._installed != meta:
            self.drop_snapshot(meta)

    def _prepare(self, meta: SnapshotMeta) -> Staged:
        snapshots = self._parts.snapshots
        try:
            snapshots.validate(meta)
            chunks = throttled(snapshots.chunks(meta.id), lambda: self._closing)
            return self._parts.machine.prepare(chunks)
        except StorageError:
            snapshots.drop(meta.id)  # otherwise the next transfer would use this file again
            raise

    def install(self, meta: SnapshotMeta) -> None:
        """Install a received snapshot, with the data that was staged for it."""
        prepared, self._prepared = self._prepared, None
        staged = prepared[1] if prepared is not None and prepared[0] == meta else None
        install_snapshot(self._parts, meta, staged)
        self._installed = meta

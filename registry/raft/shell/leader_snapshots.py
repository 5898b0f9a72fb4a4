"""The leader's snapshot transfers, to peers that need entries which the log no longer has.

    store snapshot ─ dump ─> file (thread) ─ chunks, one in flight ─> peer

A `LeaderSnapshots` belongs to one leadership, as `registry.raft.leader.Leader` does in the core.
Every chunk carries the term of that leadership, and all work stops when the leadership ends, even
while a snapshot is still being written. Otherwise a deposed leader would send chunks in a term in
which another server leads.
"""

import asyncio
import logging
import time
import zlib
from collections.abc import Callable, Iterable, Iterator

from registry.errors import Corrupt, StorageError
from registry.raft.core import RaftCore
from registry.raft.messages import (
    AnyMessage,
    AppendReply,
    SnapshotChunk,
    SnapshotMeta,
    SnapshotReply,
)
from registry.raft.ready import RaftRole
from registry.raft.shell.inbox import Inbox
from registry.raft.shell.parts import ShellParts
from registry.raft.shell.snapshot_transfer import SnapshotSender
from registry.raft.shell.snapshots import new_snapshot_id, write_snapshot
from registry.values.telemetry.recorder import timed

logger = logging.getLogger("registry.raft")


class Leadership:
    """One term in which this server leads.

    Work that a leader starts keeps its `Leadership` and stops once that is over. So it never acts
    in a later term, in which another server may lead.

    A pre-candidate also sends snapshots, to voters that missed a migration. It uses the first term
    of its log generation, in which no server leads.
    """

    __slots__ = ("_began_as", "_core", "term")

    def __init__(self, core: RaftCore) -> None:
        self._core = core
        self._began_as = core.role, core.term
        self.term = (
            core.term if core.role is RaftRole.LEADER else core.config.log_generation.first_term
        )

    @property
    def is_over(self) -> bool:
        return (self._core.role, self._core.term) != self._began_as


class LeaderSnapshots:
    """The snapshot transfers of one leadership, one task per peer."""

    def __init__(self, core: RaftCore, parts: ShellParts, inbox: Inbox) -> None:
        self.leadership = Leadership(core)
        self._core = core
        self._parts = parts
        self._inbox = inbox
        self._is_over = False  # read by the thread that writes the snapshot
        self._writing = asyncio.Lock()
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._sendings: dict[str, SnapshotSender] = {}
        #: Peer -> index after which entries must not be compacted, because the peer needs them
        #: after its snapshot (R-54).
        self.pins: dict[str, int] = {}

    def send_to(self, peers: Iterable[str], tasks: asyncio.TaskGroup) -> None:
        """Start to send a snapshot to each of `peers`, unless it is being sent one already."""
        for peer in peers:
            if peer not in self._tasks:
                work = self._send_snapshot(peer)
                self._tasks[peer] = tasks.create_task(work, name=f"raft-snapshot-{peer}")

    def observe(self, message: AnyMessage) -> None:
        """Handle a peer's message: it may acknowledge a snapshot."""
        sending = self._sendings.get(message.sender)
        if sending is None:
            return
        if isinstance(message, SnapshotReply):
            sending.answer(message)
        elif isinstance(message, AppendReply) and message.success:
            # Once an installed snapshot is durable, the peer acknowledges it with an ordinary
            # `AppendReply` (section 3).
            sending.reached(message.match_index)

    def end(self) -> None:
        """Cancel all transfers, and stop writing a snapshot."""
        self._is_over = True
        self.pins.clear()
        for task in self._tasks.values():
            task.cancel()

    async def _send_snapshot(self, peer: str) -> None:
        """Send `peer` a snapshot. Meanwhile the entries after it are not compacted (R-54)."""
        parts = self._parts
        name = self._parts.name_of(peer)
        self.pins[peer] = parts.log.first_index() - 1
        meta: SnapshotMeta | None = None
        index = 0
        delivered = False
        try:
            async with asyncio.timeout(parts.settings.snapshot_transfer_ms_max / 1000):
                meta = await self._recent_snapshot()
                self.pins[peer] = index = meta.index
                logger.info("sending a snapshot; peer=%s index=%d", name, index)
                self._sendings[peer] = self._new_sending(peer, meta)
                delivered = await self._sendings[peer].run()
        except Corrupt:
            raise  # our own state is damaged: this server must stop
        except (StorageError, TimeoutError) as error:
            logger.warning("snapshot not delivered: %s; peer=%s index=%d", error, name, index)
            if meta is not None and isinstance(error, StorageError):
                # The file is unreadable or damaged: the next attempt needs a new one.
                parts.executor.submit(parts.snapshots.drop, meta.id)
        finally:
            self.pins.pop(peer, None)
            self._sendings.pop(peer, None)
            del self._tasks[peer]

        def report() -> None:
            if not self.leadership.is_over:  # an old term's result must not affect a new transfer
                self._core.snapshot_finished(peer, delivered, index)

        self._inbox.submit(report)

    def _new_sending(self, peer: str, meta: SnapshotMeta) -> SnapshotSender:
        parts = self._parts
        leadership = self.leadership

        def send(offset: int, data: bytes, done: bool) -> None:
            if leadership.is_over:
                return
            chunk = SnapshotChunk(
                sender=parts.server_id,
                receiver=peer,
                term=leadership.term,
                cluster_id=self._core.config.cluster_id,
                meta=meta,
                offset=offset,
                data=data,
                checksum=zlib.crc32(data),
                done=done,
            )
            parts.transport.send((chunk,))

        return SnapshotSender(meta, parts.snapshots, parts.settings, parts.executor, send)

    async def _recent_snapshot(self) -> SnapshotMeta:
        """The latest snapshot if the log continues from it, otherwise a new one."""
        parts = self._parts
        async with self._writing:
            latest = parts.snapshots.latest()
            if latest is not None and latest.index >= self._core.snapshot_floor:
                return latest
            with timed(parts.recorder, "raft.snapshot.takeSnapshot"):
                return await self._write(applied_meta(parts))

    async def _write(self, meta: SnapshotMeta) -> SnapshotMeta:
        parts = self._parts
        in_use = frozenset(sending.meta.id for sending in self._sendings.values())
        with timed(parts.recorder, "raft.fsm.snapshot"):
            view = parts.store.snapshot()

        def write() -> SnapshotMeta:
            chunks = throttled(parts.machine.dump(view), lambda: self._is_over)
            written = write_snapshot(parts.snapshots, meta, chunks)
            parts.snapshots.prune(in_use)
            return written

        writing = parts.executor.submit(write)
        # Close the view only when the thread is done, even if this task is cancelled earlier.
        writing.add_done_callback(lambda _: view.close())
        with timed(parts.recorder, "raft.snapshot.persist"):
            return await asyncio.wrap_future(writing)


def applied_meta(parts: ShellParts) -> SnapshotMeta:
    """Describe a new snapshot of the applied state, without its size and checksum."""
    index = parts.machine.applied_index
    term = parts.log.term(index)
    assert term is not None, "the applied index is in the log"
    return SnapshotMeta(
        new_snapshot_id(term, index), index, term, parts.log.configuration_at(index)
    )


def throttled(chunks: Iterable[bytes], is_over: Callable[[], bool]) -> Iterator[bytes]:
    """Yield `chunks`, and sleep after each one for as long as it took to produce.

    Raises `StorageError` once `is_over()`.

    Producing a chunk holds the interpreter lock, which the event loop needs too. The pauses roughly
    halve the loop's delay, and make the dump take 50 % longer.
    """
    began = time.thread_time()  # CPU time, so that waiting for the disk adds no sleep
    for chunk in chunks:
        yield chunk
        if is_over():
            raise StorageError("aborted: this server is stopping, or is no longer the leader")
        time.sleep(time.thread_time() - began)
        began = time.thread_time()

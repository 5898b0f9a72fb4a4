"""The transfer of one snapshot: the leader sends chunks, and the follower assembles them.

The receiver acknowledges every chunk with the number of bytes that it has. So a lost chunk or reply
costs one repetition, and an interrupted transfer continues where it stopped, as long as the sender
still offers the same snapshot (R-53). Heartbeats and appends continue meanwhile.

Installing a complete snapshot may take longer than the timeout for a reply. While the receiver is
busy with it, it acknowledges the whole size for every repeated chunk, and the sender keeps waiting.
"""

import asyncio
import logging
import time
import zlib
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from dataclasses import dataclass

from registry.errors import RegistryError
from registry.raft.messages import SnapshotChunk, SnapshotMeta, SnapshotReply
from registry.raft.shell.settings import RaftSettings
from registry.raft.shell.snapshots import IncomingSnapshot, SnapshotStore
from registry.runtime.tasks import is_set_within

logger = logging.getLogger("registry.raft")

#: A transfer is given up after this many attempts in a row without progress.
ATTEMPTS_MAX = 10
#: The most chunks that wait for the receiver's disk. A sender has only one in flight.
_QUEUED_CHUNKS_MAX = 4


@dataclass(eq=False)
class SnapshotSender:
    """Sends one snapshot to one peer, chunk by chunk."""

    meta: SnapshotMeta
    snapshots: SnapshotStore
    settings: RaftSettings
    executor: Executor
    #: `send(offset, data, done)` sends a chunk with this content.
    send: Callable[[int, bytes, bool], None]

    def __post_init__(self) -> None:
        self._answer: SnapshotReply | None = None
        self._answered = asyncio.Event()
        self._reached = 0  # the peer's log is durable up to this index

    def answer(self, reply: SnapshotReply) -> None:
        """Handle an acknowledgement from the peer."""
        if reply.snapshot_id == self.meta.id:
            self._answer = reply
            self._answered.set()

    def reached(self, index: int) -> None:
        """Record that the peer's log is durable up to `index`, which may complete the transfer."""
        self._reached = max(self._reached, index)
        if self._reached >= self.meta.index:
            self._answered.set()

    async def run(self) -> bool:
        """Send until the peer has installed the snapshot. False if it refuses or is silent.

        Raises `StorageError` if our file is unreadable or damaged.
        """
        loop = asyncio.get_running_loop()
        offset = attempts = 0
        while attempts < ATTEMPTS_MAX:
            size = self.settings.snapshot_chunk_bytes
            data = await loop.run_in_executor(
                self.executor, self.snapshots.read, self.meta.id, offset, size
            )
            done = offset + len(data) >= self.meta.size
            self._answer = None
            if self._reached >= self.meta.index:
                return True
            self._answered.clear()
            self.send(offset, data, done)
            # The pause limits the bandwidth, so that the transfer does not slow down replication
            #
            await asyncio.sleep(len(data) / self.settings.snapshot_bytes_per_second)
            reply = await self._next_answer()
            if self._reached >= self.meta.index:
                return True
            if reply is None:
                attempts += 1
                continue
            if (reply.refused and done) or (len(data) < size and not done):
                # A refused last chunk or a short read suggests that our file is damaged. Check it.
                await loop.run_in_executor(self.executor, self.snapshots.validate, self.meta)
            if reply.refused:
                return False
            attempts = attempts + 1 if reply.offset == offset < self.meta.size else 0
            offset = min(reply.offset, self.meta.size)
            if offset == self.meta.size:
                # The peer has all data and is installing it. Ask again after the reply timeout.
                self._answered.clear()
                await self._next_answer()
        return False

    async def _next_answer(self) -> SnapshotReply | None:
        timeout_s = self.settings.election_timeout_ms / 1000
        return self._answer if await is_set_within(self._answered, timeout_s) else None


@dataclass(eq=False)
class SnapshotReceiver:
    """Assembles incoming chunks into a snapshot, one snapshot at a time."""

    snapshots: SnapshotStore
    executor: Executor
    #: `acknowledge(sender, meta, offset, refused)` answers a chunk.
    acknowledge: Callable[[str, SnapshotMeta, int, bool], None]
    #: Called with the snapshot and its sender once the snapshot is durable here, or turns out not
    #: to be needed. The call may take long.
    received: Callable[[SnapshotMeta, str], Awaitable[None]]
    is_needed: Callable[[SnapshotMeta], bool]

    def __post_init__(self) -> None:
        self._chunks: asyncio.Queue[SnapshotChunk] = asyncio.Queue(_QUEUED_CHUNKS_MAX)
        self._incoming: IncomingSnapshot | None = None
        self._installing: SnapshotMeta | None = None
        #: When the latest transfer began, as a value of `time.perf_counter`.
        self.began_s = time.perf_counter()

    def accept(self, chunk: SnapshotChunk) -> None:
        """Queue a chunk, or drop it if the queue is full; the leader sends it again."""
        if chunk.meta == self._installing:
            self.acknowledge(chunk.sender, chunk.meta, chunk.meta.size, False)
        elif not self._chunks.full():
            self._chunks.put_nowait(chunk)

    async def run(self) -> None:
        """Assemble chunks until cancelled."""
        while True:
            chunk = await self._chunks.get()
            try:
                await self._take(chunk)
            except RegistryError as error:
                # Our own state is unharmed: refuse the snapshot, and the leader may retry later.
                logger.warning("snapshot %s refused: %s", chunk.meta.id, error)
                await self._drop()
                self.acknowledge(chunk.sender, chunk.meta, 0, True)

    async def _take(self, chunk: SnapshotChunk) -> None:
        loop = asyncio.get_running_loop()
        if zlib.crc32(chunk.data) != chunk.checksum:
            return  # damaged in transit; the leader sends it again
        if chunk.offset == 0:
            self.began_s = time.perf_counter()
        if not self.is_needed(chunk.meta):
            # The log already has these entries, perhaps from this very snapshot whose
            # acknowledgement was lost.
            await self._drop()
            await self._hand_over(chunk)
            return
        if self.snapshots.find(chunk.meta.id) is not None:
            await self._hand_over(chunk)
            return
        if self._incoming is None or self._incoming.meta != chunk.meta:
            await self._drop()
            self._incoming = await loop.run_in_executor(
                self.executor, self.snapshots.receive, chunk.meta
            )
        incoming = self._incoming
        if chunk.offset == incoming.offset:
            await loop.run_in_executor(self.executor, incoming.write, chunk.data)
        if incoming.offset < chunk.meta.size or not chunk.done:
            self.acknowledge(chunk.sender, chunk.meta, incoming.offset, False)
            return
        self._incoming = None
        await loop.run_in_executor(self.executor, incoming.finish)
        await self._hand_over(chunk)

    async def _hand_over(self, chunk: SnapshotChunk) -> None:
        self._installing = chunk.meta
        try:
            await self.received(chunk.meta, chunk.sender)
        finally:
            self._installing = None

    async def _drop(self) -> None:
        """Discard an incomplete snapshot."""
        incoming, self._incoming = self._incoming, None
        if incoming is not None:
            await asyncio.get_running_loop().run_in_executor(self.executor, incoming.abort)

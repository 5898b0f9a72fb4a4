"""Watches the end of a log, so that a follower gets new entries without reading them.

The watch starts at etcd's current revision, and then reads the end of the log. So it misses no
append, and needs no history that a compaction could remove. A watch that has ended is replaced,
never resumed: etcd may have been restored from a backup meanwhile.
"""

import asyncio
from collections import deque
from contextlib import aclosing

from .client import EtcdClient
from .layout import LogKeys, StoredBatch, decode_batch, entries_from
from .member import EtcdError

#: Limits for the cache of unread batches. A slower follower reads older batches from etcd.
_CACHE_BYTES_MAX, _CACHE_BATCHES_MAX = 4 << 20, 1024


class LogTail:
    """Watches the end of a log in one task, until `close` or the end of the watch."""

    def __init__(self, client: EtcdClient, keys: LogKeys) -> None:
        self._client = client
        self._keys = keys
        self.waiters = 0
        self._end = 0
        self._batches: deque[StoredBatch] = deque()
        self._size_bytes = 0
        self._error: Exception | None = None
        self._changed = asyncio.Event()
        self._task = asyncio.get_running_loop().create_task(self._run(), name="etcd-watch")
        self._task.add_done_callback(lambda _: self._changed.set())

    @property
    def has_ended(self) -> bool:
        return self._task.done()

    async def wait(self, after: int) -> None:
        """Wait for an entry after this position. Returns early if the watch breaks.

        Raises if the watch cannot start, since the caller would otherwise spin.
        """
        self.waiters += 1
        try:
            while self._end <= after and not self.has_ended:
                self._changed.clear()
                await self._changed.wait()
        finally:
            self.waiters -= 1
        if self._error is not None:
            raise self._error

    def take(self, first: int) -> list[bytes]:
        """Remove and return the cached entries from position `first` on. etcd may have more."""
        entries = [] if self.has_ended else entries_from(first, self._batches)
        self.forget(first + len(entries) - 1)
        return entries

    def forget(self, to: int) -> None:
        while self._batches and self._batches[0].last <= to:
            self._size_bytes -= self._batches.popleft().size_bytes

    async def close(self) -> None:
        if self._task.cancel():
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        try:
            await self._watch()
        except Exception as error:  # `wait` raises it
            self._error = error

    async def _watch(self) -> None:
        client = self._client
        keys = self._keys
        await client.read_number(keys.end)  # a dummy read, to log in again if the token has expired
        member = await client.member()
        has_started = False
        try:
            async with aclosing(member.watch(keys.watch_batches())) as replies:
                async for pairs in replies:
                    if not has_started:
                        self._end = await client.read_number(keys.end)
                        has_started = True
                    for pair in pairs:
                        self._keep(decode_batch(pair))
                    self._changed.set()
        except EtcdError:
            await client.leave(member)
            if not has_started:
                raise

    def _keep(self, batch: StoredBatch) -> None:
        self._end = max(self._end, batch.last)
        self._batches.append(batch)
        self._size_bytes += batch.size_bytes
        while self._size_bytes > _CACHE_BYTES_MAX or len(self._batches) > _CACHE_BATCHES_MAX:
            self.forget(self._batches[0].last)

"""Queues of events: each listener reads at its own pace, and a slow one does not delay the pool."""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator
from contextlib import AbstractContextManager
from typing import override

from registry.membership.serf.values import SerfEvent

logger = logging.getLogger("registry.membership")

#: The longest queue of one listener. Beyond it the oldest event is dropped and counted.
BACKLOG_MAX = 8192


class EventStream(AbstractContextManager["EventStream"], AsyncIterator[SerfEvent]):
    """Async iterator over the events since `GossipPool.listen`. Use it as a context manager."""

    def __init__(self, open_streams: list[EventStream]) -> None:
        self._open_streams = open_streams
        self._waiting: deque[SerfEvent] = deque()
        self._wake = asyncio.Event()
        self.dropped = 0

    @override
    def __exit__(self, *error: object) -> None:
        self.close()

    def put(self, event: SerfEvent) -> None:
        if len(self._waiting) >= BACKLOG_MAX:
            self._waiting.popleft()
            self.dropped += 1
            if self.dropped & (self.dropped - 1) == 0:  # log the 1st, 2nd, 4th, 8th … only
                logger.warning("an event listener is too slow: dropped=%d", self.dropped)
        self._waiting.append(event)
        self._wake.set()

    def close(self) -> None:
        """Add no more events. The iterator still returns the queued ones, then ends."""
        if self in self._open_streams:
            self._open_streams.remove(self)
        self._wake.set()

    @override
    async def __anext__(self) -> SerfEvent:
        while not self._waiting:
            if self not in self._open_streams:
                raise StopAsyncIteration
            self._wake.clear()
            await self._wake.wait()
        return self._waiting.popleft()


class Listeners:
    """The open event streams."""

    def __init__(self) -> None:
        self._streams: list[EventStream] = []

    def add(self) -> EventStream:
        stream = EventStream(self._streams)
        self._streams.append(stream)
        return stream

    def put(self, event: SerfEvent) -> None:
        for stream in self._streams:
            stream.put(event)

    def close(self) -> None:
        for stream in list(self._streams):
            stream.close()

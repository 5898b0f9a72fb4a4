"""Passes audit lines from the event loop to a thread that writes them, and reports lost lines."""

import asyncio
import logging
import threading
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from queue import SimpleQueue
from typing import Final

from registry.agent.process.log_files import LogFile
from registry.agent.refusals import Refusals
from registry.agent.telemetry.metrics import Metrics
from registry.config.values import AuditSink
from registry.features.audit.entries import gap_line
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent.audit")

#: The most bytes in one write.
BATCH_BYTES_MAX: Final = 256 << 10
#: The limit of the queue. If a slow disk lets it fill up, further lines are dropped.
QUEUE_BYTES_MAX: Final = 16 << 20
#: How long to wait for the disk, in a request with an enforced sink and at shutdown.
DISK_TIMEOUT_S: Final = 5.0
#: The pause before an enforced sink retries a failed write, so that it recovers even without new
#: requests.
RETRY_S: Final = 1.0


def open_sink(sink: AuditSink) -> LogFile:
    """Open a sink's log file. This blocks on the disk, and may raise `OSError`."""
    return LogFile(
        Path(sink.path),
        max_bytes=sink.rotate_bytes,
        max_age_s=sink.rotate_duration_ns / SECOND,
        max_files=sink.rotate_max_files,
        warn=logger.warning,
        mode=int(sink.mode, 8),
        is_durable=sink.delivery_guarantee == "enforced",
    )


@dataclass(slots=True)
class _Batch:
    lines: bytearray = field(default_factory=bytearray)
    done: asyncio.Event = field(default_factory=asyncio.Event)
    is_written: bool = False

    async def wait(self) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(DISK_TIMEOUT_S):
                await self.done.wait()
        return self.is_written


class AuditWriter:
    """Writes the lines of one sink in order, collecting the next batch during each write.

    Only `_write_batches` runs in the thread. It is a daemon, so that a disk that hangs cannot keep
    the process alive.
    """

    def __init__(
        self, name: str, sink: AuditSink, file: LogFile, metrics: Metrics, refusals: Refusals
    ) -> None:
        self._name = name
        self._sink = sink
        self._file = file
        self._metrics = metrics
        self._refusals = refusals
        self._retry: asyncio.TimerHandle | None = None
        self.is_enforced = sink.delivery_guarantee == "enforced"
        self._batch_bytes_max = min(BATCH_BYTES_MAX, sink.rotate_bytes or BATCH_BYTES_MAX)
        self._loop = asyncio.get_running_loop()
        self._batches: deque[_Batch] = deque()  # the thread is writing the first batch
        self._queued_bytes = 0
        self._lost = 0  # the number of lost lines not yet reported in the file
        self._to_thread: SimpleQueue[tuple[bytes, int] | None] = SimpleQueue()
        threading.Thread(target=self._write_batches, name=f"audit-{name}", daemon=True).start()

    async def deliver(self, line: bytes) -> bool:
        """Queue a line. For an enforced sink, wait for the write and return whether it worked.

        Other sinks always return True.
        """
        batch = self.add(line)
        if not self.is_enforced:
            return True
        if batch is not None and await batch.wait():
            return True
        if batch is None or not batch.done.is_set():
            self._refuse("the disk is too slow")
        return False

    def add(self, line: bytes) -> _Batch | None:
        """Add a line without waiting. Returns None if the queue is full."""
        if self._queued_bytes >= QUEUE_BYTES_MAX:
            self._lose(1, "the disk is too slow")
            return None
        batches = self._batches
        if len(batches) < 2 or len(batches[-1].lines) + len(line) > self._batch_bytes_max:
            batches.append(_Batch())
        batches[-1].lines += line
        self._queued_bytes += len(line)
        if len(batches) == 1:
            self._send_first()
        return batches[-1]

    async def close(self) -> None:
        """Wait for the last lines, and end the thread."""
        if self._batches and not await self._batches[-1].wait():
            logger.error("the last lines of the audit log are lost: sink=%s", self._name)
        if self._retry:
            self._retry.cancel()
        self._to_thread.put(None)

    def _refuse(self, error: str) -> None:
        self._refusals.set(self, f"it cannot write its enforced audit log: {error}")

    def _send_first(self) -> None:
        gap = gap_line(self._lost) if self._lost else b""
        self._to_thread.put((gap + self._batches[0].lines, self._lost))

    def _write_batches(self) -> None:
        while (work := self._to_thread.get()) is not None:
            lines, mentioned = work
            error = None
            try:
                self._file.append(lines)
            except OSError as problem:
                error = problem.strerror or str(problem)
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._finish_first, mentioned, error)
        self._file.close()

    def _finish_first(self, mentioned: int, error: str | None) -> None:
        batch = self._batches.popleft()
        self._queued_bytes -= len(batch.lines)
        batch.is_written = error is None
        batch.done.set()
        if error is not None:
            self._lose(batch.lines.count(b"\n"), error)
        elif mentioned:
            self._lost -= mentioned
            logger.warning(
                "the audit log is writable again: sink=%s lost=%d", self._name, mentioned
            )
        if self._batches:
            self._send_first()
        if self._retry:
            self._retry.cancel()
        if error is None:
            self._refusals.clear(self)
        elif self.is_enforced:
            self._refuse(error)
            # Retry with an empty line, so that only the notice about the lost lines is written.
            self._retry = self._loop.call_later(RETRY_S, self.add, b"")

    def _lose(self, count: int, error: str) -> None:
        if not self._lost:
            logger.error(
                'cannot write the audit log: sink=%s path=%s error="%s"',
                self._name,
                self._sink.path,
                error,
            )
        self._lost += count
        self._metrics.count("audit.lost", count, sink=self._name)

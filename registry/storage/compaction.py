"""Decides when RocksDB removes its deletion marks, and has that done in a thread.

RocksDB deletes a key by writing a mark. Every scan that passes the key steps over the mark, until a
*compaction* rewrites the table files. RocksDB starts compactions only when enough new data has been
written, so a quiet store would keep its marks for months.

The store therefore reports *waste*: the CPU time that scans have spent on marks, and for each new
mark the time that one scan will spend. A compaction starts when the waste reaches a limit. The
limit grows with the store's size, because a larger store takes longer to rewrite.

Waste alone would let a small queue that is listed often rewrite a large store all day. So a
compaction also needs a *budget* of as many bytes as the store has. The budget grows with each new
mark, and slowly with time, but not with reads or with the store's size.

A deleted range needs only a *flush*, which writes out the memtable without the deleted keys. Scans
jump over the range's keys in older tables.
"""

import logging
import threading
import time
from typing import Final, Protocol

logger = logging.getLogger("registry.storage")

#: The CPU time that a scan needs to step over one mark.
MARK_COST_S: Final = 0.5e-6

#: The least waste that starts a compaction. It equals 2,000 marks.
WASTE_MIN_S: Final = 0.001

#: The waste that starts a compaction, for each byte of the store. It equals one mark in 4 KiB.
WASTE_PER_BYTE_S: Final = MARK_COST_S / 4096

#: What a new mark adds to the budget. Compactions that marks start without any scan use half of it.
#: The other half is saved for the last marks of a burst, which are too few to pay for a compaction.
BUDGET_PER_MARK_BYTES: Final = 8 * 1024

#: What a second adds to the budget, so that a few marks in a large store do not stay forever.
BUDGET_PER_SECOND_BYTES: Final = 16 * 1024

#: After a compaction, the rest of the budget pays for at most this many further compactions.
SAVED_COMPACTIONS_MAX: Final = 2

#: After a compaction, the thread pauses for this multiple of the compaction's duration. So no
#: client can make the store compact for more than a tenth of the time.
PAUSE_FACTOR: Final = 9
PAUSE_MIN_S: Final = 1.0


class Compactable(Protocol):
    """The files of a store. All methods are callable from any thread."""

    def size_bytes(self) -> int:
        """How much a compaction would read."""
        ...

    def compact(self) -> None:
        """Remove the marks. Blocks, but does not hold the interpreter lock."""
        ...

    def flush(self) -> None:
        """Start to write out the memtable."""
        ...

    def abort(self) -> None:
        """Make `compact` return soon. The store must be closed afterwards."""
        ...


class Compactor:
    """Adds up the waste of one store. It has a thread only while it compacts or pauses."""

    def __init__(self, files: Compactable) -> None:
        self._files = files
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._thread: threading.Thread | None = None
        self._is_compacting = False
        self._needs_flush = False
        self._needs_compaction = False
        self._waste_s = 0.0
        self._saved_bytes = 0.0  # the budget, without the part for the time since `_compacted_s`
        self._compacted_s = time.monotonic()

    def request_compaction(self) -> None:
        """Compact after the current pause, whatever the waste and the budget are."""
        with self._lock:
            self._needs_compaction = True
        self.add_waste(0)

    def request_flush(self) -> None:
        """Flush after the current pause, because many flushes in a row would stall writes."""
        with self._lock:
            self._needs_flush = True
        self.add_waste(0)

    def add_marks(self, count: int) -> None:
        """Count new marks, which add to both the waste and the budget. For any thread."""
        with self._lock:
            self._saved_bytes += count * BUDGET_PER_MARK_BYTES
        self.add_waste(count * MARK_COST_S)

    def add_waste(self, seconds: float) -> None:
        """Count CPU time lost to marks, and start the thread if work is due. For any thread."""
        with self._lock:
            self._waste_s += seconds
            if self._thread is not None or not self._has_work():
                return
            thread = threading.Thread(target=self._run, name="compaction", daemon=True)
            try:
                thread.start()
            except RuntimeError:
                return  # the process is at its limit of threads; the next call tries again
            self._thread = thread

    def stop(self) -> None:
        """Abort a running compaction, wait for the thread, and start no further compaction."""
        with self._lock:
            self._stopped.set()
            thread = self._thread
            if self._is_compacting:
                self._files.abort()
        if thread is not None:
            thread.join()

    def _has_work(self) -> bool:
        return not self._stopped.is_set() and (self._needs_flush or self._is_due())

    def _is_due(self) -> bool:
        if self._needs_compaction:
            return True
        if self._waste_s < WASTE_MIN_S:
            return False
        size_bytes = self._files.size_bytes()
        return self._waste_s >= size_bytes * WASTE_PER_BYTE_S and self._budget_bytes() >= size_bytes

    def _budget_bytes(self) -> float:
        return self._saved_bytes + (time.monotonic() - self._compacted_s) * BUDGET_PER_SECOND_BYTES

    def _spend_budget(self) -> None:
        size_bytes = self._files.size_bytes()
        rest_bytes = max(0, self._budget_bytes() - size_bytes)
        self._saved_bytes = min(rest_bytes, SAVED_COMPACTIONS_MAX * size_bytes)
        self._compacted_s = time.monotonic()

    def _run(self) -> None:
        while self._begin():
            started_s = time.monotonic()
            try:
                if self._is_compacting:
                    self._files.compact()
                else:
                    self._files.flush()
            except Exception:
                logger.exception("compacting the store failed; it will be tried again")
            self._is_compacting = False
            duration_s = time.monotonic() - started_s
            self._stopped.wait(max(PAUSE_MIN_S, PAUSE_FACTOR * duration_s))

    def _begin(self) -> bool:
        """Return whether the thread should compact or flush now. If not, the thread must end."""
        with self._lock:
            if not self._has_work():
                self._thread = None
                return False
            self._needs_flush = False  # a compaction flushes too
            self._is_compacting = self._is_due()
            if self._is_compacting:
                self._needs_compaction = False
                self._waste_s = 0.0
                self._spend_budget()
            return True

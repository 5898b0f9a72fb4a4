"""Memory, garbage collection and tasks of this process, under the metric names of Go's runtime.

Dashboards use these names. Memory blocks are counted as objects, and tasks and threads as
goroutines.
"""

import asyncio
import gc
import mmap
import sys
import threading
import time
from collections.abc import Mapping
from pathlib import Path


class _GcPauses:
    """Measures the total time of garbage collection; a callback of `gc`."""

    def __init__(self) -> None:
        self.total_ns = 0
        self._started_ns = 0

    def __call__(self, phase: str, info: Mapping[str, int]) -> None:
        now_ns = time.perf_counter_ns()
        if phase == "start":
            self._started_ns = now_ns
        elif self._started_ns:
            self.total_ns += now_ns - self._started_ns


_pauses = _GcPauses()
gc.callbacks.append(_pauses)


def measure() -> dict[str, float]:
    """Return the values of the gauges `runtime.NAME`, by NAME."""
    size_pages, resident_pages = _memory_pages()
    page_bytes = mmap.PAGESIZE
    collections = gc.get_stats()
    blocks = sys.getallocatedblocks()
    freed = sum(item["collected"] for item in collections)
    return {
        "alloc_bytes": resident_pages * page_bytes,
        "sys_bytes": size_pages * page_bytes,
        "heap_objects": blocks,
        "malloc_count": blocks + freed,
        "free_count": freed,
        "num_goroutines": _task_count() + threading.active_count(),
        "total_gc_runs": sum(item["collections"] for item in collections),
        "total_gc_pause_ns": _pauses.total_ns,
    }


def _memory_pages() -> tuple[int, int]:
    """Return the total and the resident memory in pages; zeros if /proc is not available."""
    try:
        size, resident = Path("/proc/self/statm").read_text().split()[:2]
    except OSError:
        return 0, 0
    return int(size), int(resident)


def _task_count() -> int:
    try:
        return len(asyncio.all_tasks())
    except RuntimeError:  # no loop is running
        return 0

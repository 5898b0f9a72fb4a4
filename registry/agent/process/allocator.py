"""Settings of the C library's memory allocator for an agent.

glibc spreads threads over many heaps (*arenas*), up to eight for each core, and memory that is free
in one arena cannot serve another. RocksDB's large buffers come from changing threads, so a server
would grow until each arena has had its own peak. Arenas exist so that threads do not wait for each
other, but most allocations come from Python, which runs one thread at a time anyway.
See mallopt(3).
"""

import os
import sys
from contextlib import suppress

_M_ARENA_MAX = -8  # from malloc.h


def use_one_arena() -> None:
    """Let all threads share one heap, unless `MALLOC_ARENA_MAX` is set.

    Call this before the first thread starts. It does nothing with another C library.
    """
    if sys.platform != "linux" or "MALLOC_ARENA_MAX" in os.environ:
        return
    # Python can be built without ctypes or without dynamic loading, and musl has no `mallopt`.
    with suppress(ImportError, OSError, AttributeError):
        import ctypes

        ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)

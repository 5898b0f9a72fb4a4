"""The wall clock in milliseconds, the unit of times in the replicated state."""

from __future__ import annotations

import time


def now_ms() -> int:
    """Return the milliseconds since 1970. This clock may jump: do not use it for durations."""
    return time.time_ns() // 1_000_000

"""The wall clock in milliseconds, the unit of times in the replicated state."""

from __future__ import annotations

import time


def now_ms() -> int:
    """Return the milliseconds since 1970. The clock may jump, so it does not measure durations."""
    return time.time_ns() // 1_000_000

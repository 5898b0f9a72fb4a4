"""The wall clock in milliseconds, the unit of times in the replicated state."""

import time
from dataclasses import dataclass
from typing import Final

#: If data expired longer ago than this, the clock may have jumped ahead. The data is then kept for
#: `GRACE_S`, so that an operator can correct the clock.
_OVERDUE_S_MAX: Final = 3600.0
GRACE_S: Final = 24 * 3600.0


def now_ms() -> int:
    """Return the milliseconds since 1970. This clock may jump: do not use it for durations."""
    return time.time_ns() // 1_000_000


@dataclass(slots=True)
class ExpiryTimer:
    """Says when to delete expired data. It delays that if the wall clock seems to have jumped."""

    grace_ends_s: float | None = None  # by the monotonic clock; None while nothing is long overdue

    def wait_s(self, due_ms: int | None, wall_ms: int, monotonic_s: float) -> float | None:
        """Return the seconds to wait for the earliest expiry `due_ms`, or None if there is none."""
        left_s = None if due_ms is None else (due_ms - wall_ms) / 1000
        if left_s is None or left_s >= -_OVERDUE_S_MAX:
            self.grace_ends_s = None
            return None if left_s is None else max(0.0, left_s)
        if self.grace_ends_s is None:
            self.grace_ends_s = monotonic_s + GRACE_S
        return max(0.0, self.grace_ends_s - monotonic_s)

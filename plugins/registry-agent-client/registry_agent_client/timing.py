"""Durations, the clock of deadlines, and pauses between attempts."""

import asyncio
import random
import re
import time
from datetime import timedelta

#: Seconds, a `timedelta`, or a text such as "500ms", "10s" or "1h30m".
Duration = float | timedelta | str

PAUSE_FIRST_S = 0.1
PAUSE_MAX_S = 5.0

_UNITS_S = {"ms": 0.001, "s": 1, "m": 60, "h": 3600}
_PART = r"(\d+(?:\.\d+)?)(ms|s|m|h)"


def seconds(duration: Duration) -> float:
    """Return a duration in seconds. Raises `ValueError` if it is malformed or negative."""
    if isinstance(duration, timedelta):
        duration = duration.total_seconds()
    if isinstance(duration, str):
        if re.fullmatch(f"(?:{_PART})+", duration):
            return sum(float(n) * _UNITS_S[unit] for n, unit in re.findall(_PART, duration))
    elif duration >= 0:
        return duration
    raise ValueError(f'not a duration: {duration!r}; give seconds, or a string such as "10s"')


def api_duration(duration_s: float) -> str:
    """Format a duration like "1500ms". The minimum is "1ms", since the API reads 0 as unset."""
    return f"{max(1, round(duration_s * 1000))}ms"


def now() -> float:
    """Return the monotonic time in seconds. On Linux it includes time spent suspended."""
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()


async def pause(failures: int, limit_s: float = PAUSE_MAX_S, at_least_s: float = 0) -> None:
    """Sleep before a retry, with exponential backoff and jitter."""
    longest_s = min(PAUSE_FIRST_S * 2 ** min(failures - 1, 16), PAUSE_MAX_S)
    longest_s = max(longest_s, 2 * min(at_least_s, limit_s))
    await asyncio.sleep(min(random.uniform(longest_s / 2, longest_s), limit_s))

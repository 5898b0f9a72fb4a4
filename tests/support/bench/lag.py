"""The lag of an event loop: how long a callback waits if it becomes due at a random moment.

A timer cannot run during a stall, so a stall of a second is only one of its notes. A percentile of
the notes would hide it. The percentile here is one of time: a stall of 100 ms has 80 ms in which
the wait is longer than 20 ms.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec


class LagTrace(msgspec.Struct, frozen=True):
    """How late each run of a timer was. `own_ms` leaves out the waits for a processor."""

    duration_ms: float
    late_ms: list[float]
    own_ms: list[float]


class Lag(msgspec.Struct, frozen=True):
    """The 99.9th percentile, with and without the waits for a processor, and the longest lag."""

    p999_ms: float
    own_p999_ms: float
    longest_ms: float


def percentile_ms(late_ms: Sequence[float], duration_ms: float, share: float = 0.999) -> float:
    """Return the lowest lag that is not exceeded during this share of the time."""
    allowed_ms = duration_ms * (1 - share)
    lag_ms = total_ms = 0.0
    for count, stall_ms in enumerate(sorted(late_ms, reverse=True), 1):
        # Together, the longest stalls exceed a lag for `total_ms - count * lag`.
        total_ms += stall_ms
        lag_ms = max(lag_ms, (total_ms - allowed_ms) / count)
    return lag_ms


def summarize(traces: Sequence[LagTrace]) -> Lag | None:
    """Return the lag of all rounds together: a median would hide a stall in one of them."""
    if not traces:
        return None
    duration_ms = sum(trace.duration_ms for trace in traces)
    late_ms = [each for trace in traces for each in trace.late_ms]
    own_ms = [each for trace in traces for each in trace.own_ms]
    return Lag(
        percentile_ms(late_ms, duration_ms), percentile_ms(own_ms, duration_ms), max(late_ms)
    )

"""The demand that a load adds no log entries, and costs the leader little."""

import time
from collections.abc import Callable

from msgspec.structs import replace

from benchmarks.results import Figures
from benchmarks.sides import Side

_CORES_MAX = 0.25

#: Each agent writes its network coordinate, at most once in this time.
_COORDINATES_S = 15


def with_quiet_leader(side: Side, measure: Callable[[], Figures]) -> Figures:
    """Return the figures, with an error if the demand was not met meanwhile."""
    index = _last_index(side)
    start_s = time.monotonic()
    figures = measure()
    entries = _last_index(side) - index
    seconds = time.monotonic() - start_s
    return replace(figures, error=figures.error or _error(side, figures, entries, seconds))


def _last_index(side: Side) -> int:
    return int(side.back.get("/v1/agent/self")["Stats"]["raft"]["last_log_index"])


def _error(side: Side, figures: Figures, entries: int, seconds: float) -> str:
    if entries > len(side.fleet.agents) * (seconds // _COORDINATES_S + 1):
        return f"{entries} log entries while nothing has changed"
    cores = figures.cpu_us_by_agent[f"{side.back.name} (leader)"] * (figures.rate or 0) / 1e6
    return f"the leader needs {cores:.2f} cores" if cores >= _CORES_MAX else ""

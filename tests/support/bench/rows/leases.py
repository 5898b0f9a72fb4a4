"""The row in which leased instances renew. A peer without leases renews sessions instead."""

from __future__ import annotations

import json
import time

from msgspec.structs import replace

from support.bench.agents import Refused
from support.bench.results import Figures
from support.bench.rows.row import Row
from support.bench.sides import Side

_CORES_MAX = 0.25

#: Each of the four agents writes its network coordinate, at most once in this time.
_COORDINATES_S = 15

_SERVICE = {"Service": "app<<i%200>>", "ID": "i<<i>>", "Address": "10.0.0.7", "Port": 8080}


def renew(count: int, every_s: float = 30) -> Row:
    """Renew each lease once, with the token of its service."""
    pace = {"method": "PUT", "count": count, "rate": count / every_s, "seconds": every_s}

    def measure(side: Side) -> Figures:
        try:
            side.back.get("/v1/lease/doubts")
        except Refused:
            body, pattern = '{"TTL": "90s"}', '"ID": ?"([^"]+)"'
            made = side.prepare(path="/v1/session/create", body=body, count=count, collect=pattern)
            return side.load(path="/v1/session/renew/<<i|l>>", list=made.found, **pace)
        body = json.dumps({"Service": _SERVICE, "TTL": "90s"})
        side.prepare(path="/v1/lease/register", body=body, count=count)
        index, start_s = _last_index(side), time.monotonic()
        figures = side.load(path="/v1/lease/renew?service=app<<i%200>>&id=i<<i>>", **pace)
        entries, seconds = _last_index(side) - index, time.monotonic() - start_s
        return replace(figures, error=figures.error or _error(side, figures, entries, seconds))

    return Row(measure, is_repeatable=False)  # the leases would not outlast the other side's turns


def _last_index(side: Side) -> int:
    return int(side.back.get("/v1/agent/self")["Stats"]["raft"]["last_log_index"])


def _error(side: Side, figures: Figures, entries: int, seconds: float) -> str:
    if entries > len(side.fleet.agents) * (seconds // _COORDINATES_S + 1):
        return f"{entries} log entries while nothing has changed"
    cores = figures.cpu_us_by_agent[f"{side.back.name} (leader)"] * (figures.rate or 0) / 1e6
    return f"the leader needs {cores:.2f} cores" if cores >= _CORES_MAX else ""

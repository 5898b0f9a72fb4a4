"""Rows on a catalog of 50,000 instances: 2,500 services on 5,000 nodes."""

import itertools
from typing import Any

from msgspec.structs import replace

from benchmarks import data
from benchmarks.agents import cpu_seconds
from benchmarks.results import Figures, median
from benchmarks.rows.row import Row
from benchmarks.sides import Side

_changes = itertools.count()


def register() -> Row:
    """Register all instances. This row must be the first of its scene."""
    return Row(_fill, is_repeatable=False)


def first_reads(path: str, expect: str, times: int, count: int) -> Row:
    """Read `count` different items, each for the first time."""
    job = {"path": path, "expect": expect, "times": times, "count": count, "conns": 8}
    return Row(lambda side: side.load(**job), _fill, is_repeatable=False)


def any_service_without_gzip() -> Row:
    """Read all services in turn. Their rows are more than fits into the cache."""
    path = f"/v1/health/service/b-<<r>>?passing&{data.UNCACHED}"
    job: dict[str, Any] = {"path": path, "count": 2500, "conns": 8}
    job |= {"expect": '"Service":"b-<<r>>"', "times": 20, "nogzip": True}
    return Row(lambda side: side.load(**job), _fill)


def list_after_change(path: str, expect: str, times: int, count: int) -> Row:
    """Read a whole list `count` times. Each read follows a change, so no earlier response holds."""

    def read(side: Side) -> Figures:
        number = next(_changes)
        change = {
            "Node": "odd",
            "Address": f"10.9.0.{number % 250 + 1}",
            "Service": {"Service": "odd", "Port": number + 1},
            "Check": {"CheckID": "odd", "Name": "odd", "Status": "critical", "Output": str(number)},
        }
        side.back.put("/v1/catalog/register", change)
        return side.load(path=path, expect=expect, times=times, count=1, conns=1)

    return Row(lambda side: replace(median([read(side) for _ in range(count)]), rate=None), _fill)


def first_list(path: str, expect: str, times: int) -> Row:
    """Read a whole list for the first time. Later reads cost the registry far less."""
    return Row(list_after_change(path, expect, times, 1).measure, _fill, is_repeatable=False)


def save() -> Row:
    """Download a snapshot."""
    return Row(lambda side: side.timed(lambda: _download(side)), _fill)


def restore() -> Row:
    """Restore a snapshot, and read a service that only the snapshot has in full."""

    def prepare(side: Side) -> None:
        _fill(side)
        if "snapshot" not in side.prepared:
            _download(side)

    def upload(side: Side) -> None:
        side.back.put("/v1/snapshot", side.prepared["snapshot"])
        _validate_whole(side)

    def measure(side: Side) -> Figures:
        side.back.put("/v1/catalog/deregister", {"Node": "host4999"})
        return side.timed(lambda: upload(side))

    return Row(measure, prepare)


def restart() -> Row:
    """From `kill -9` to the first acknowledged write and a complete read."""

    def recover(side: Side) -> None:
        side.back.ready()
        _validate_whole(side)

    def measure(side: Side) -> Figures:
        side.back.restart()
        figures = side.timed(lambda: recover(side))
        return replace(figures, cpu_us=sum(map(cpu_seconds, side.fleet.pids())) * 1e6)

    return Row(measure, _fill)


def _fill(side: Side) -> Figures:
    return data.services(side, "b", 2500, 20, 5000)


def _download(side: Side) -> None:
    side.prepared["snapshot"] = side.back.get_bytes("/v1/snapshot")


def _validate_whole(side: Side) -> None:
    if len(side.back.get("/v1/health/service/b-2499")) != 20:
        raise RuntimeError("instances are missing")

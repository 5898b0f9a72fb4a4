"""Rows with blocking reads. An operation is one response that brings a watcher news."""

from typing import Any

from benchmarks import data
from benchmarks.agents import MASTER
from benchmarks.generator import Job
from benchmarks.results import Figures
from benchmarks.rows.row import Row
from benchmarks.sides import Side


def many_services() -> Row:
    """2,000 watchers of 500 services of 20 instances; 50 checks a second change."""
    path = "/v1/health/service/w-<<r>>?stale"
    return _watch("w", 500, 20, path=path, watchers=2000, rate=50, expect='"Service":"w-', times=20)


def one_large_service() -> Row:
    """100 watchers of one service of 2,000 instances; one check a second changes."""
    path = "/v1/health/service/x-0?stale"
    expect = '"Service":"x-'
    return _watch("x", 1, 2000, path=path, watchers=100, rate=1, expect=expect, times=2000)


def service_names() -> Row:
    """100 watchers of the list of 500 services; ten tags a second change."""
    job: Job = {"path": "/v1/catalog/services?stale", "expect": '"w-', "times": 500}
    return _watch("w", 500, 20, tags=True, whole=True, watchers=100, rate=10, **job)


def all_checks() -> Row:
    """Ten watchers of the checks of 10,000 instances; 50 checks a second change."""
    job: Job = {
        "path": "/v1/health/state/any?stale",
        "expect": '"CheckID":"service:w-',
        "times": 10_000,
    }
    return _watch("w", 500, 20, whole=True, watchers=10, rate=50, **job)


def single_keys(count: int = 2000) -> Row:
    """Each watcher has a key of its own; 200 keys a second change."""
    path = "/v1/kv/watched/<<r>>"
    job: Job = {"mode": "churn", "path": f"{path}?raw", "watchers": count, "services": count}
    job |= {"size": 1, "writepath": path, "body": "REV", "writers": 10, "rate": 200, "drain": 20}
    return Row(
        lambda side: side.load(writeaddr=side.back.address, **job),
        lambda side: side.prepare(path=path, body="first", count=count),
    )


def _watch(
    prefix: str, services: int, size: int, *, tags: bool = False, whole: bool = False, **job: Any
) -> Row:
    """Change checks or, with `tags`, tags. With `whole`, each watcher sees all services."""

    def nodes(side: Side) -> int:
        return data.NODES if side.tokens else 2000  # the cluster shares its nodes with other rows

    def measure(side: Side) -> Figures:
        change = data.instance(prefix, size, nodes(side), "r", "REV")  # `load/churn.go` fills it
        if tags:
            del change["Checks"]
        else:
            change = data.check_update(change, Status="STATUS", Output="REV")
        return side.load(
            mode="churn",
            services=services,
            size=size,
            body=data.template(change),
            writers=1 if whole or services == 1 else 10,
            writepath="/v1/catalog/register",
            writeaddr=side.back.address,
            writetoken=MASTER if side.tokens else "",
            seconds=side.bench.seconds * 1.5,
            drain=20,
            **job | {"global": whole},
        )

    return Row(measure, lambda side: data.services(side, prefix, services, size, nodes(side)))

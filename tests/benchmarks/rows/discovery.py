"""Rows that look up services by HTTP and DNS, also while the servers are away."""

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

from benchmarks import data
from benchmarks.agents import MASTER
from benchmarks.generator import Job
from benchmarks.results import Figures, median
from benchmarks.rows.kv import transport
from benchmarks.rows.row import Row
from benchmarks.scenes import TOKENS, start_client
from benchmarks.sides import Side

_QUESTION_TYPES = {"A": 1, "SRV": 33}

#: The usual advice for agents that answer much DNS.
_USE_CACHE = {"use_cache": True}


def health(query: str, instances: int = 30, *, https: bool = False, **job: Any) -> Row:
    """Read one of 100 services of 30 instances, of which the response must have `instances`."""

    def measure(side: Side) -> Figures:
        # With tokens, each of the 200 applications reads 5 of the 100 services.
        which, count = ("<<r*21/200%100>>", 1000) if side.tokens else ("<<r>>", 100)
        path = f"/v1/health/service/d30-{which}?{query}"
        expect = f'"Service":"d30-{which}"'
        _fill_caches(side, path, count)
        more = transport(side, https) | job
        return side.load(path=path, n=count, expect=expect, times=instances, warm=1.0, **more)

    return Row(measure, _located_services if "near" in query else data.typical_services)


@data.once
def _fill_caches(side: Side, path: str, count: int) -> None:
    for _ in range(2):  # a response is cached at its second use
        side.generate(path=path, count=count)


def register() -> Row:
    """Register one of 3,000 instances in the catalog, each time with another tag."""
    body = data.template(data.instance("new", 30, data.NODES, "r", tag="<<u>>"))
    job: Job = {"method": "PUT", "path": "/v1/catalog/register", "body": body, "expect": "true"}
    return Row(
        lambda side: side.load(n=3000, tokens=[MASTER], **job),
        lambda side: data.services(side, "new", 100, 30, data.NODES),
    )


def large_service(size: int) -> Row:
    """Change a check of a service of `size` instances, then read the service."""
    change = data.check_update(data.instance("l", size, data.NODES, "r"), Output="<<u>>")
    job: Job = {"path": "/v1/health/service/l-0?passing", "expect": '"Service":"l-0"'}

    def read(side: Side) -> Figures:
        side.prepare(path="/v1/catalog/register", body=data.template(change), n=size, count=1)
        return side.load(times=size, count=1, conns=1, **job)

    return Row(
        lambda side: median([read(side) for _ in range(31)]),
        lambda side: data.services(side, "l", 1, size, data.NODES),
    )


def busy(read: Row) -> Row:
    """Run `read` while 50 checks a second change their output. The writes' CPU time counts too."""
    change = data.check_update(data.instance("d30", 30, data.NODES, "r"), Output="<<u>>")
    writes = {"path": "/v1/catalog/register", "body": data.template(change), "n": 3000}

    def measure(side: Side) -> Figures:
        pace = {"rate": 50, "conns": 4, "warm": 0, "seconds": side.bench.seconds + 1.1}
        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(side.prepare, **writes | pace)
            figures = read.measure(side)
            writer.result()
        return figures

    return Row(measure, _located_services)


def dns(kind: str, size: int, **job: Any) -> Row:
    """Ask for A as a stub resolver does (no EDNS), or for SRV as a load balancer does (EDNS)."""

    def measure(side: Side) -> Figures:
        questions = _questions(side, kind, size, data.typical_services(side, size))
        side.generate(conns=16, count=8 * questions["n"], **questions)  # fills the cache
        return side.load(conns=16, **questions | job)

    return Row(measure, lambda side: data.typical_services(side, size))


def dns_with_cache() -> Row:
    """Ask a new client agent that has `dns_config.use_cache`."""
    row = dns("A", 30, warm=1.0)

    def measure(side: Side) -> Figures:
        agent = start_client(side, dns_config=_USE_CACHE)
        try:
            return row.measure(replace(side, front=agent.ready()))
        finally:
            side.fleet.leave(agent)

    return Row(measure, row.prepare)


def outage(protocol: str) -> Row:
    """Ask a client agent by "http" or "dns" for what it has cached, after all servers died.

    This ends the scene: only other outage rows may follow.
    """

    def measure(side: Side) -> Figures:
        alone = _survivor(side)
        return alone.load(**_cached_reads(alone)[protocol], count=10, conns=10)

    return Row(measure, _survivor)


@data.once
def _survivor(side: Side) -> Side:
    """Fill the cache of a new client agent, and kill all other agents."""
    data.typical_services(side)
    side = replace(side, front=start_client(side, dns_config=_USE_CACHE).ready())
    for job in _cached_reads(side).values():
        side.prepare(method="GET", count=10, conns=1, **job)
    for agent in [each for each in side.fleet.agents if each is not side.front]:
        side.fleet.kill(agent)
    time.sleep(1)  # the outage has lasted for a while when the first question arrives
    return side


def _cached_reads(side: Side) -> dict[str, Job]:
    http = {
        "addr": side.front.address,
        "path": "/v1/health/service/d30-<<i%5>>?passing&cached",
        "expect": '"Service":"d30-<<i%5>>"',
        "times": 30,
        "tokens": TOKENS[:1],
    }
    return {"http": http, "dns": _questions(side, "A", 30, 1)}


def _questions(side: Side, kind: str, size: int, services: int) -> Job:
    return {
        "mode": "dns",
        "addr": f"{side.front.ip}:8600",
        "path": f"d{size}-<<r>>.service.consul",
        "n": services,
        "size": size,
        "qtype": _QUESTION_TYPES[kind],
        "edns": 4096 if kind == "SRV" else 0,
    }


def _located_services(side: Side) -> None:
    data.typical_services(side)
    data.coordinates(side)

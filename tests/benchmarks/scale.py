"""The scale row: how soon many agents know of a change in a large catalog. It has no peer."""

import asyncio
import gc
import statistics
import time
import uuid
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import uvloop
from msgspec import structs

from benchmarks import data, scenes
from benchmarks.agents import Fleet, cpu_seconds
from benchmarks.results import ScaleResult, Spread
from benchmarks.runs import describe
from benchmarks.sides import Side
from benchmarks.subscribers import Subscriber
from support.access.secure_agents import security_of

NAME = "scale"

#: Each agent watches this many typical services, and each of those has this many watchers.
_TYPICAL_WATCHED, _TYPICAL_WATCHERS = 5, 20

#: The instances of a service, by the prefix of its name. All agents watch `public-0` with the same
#: token, as DNS does, and `common-0` with their own, each of which a server must check.
_SIZES = {"public": 100, "common": 100, "typical": 20}
_LARGE_INSTANCES = _SIZES["public"] + _SIZES["common"]

INSTANCES_MIN = _LARGE_INSTANCES + _TYPICAL_WATCHED * _SIZES["typical"]

_CHANGES = 10  # of each kind
_PAUSE_S = 0.75  # before each change, so that a server does not combine it with the previous one
_OPENING_MAX = 32  # agents that open their views at the same time
_STEP_S_MAX = 60


def run_scale(fleet: Fleet, agents: int, instances: int, profiles: Path | None) -> ScaleResult:
    """Start three servers, fill their catalog and measure. A failure becomes the result's error."""
    try:
        side = replace(scenes.three_servers(fleet), profile=profiles and profiles / NAME)
        services = (instances - _LARGE_INSTANCES) // _SIZES["typical"]
        _report("storing the catalog")
        _fill(side, agents, services)
        return uvloop.run(_measure(side, agents, services))
    except Exception as error:
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        return ScaleResult(agents, instances, error=describe(error))
    finally:
        gc.unfreeze()


def _fill(side: Side, nodes: int, services: int) -> None:
    """Store the nodes and instances with transactions, which is cheaper than registrations."""

    def store(operations: list[object], count: int, batch: int) -> None:
        body = data.template(operations).strip("[]")
        side.prepare(path="/v1/txn", body=body, batch=batch, count=count // batch, conns=8)

    given = data.instance("any", 1, nodes)
    node = {"Node": given["Node"], "Address": given["Address"], "Meta": given["NodeMeta"]}
    store([{"Node": {"Verb": "set", "Node": node}}, _set_check(given["Checks"][0])], nodes, 1)
    for prefix, count in (("public", 1), ("common", 1), ("typical", services)):
        given = data.instance(prefix, _SIZES[prefix], nodes)
        service = {"Verb": "set", "Node": given["Node"], "Service": given["Service"]}
        store([{"Service": service}, _set_check(given["Checks"][1])], count * _SIZES[prefix], 20)


def _set_check(check: object) -> object:
    return {"Check": {"Verb": "set", "Check": check}}


async def _measure(side: Side, agents: int, services: int) -> ScaleResult:
    watched = min(services, max(_TYPICAL_WATCHED, agents * _TYPICAL_WATCHED // _TYPICAL_WATCHERS))
    subscribers = _subscribers(side, agents, watched)
    servers = [f"{server.ip}:8300" for server in side.fleet.servers]
    rss_before_mib = _largest_rss_mib(side)
    start = time.perf_counter()
    async with asyncio.TaskGroup() as group:
        running = [group.create_task(each.run(servers)) for each in subscribers]
        _report("opening the views")
        await _open_views(subscribers)
        subscribe_s = time.perf_counter() - start
        gc.freeze()  # no real agent would scan the objects of all agents
        _report("waiting for the subscriptions")
        # This first change waits until every subscription is established, and is not counted.
        await _change(side, subscribers, "common", 0)
        idle_cores = await _idle_cores(side)
        typical = [number % watched for number in range(_CHANGES)]
        with side.profiled():
            spreads = [
                await _spread(side, subscribers, "public", [0] * _CHANGES),
                await _spread(side, subscribers, "common", [0] * _CHANGES),
                await _spread(side, subscribers, "typical", typical),
            ]
        rss_mib = _largest_rss_mib(side)
        for task in running:
            task.cancel()
    return ScaleResult(
        agents=agents,
        instances=_LARGE_INSTANCES + services * _SIZES["typical"],
        subscriptions=sum(len(each.tokens) for each in subscribers),
        subscribe_s=subscribe_s,
        spreads=spreads,
        idle_cores=idle_cores,
        rss_before_mib=rss_before_mib,
        rss_mib=rss_mib,
    )


def _subscribers(side: Side, agents: int, watched: int) -> list[Subscriber]:
    shared = security_of(scenes.secure(side.bench, "client"))

    def subscriber(number: int) -> Subscriber:
        address = f"127.200.{number // 250}.{number % 250 + 1}"
        rules = structs.replace(shared.rules, bind_ip=address)
        first = number * _TYPICAL_WATCHED
        typical = [f"typical-{n % watched}" for n in range(first, first + _TYPICAL_WATCHED)]
        own = side.tokens[number % len(side.tokens)]
        tokens = {"public-0": side.tokens[0]} | dict.fromkeys(["common-0", *typical], own)
        return Subscriber(f"host{number}", replace(shared, rules=rules), tokens)

    return [subscriber(number) for number in range(agents)]


async def _open_views(subscribers: Sequence[Subscriber]) -> None:
    waiting = iter(subscribers)

    async def work() -> None:
        for subscriber in waiting:
            async with _limited("opening the views of one agent"):
                await subscriber.open_views()

    async with asyncio.TaskGroup() as group:
        for _ in range(_OPENING_MAX):
            group.create_task(work())


async def _idle_cores(side: Side) -> float:
    await asyncio.sleep(_PAUSE_S)
    before = _servers_cpu_s(side)
    start = time.perf_counter()
    await asyncio.sleep(side.bench.seconds * 2)
    return (_servers_cpu_s(side) - before) / (time.perf_counter() - start)


async def _spread(
    side: Side, subscribers: Sequence[Subscriber], prefix: str, numbers: Sequence[int]
) -> Spread:
    """Change each of the services `prefix-number` once."""
    _report(f"changing {prefix} services")
    changes = [await _change(side, subscribers, prefix, number) for number in numbers]
    return Spread(
        what=f"a {prefix} service of {_SIZES[prefix]} instances",
        watchers=changes[0].watchers,
        tokens=changes[0].tokens,
        last_agent_ms=[ms for change in changes for ms in change.last_agent_ms],
        servers_cpu_ms=statistics.median(change.servers_cpu_ms for change in changes),
        agents_cpu_ms=statistics.median(change.agents_cpu_ms for change in changes),
    )


async def _change(
    side: Side, subscribers: Sequence[Subscriber], prefix: str, number: int
) -> Spread:
    """Change one check of the service `prefix-number`, and wait until all its watchers know."""
    service = f"{prefix}-{number}"
    output = uuid.uuid4().hex
    check = (await asyncio.to_thread(side.back.get, f"/v1/health/checks/{service}"))[0]
    check |= {"Output": output, "Status": "critical" if check["Status"] == "passing" else "passing"}
    write = [_set_check(check)]
    watchers = [each for each in subscribers if service in each.tokens]
    async with _limited(f"a change of {service}"), asyncio.TaskGroup() as group:
        learning = [group.create_task(each.learn(service, output)) for each in watchers]
        await asyncio.sleep(_PAUSE_S)
        servers_s = _servers_cpu_s(side)
        own_s = time.process_time()
        start = time.perf_counter()
        await asyncio.to_thread(side.back.put, "/v1/txn", write)
    return Spread(
        what=service,
        watchers=len(watchers),
        tokens=len({each.tokens[service] for each in watchers}),
        last_agent_ms=[(max(task.result() for task in learning) - start) * 1e3],
        servers_cpu_ms=(_servers_cpu_s(side) - servers_s) * 1e3,
        agents_cpu_ms=(time.process_time() - own_s) * 1e3,
    )


@asynccontextmanager
async def _limited(step: str) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(_STEP_S_MAX):
            yield
    except TimeoutError as error:
        raise TimeoutError(f"{step}: not within {_STEP_S_MAX} s") from error


def _report(step: str) -> None:
    print(f"{time.strftime('%X')} {NAME}: {step}", flush=True)


def _servers_cpu_s(side: Side) -> float:
    return sum(cpu_seconds(server.pid) for server in side.fleet.servers)


def _largest_rss_mib(side: Side) -> float:
    return max(server.rss_mib() for server in side.fleet.servers)

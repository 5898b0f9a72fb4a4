"""The rows of a large gossip pool: three servers, real Serf agents, and a `Crowd`."""

import asyncio
import base64
import shutil
import subprocess
import threading
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from http.client import HTTPException

from msgspec.structs import replace

from benchmarks import data, scenes
from benchmarks.agents import Agent, Refused, cpu_seconds, poll
from benchmarks.crowd import PORT, Crowd, CrowdMember, as_stream
from benchmarks.generator import Outcome
from benchmarks.programs import MissingProgram
from benchmarks.results import Figures
from benchmarks.rows.row import Row
from benchmarks.sides import Side
from registry.membership.swim.wire import Dead, PushPull
from registry.runtime.tasks import task_group

_JOINS_PER_S = 50
_RETURNS_PER_S = 100
_SERF_AGENTS = 2
_JOIN_S_MAX = 60
_BYSTANDER_MS_MAX = 1000
_IDLE_S = 20
_SETTLE_S = 20  # until the extra push/pull that follows a join


def join() -> Row:
    """The last fifth of the pool joins through the leader."""

    def work(side: Side) -> list[float]:
        times_ms = _join_missing(side, _JOINS_PER_S)
        _wait_for_catalog(side)
        return times_ms

    return Row(partial(measured, work), partial(fill, share=0.8), is_repeatable=False)


def death() -> Row:
    """A tenth of the pool dies."""
    return Row(partial(measured, _kill_rack), fill, is_repeatable=False)


def comeback() -> Row:
    """That tenth returns. The time is from the first join until all pass in the catalog."""

    def work(side: Side) -> list[float]:
        start = time.perf_counter()
        count = len(_join_missing(side, _RETURNS_PER_S))
        _wait_for_critical(side, 0)
        return [ms_since(start)] * count

    def measure(side: Side) -> Figures:
        _kill_rack(side)
        return measured(work, side)

    return Row(measure, fill)


def push_pull(*, compressed: bool) -> Row:
    """Members exchange their whole state with the leader, one after the other."""

    def measure(side: Side) -> Figures:
        crowd = crowd_of(side)
        request = as_stream(crowd.state(), compressed=compressed)

        def exchange(member: CrowdMember) -> float:
            start = time.perf_counter()
            crowd.run(member.exchange((side.back.ip, PORT), request))
            return ms_since(start)

        return measured(lambda _: list(map(exchange, crowd.running()[:20])), side)

    return Row(measure, fill)


def real_joins() -> Row:
    """A client agent and a Serf agent join through the leader, and must list the whole pool."""

    def work(side: Side) -> list[float]:
        start = time.perf_counter()
        count = side.bench.members
        client = scenes.start_client(side)
        listing = ["serf", "members", "-status=alive", f"-rpc-addr={_start_serf(side)}:7373"]

        def is_listed() -> bool:
            if _member_count(client) < count:
                return False
            return subprocess.run(listing, capture_output=True).stdout.count(b"host") == count

        poll("the lists of members", is_listed, pause_s=0.5)
        return [ms_since(start)]

    return Row(partial(measured, work), fill, is_repeatable=False)


def idle_client(*, is_early: bool = False) -> Row:
    """A client agent has joined, and gets probes but no requests. An operation is one second.

    If `is_early`, it has joined before the pool grew, and still passes on the news of all members.
    """

    def measure(side: Side) -> Figures:
        client = _settled_client(side, is_early)
        crowd = crowd_of(side)
        rate = 2 if is_registry(side) else 1  # its agents also probe their successor in the ring
        probers = crowd.running()[: _IDLE_S * rate + 1]
        pings = [partial(each.ping, client.name, (client.ip, PORT)) for each in probers]
        with side.profiled():
            before = cpu_seconds(client.pid)
            crowd.run(paced(pings, rate))
            used_s = cpu_seconds(client.pid) - before
        return Figures(cpu_us=used_s / _IDLE_S * 1e6, rss_mib=client.rss_mib())

    return Row(measure, lambda side: _settled_client(side, is_early))


@data.once
def _settled_client(side: Side, is_early: bool) -> Agent:
    crowd = crowd_of(side)
    if not is_early:
        fill(side)
    client = scenes.start_client(side)
    crowd.agents.append((client.ip, PORT))
    client.ready()
    fill(side)
    poll("the list of members", lambda: _member_count(client) > side.bench.members, pause_s=0.5)
    time.sleep(_SETTLE_S)
    return client


def _member_count(agent: Agent) -> int:
    return int(agent.get("/v1/agent/self")["Stats"]["serf_lan"]["members"])


# The pool


@data.once
def crowd_of(side: Side) -> Crowd:
    tags = side.back.get("/v1/agent/self")["Member"]["Tags"]
    network = f"127.{side.back.ip.rpartition('.')[2]}"  # differs between the sides
    crowd = Crowd(side.bench.members, network, {"cluster": tags.get("cluster", "0" * 36)})
    side.fleet.others.callback(crowd.close)
    serf_ips = [_start_serf(side) for _ in range(_SERF_AGENTS)]
    crowd.agents += [(ip, PORT) for ip in [each.ip for each in side.fleet.servers] + serf_ips]
    poll("the Serf agents", lambda: len(side.back.get("/v1/agent/members")) == len(crowd.agents))
    return crowd


def _start_serf(side: Side) -> str:
    """Return the new agent's IP address."""
    if not shutil.which("serf"):
        raise MissingProgram("this row needs the program serf (Debian: package serf)")
    ip = side.bench.next_address()
    key = base64.b64encode(scenes.GOSSIP_KEY).decode()
    options = [f"-node=serf-{ip}", f"-bind={ip}:{PORT}", f"-rpc-addr={ip}:7373", f"-encrypt={key}"]
    options += [f"-retry-join={side.back.ip}:{PORT}", "-retry-interval=1s", "-log-level=err"]
    process = subprocess.Popen(["serf", "agent", *options], stdout=subprocess.DEVNULL)
    side.fleet.others.enter_context(process)
    side.fleet.others.callback(process.kill)
    return ip


def fill(side: Side, share: float = 1) -> None:
    """Bring this share of the members into the pool and the catalog."""
    crowd = crowd_of(side)
    wanted = list(crowd.members.values())[: round(share * len(crowd.members))]
    if missing := [each for each in wanted if not each.is_running]:
        crowd.run(crowd.add(missing))
    _wait_for_catalog(side)
    _wait_for_critical(side, 0)


def _join_missing(side: Side, rate: float) -> list[float]:
    crowd = crowd_of(side)
    leader = (side.back.ip, PORT)

    async def enter(member: CrowdMember) -> float:
        start = time.perf_counter()
        await member.start()
        await _retry(partial(member.join, leader))
        took_ms = ms_since(start)
        if is_registry(side):  # its agents confirm a join
            await asyncio.sleep(1)
            with suppress(OSError):
                await member.exchange(leader, as_stream(PushPull(False, [member.node])))
        return took_ms

    missing = [each for each in crowd.members.values() if not each.is_running]
    return crowd.run(paced([partial(enter, each) for each in missing], rate))


async def _retry(attempt: Callable[[], Awaitable[None]]) -> None:
    deadline = time.monotonic() + _JOIN_S_MAX
    while time.monotonic() < deadline:
        with suppress(OSError):
            return await attempt()
        await asyncio.sleep(1)
    return await attempt()


def _kill_rack(side: Side) -> list[float]:
    """Another member reports each death at once, so the time is without the detection."""
    crowd = crowd_of(side)
    start = time.perf_counter()
    witness, *rack = crowd.running()[: 1 + side.bench.members // 10]

    async def kill(member: CrowdMember) -> None:
        member.stop()
        witness.gossip(Dead(member.node.incarnation, member.name, witness.name))

    crowd.run(paced([partial(kill, each) for each in rack], _RETURNS_PER_S))
    _wait_for_critical(side, len(rack))
    return [ms_since(start)] * len(rack)


def _wait_for_catalog(side: Side) -> None:
    _wait_for_hosts(side, "/v1/catalog/nodes", len(crowd_of(side).running()), pause_s=2)


def _wait_for_critical(side: Side, count: int) -> None:
    _wait_for_hosts(side, "/v1/health/state/critical", count, pause_s=0.25)


def _wait_for_hosts(side: Side, path: str, count: int, pause_s: float) -> None:
    def is_complete() -> bool:
        return side.back.get_bytes(path).count(b'"Node":"host') == count

    poll(f"{count} members in {path}", is_complete, 180, pause_s)


# Measuring


@data.once
def is_registry(side: Side) -> bool:
    return side.fleet.program.version().startswith("registry")


def ms_since(start: float) -> float:
    return (time.perf_counter() - start) * 1e3


async def paced[T](steps: Sequence[Callable[[], Awaitable[T]]], rate: float) -> list[T]:
    """Start `rate` steps a second, whether or not the earlier ones have ended."""

    async def run(number: int) -> T:
        await asyncio.sleep(number / rate)
        return await steps[number]()

    async with task_group() as group:
        tasks = [group.create_task(run(number)) for number in range(len(steps))]
    return [task.result() for task in tasks]


def measured(work: Callable[[Side], list[float]], side: Side) -> Figures:
    """Measure `work`, which returns the ms of each operation, while a bystander writes."""
    is_judged = is_registry(side)
    term = _term(side)
    done = threading.Event()
    with side.profiled(), ThreadPoolExecutor(1) as thread:
        before = {pid: cpu_seconds(pid) for pid in side.fleet.pids()}
        start = time.perf_counter()
        bystander = thread.submit(write_as_bystander, side.back, done)
        try:
            ms = sorted(work(side))
        finally:
            done.set()
        used = [cpu_seconds(pid) - before.get(pid, 0) for pid in side.fleet.pids()]
        wall_s = time.perf_counter() - start
    outcome = Outcome(len(ms), wall_s, used, ms[len(ms) // 2], ms[len(ms) * 99 // 100])
    waited_ms, error = bystander.result()
    if _term(side) != term:
        error = "the leader was lost"
    elif waited_ms >= _BYSTANDER_MS_MAX:
        error = f"a bystander's write waited {waited_ms:.0f} ms"
    return replace(side.figures(outcome), bystander_ms=waited_ms, error=error if is_judged else "")


def write_as_bystander(agent: Agent, done: threading.Event) -> tuple[float, str]:
    """Return the ms of the longest write, and the first failure. No write is tried again."""
    longest_ms = 0.0
    failure = ""
    while not done.wait(0.1):
        start = time.perf_counter()
        try:
            agent.send("PUT", "/v1/kv/bystander", b"1", timeout=10)
        except (OSError, Refused, HTTPException) as error:
            failure = failure or f"a bystander's write failed: {error}"
        longest_ms = max(longest_ms, ms_since(start))
    return longest_ms, failure


def _term(side: Side) -> str:
    return str(side.back.get("/v1/agent/self")["Stats"]["raft"]["term"])

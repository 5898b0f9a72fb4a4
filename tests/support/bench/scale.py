"""The rows about size: the cost of operations, and the pauses of snapshots. Only ours runs them."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import count, cycle, islice
from pathlib import Path

from registry.testing.process import wait_until
from support.bench.agents import OURS, BenchAgent, lag_measured, new_agent
from support.bench.connections import connected, exchange, get, put, registration, transactions
from support.bench.growth import Side, Turns, growth
from support.bench.lag import LagTrace, summarize
from support.bench.results import RATE, BenchRow
from support.bench.workloads import mixed_script
from support.bench.wrk import CONNECTIONS, run_wrk

#: The sizes of the small agents. A turn uses this many different items, also on the large agent.
KEYS, SERVICES, WATCHERS = 1000, 10, 100

_SNAPSHOT_S_MAX = 300


def _spread(side: Side, items: int) -> Iterator[list[int]]:
    """Yield lists of random items. An item returns only after all the others."""
    order = cycle(side.rng.sample(range(side.size), side.size))
    while True:
        yield list(islice(order, items))


# A cold read must miss every cached response, also on the small agent. So a write comes before it,
# and this number makes the request a new one.
_serial = count()


def _set_keys(side: Side, numbers: Iterable[int]) -> None:
    pairs = ((f"bench/{number}", side.rng.randbytes(32)) for number in numbers)
    exchange(side.connections[:4], transactions(pairs))


def _read_repeated_keys(side: Side) -> Iterator[int]:
    requests = [get(f"/v1/kv/bench/{number}") for number in next(_spread(side, KEYS))]
    while True:
        yield side.ask(requests)


def _read_cold_keys(side: Side) -> Iterator[int]:
    for numbers in _spread(side, KEYS):
        with side.uncounted():
            _set_keys(side, range(KEYS))  # the large agent's other keys stay in its table files
        yield side.ask(get(f"/v1/kv/bench/{number}?n={next(_serial)}") for number in numbers)


def _write_keys(side: Side) -> Iterator[int]:
    for numbers in _spread(side, KEYS):
        yield side.ask(put(f"/v1/kv/bench/{number}", side.rng.randbytes(32)) for number in numbers)


def _set_services(side: Side, numbers: Iterable[int]) -> int:
    """Give each service one instance with a new port. A node has ten services."""
    return side.ask(
        registration(f"svc{number}", number // SERVICES, side.rng.randrange(1000, 60_000))
        for number in numbers
    )


def _read_repeated_services(side: Side) -> Iterator[int]:
    requests = [get(f"/v1/health/service/svc{n}?passing") for n in next(_spread(side, SERVICES))]
    while True:
        yield side.ask(requests * 50)


def _read_cold_services(side: Side) -> Iterator[int]:
    for numbers in _spread(side, SERVICES):
        with side.uncounted():
            _set_services(side, numbers)
        yield side.ask(get(f"/v1/health/service/svc{n}?passing&n={next(_serial)}") for n in numbers)


def _register_services(side: Side) -> Iterator[int]:
    for numbers in _spread(side, SERVICES):
        yield _set_services(side, numbers)


def _watch_one_key(side: Side) -> Iterator[int]:
    """An operation is one watcher's request and answer. One write wakes all watchers."""
    _set_keys(side, [0])
    index = side.agent.client.get("/v1/kv/bench/0").index
    while True:
        request = get(f"/v1/kv/bench/0?index={index}")
        for watcher in side.watchers:
            watcher.send(request)
        side.agent.wait_asleep()
        side.ask([put("/v1/kv/bench/0", side.rng.randbytes(32))])
        for watcher in side.watchers:
            watcher.receive()
            assert watcher.index > index, "a watcher was answered before the write"
        index = side.watchers[0].index
        yield side.size


def _watch_own_keys(side: Side) -> Iterator[int]:
    """An operation is one write, the answer to the key's watcher, and its next request."""

    def watch(numbers: Iterable[int]) -> None:
        for number in numbers:
            watcher = side.watchers[number]
            watcher.send(get(f"/v1/kv/bench/{number}?index={watcher.index}"))
        side.agent.wait_asleep()

    _set_keys(side, range(side.size))
    exchange(side.watchers, (get(f"/v1/kv/bench/{number}") for number in range(side.size)))
    watch(range(side.size))
    for numbers in _spread(side, WATCHERS):
        side.ask(put(f"/v1/kv/bench/{number}", side.rng.randbytes(32)) for number in numbers)
        for number in numbers:
            side.watchers[number].receive()
        watch(numbers)
        yield WATCHERS


def _pause(name: str, side: Side, work: Callable[[], object]) -> BenchRow:
    """Return the longest lag of the agent's loop during `work`, under reads and writes."""
    traces: list[LagTrace] = []

    def measured() -> None:
        time.sleep(0.2)  # wrk does not tell when its load has begun
        with lag_measured([side.agent], traces):
            work()

    load = run_wrk(side.agent.url, _SNAPSHOT_S_MAX, mixed_script(side.size), during=measured)
    (trace,) = traces
    detail = f"{side.size:,} keys in {trace.duration_ms / 1000:.1f} s, at {load.rate:,.0f} {RATE}"
    detail += f"; slowest request {load.slowest_ms:,.0f} ms"
    return BenchRow(name, "ms", [max(trace.late_ms)], lag=summarize(traces), detail=detail)


def _save_snapshot(name: str, side: Side) -> BenchRow:
    chunks = side.agent.client.stream("/v1/snapshot", timeout=_SNAPSHOT_S_MAX)
    return _pause(name, side, lambda: sum(map(len, chunks)))


def _send_snapshot(name: str, side: Side) -> BenchRow:
    """Raft takes a snapshot only for a server that needs entries which the log no longer has."""
    leader = side.agent
    leader.kill()
    leader.config |= {"raft_snapshot_threshold": 1, "raft_snapshot_interval": "1s"}
    leader.config |= {"raft_trailing_logs": 1, "log_level": "info"}
    leader.start()
    leader.wait_ready()
    wait_until(lambda: "compacted the log" in leader.log(), "a compaction of the log")
    with new_agent(OURS, "n2") as follower:
        follower.config |= {"bootstrap_expect": 0, "log_level": "info"}

        def is_installed() -> bool:
            return bool(follower.pid) and "installed a snapshot" in follower.log()

        def join() -> None:
            follower.start([leader])
            wait_until(is_installed, "a snapshot on the new server", seconds=_SNAPSHOT_S_MAX)

        return _pause(name, side, join)


_GROWTH: dict[str, tuple[str, Turns]] = {
    "scale_keys_read_repeated": ("keys", _read_repeated_keys),
    "scale_keys_read_cold": ("keys", _read_cold_keys),
    "scale_keys_write": ("keys", _write_keys),
    "scale_services_read_repeated": ("services", _read_repeated_services),
    "scale_services_read_cold": ("services", _read_cold_services),
    "scale_services_register": ("services", _register_services),
    "scale_watchers_one_key": ("watchers", _watch_one_key),
    "scale_watchers_own_keys": ("watchers", _watch_own_keys),
}
_PAUSES = {"scale_snapshot_save": _save_snapshot, "scale_snapshot_raft": _send_snapshot}
_SIZES = {
    "keys": (KEYS, 1_000_000),
    "services": (SERVICES, 10_000),
    "watchers": (WATCHERS, 10_000),
}


@dataclass(slots=True)
class ScaleRows:
    """Measures rows, in the order of `goals.NAMES`. They share agents, which end with `stack`."""

    stack: ExitStack
    seconds: float
    #: Divides the large sizes.
    shrink: int = 1
    #: Has copies of the filled data directories, for later runs.
    keep: Path | None = None
    _agents: dict[tuple[str, int], BenchAgent] = field(default_factory=dict)

    def measure(self, name: str) -> BenchRow:
        if name in _PAUSES:
            _, size = self._sizes("keys")
            return _PAUSES[name](name, Side(self._agent("keys", size), size, []))
        kind, turns = _GROWTH[name]
        sides = [Side(self._agent(kind, size), size, []) for size in self._sizes(kind)]
        with ExitStack() as stack:
            for side in sides:
                side.rng.seed(name)  # the values of an earlier row would not be changes
                side.connections = stack.enter_context(connected(side.agent, CONNECTIONS))
                side.ask([get("/v1/kv/warm")] * CONNECTIONS)  # unused connections are closed soon
                if kind == "watchers":
                    side.watchers = stack.enter_context(connected(side.agent, side.size))
            return growth(name, turns, sides[0], sides[1], self.seconds)

    def _sizes(self, kind: str) -> tuple[int, int]:
        small, large = _SIZES[kind]
        return small, max(2 * small, large // self.shrink)

    def _agent(self, kind: str, size: int) -> BenchAgent:
        if (kind, size) not in self._agents:
            agent = self.stack.enter_context(new_agent(OURS))
            if kind != "watchers":
                self._fill(agent, kind, size)
            agent.start()
            agent.wait_ready()
            self._agents[kind, size] = agent
        return self._agents[kind, size]

    def _fill(self, agent: BenchAgent, kind: str, size: int) -> None:
        """Fill the data directory. The agent then starts again, so no cache has the new data."""
        kept = self.keep and self.keep / f"{kind}-{size}"
        if kept and kept.exists():
            shutil.copytree(kept, agent.data_dir)
            return
        agent.start()
        agent.wait_ready()
        with connected(agent, CONNECTIONS) as connections:
            side = Side(agent, size, connections)
            (_set_keys if kind == "keys" else _set_services)(side, range(size))
        agent.kill()
        if kept:
            shutil.copytree(agent.data_dir, kept)

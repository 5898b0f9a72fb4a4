"""Open loops: requests arrive at a multiple of the capacity, and clients give up after 2 s.

The capacity is the rate of a closed loop just before. The row's rate is the goodput.
"""

import json
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from functools import partial

from msgspec.structs import replace

from benchmarks.agents import MASTER, Agent, Refused
from benchmarks.generator import Job
from benchmarks.results import Figures, Overload
from benchmarks.rows.row import Row
from benchmarks.sides import Side

_SET = json.dumps({"KV": {"Verb": "set", "Key": "open/<<i%6400>>", "Value": "<<u|b>>"}})

_INSTANCE = {"ID": "open<<i%500>>", "Service": "open<<i%50>>", "Tags": ["<<u>>"]}
_NODE = json.dumps({"Node": "open<<i%100>>", "Address": "192.0.2.1", "Service": _INSTANCE})
_PUT = {"method": "PUT", "path": "/v1/kv/open/<<i%6400>>", "body": "<<u>>"}

LOADS: dict[str, Job] = {
    "txn": {"method": "PUT", "path": "/v1/txn", "body": _SET, "batch": 64},
    "put": _PUT,
    "new_conn": {**_PUT, "newconn": True},
    "get": {"path": "/v1/kv/ready?consistent&uncached=<<u>>"},
    "register": {"method": "PUT", "path": "/v1/catalog/register", "body": _NODE},
}

#: The period of a container's CPU limit.
_PERIOD_S = 0.1

_RECOVERY_S = 2


def open_loop(times: int, cores: float = 1, load: str = "txn") -> Row:
    """With less than one of `cores`, the leader is stopped for the rest of each period."""

    def measure(side: Side) -> Figures:
        throttle = partial(_run_one_period, side.back.pid, cores)
        with _repeating(throttle, 0) if cores < 1 else nullcontext():
            return _measure(side, times, LOADS[load])

    return Row(measure)


def _measure(side: Side, times: int, load: Job) -> Figures:
    front = side.front.ready()
    seconds = 5 * side.bench.seconds
    tokens = [MASTER] if side.tokens else []
    send = partial(side.generate, tokens=tokens, **load)
    closed = send(conns=16)
    capacity = closed.ops / closed.wall
    term = _term(side.back)
    session = json.loads(front.put("/v1/session/create", {"TTL": "10s"}))["ID"]
    statuses = list[float]()
    renewals = list[float]()
    renew = f"/v1/session/renew/{session}"
    with (
        _repeating(lambda: statuses.append(_wait_s(front, "GET", "/v1/status/leader")), 0.2),
        _repeating(lambda: renewals.append(_wait_s(front, "PUT", renew)), 1),
        side.profiled(),
    ):
        outcome = send(mode="open", rate=capacity * times, seconds=seconds)
        time.sleep(max(0, seconds + _RECOVERY_S - outcome.wall))
        after_s = _wait_s(front, "PUT", "/v1/txn", b'[{"KV": {"Verb": "set", "Key": "after"}}]')
    overload = Overload(
        goodput=outcome.ops / outcome.wall / capacity,
        refused=outcome.refused,
        status_s=max(statuses),
        renewal_s=max(renewals),
        after_s=after_s,
        elections=_term(side.back) - term,
    )
    # Without CPU time: the ratio to a peer that has collapsed would distort the mean.
    figures = side.figures(outcome) if outcome.ops else Figures()
    return replace(figures, cpu_us=None, overload=overload)


def _term(server: Agent) -> int:
    return int(server.get("/v1/agent/self")["Stats"]["raft"]["term"])


def _wait_s(agent: Agent, method: str, path: str, body: bytes | None = None) -> float:
    """Return the time of a request on a new connection. A failure counts as the time limit."""
    start_s = time.monotonic()
    limit_s = 10
    with suppress(OSError, Refused):
        agent.send(method, path, body, limit_s)
        return time.monotonic() - start_s
    return limit_s


def _run_one_period(pid: int, cores: float) -> None:
    """Let the process use its part of the CPU time, and stop it for the rest of the period."""
    cpu_s = partial(time.clock_gettime, ~pid << 3 | 2)  # as in `cpu_seconds`
    before_s = cpu_s()
    start_s = time.monotonic()
    while (left_s := _PERIOD_S * cores - (cpu_s() - before_s)) > 0:
        if time.monotonic() > start_s + _PERIOD_S:
            return
        time.sleep(max(left_s, 0.001))
    os.kill(pid, signal.SIGSTOP)
    time.sleep(max(0, start_s + (cpu_s() - before_s) / cores - time.monotonic()))
    os.kill(pid, signal.SIGCONT)


@contextmanager
def _repeating(action: Callable[[], object], pause_s: float) -> Iterator[None]:
    ended = threading.Event()

    def repeat() -> None:
        action()
        while not ended.wait(pause_s):
            action()

    with ThreadPoolExecutor(1) as thread:
        done = thread.submit(repeat)
        try:
            yield
        finally:
            ended.set()
        done.result()

"""The workloads that run on the registry and on its peer. Each round gets new servers.

The recorded figures in `goals.py` belong to exactly these requests. So do not change a workload;
add a new one.
"""

from __future__ import annotations

import asyncio
import statistics
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from registry.client import AgentUnreachable, ApiError
from support.bench.agents import HOST, BenchAgent, lag_measured
from support.bench.connections import connected, exchange, get, registration, transactions
from support.bench.lag import LagTrace
from support.bench.results import RATE
from support.bench.wrk import CONNECTIONS, run_wrk


@dataclass(frozen=True, slots=True)
class Round:
    """One measurement. The first agent is the leader. The workload appends its lag to `traces`."""

    agents: list[BenchAgent]
    seconds: int
    traces: list[LagTrace]


@dataclass(frozen=True, slots=True)
class Workload:
    unit: str
    measure: Callable[[Round], float]
    servers: int = 1


# The data before the load


def _keys(count: int, prefix: str, agent: BenchAgent, size: int = 32) -> None:
    with connected(agent, 1) as connections:
        exchange(connections, transactions((f"{prefix}{n}", b"v" * size) for n in range(count)))


def _instances(count: int, name: str, agent: BenchAgent) -> None:
    with connected(agent, 1) as connections:
        exchange(connections, (registration(name, host, 8000 + host) for host in range(count)))


def _services(agent: BenchAgent) -> None:
    for number in range(50):
        _instances(2, f"svc{number}", agent)


def _foo(agent: BenchAgent) -> None:
    agent.client.kv_put("foo", b"hello")


def _replicated_foo(agent: BenchAgent) -> None:
    _foo(agent)
    time.sleep(0.5)


_keys_10k = partial(_keys, 10_000, "bench/")
_list_100, _list_1000 = partial(_keys, 100, "list/"), partial(_keys, 1000, "list/")
_web_10, _web_100 = partial(_instances, 10, "web"), partial(_instances, 100, "web")

# The requests, as scripts for wrk

_FOO, _LIST, _HEALTH = "/v1/kv/foo", "/v1/kv/list/?recurse", "/v1/health/service/web?passing"


def _script(body: str) -> str:
    """Return a script that runs `body` for each request. `c` counts the requests."""
    return f"math.randomseed(7)\nlocal c = 0\nrequest = function() c = c + 1\n{body}\nend"


def mixed_script(keys: int) -> str:
    """Nine reads and one write in ten requests, of random keys."""
    return _script(f"""
        local path = "/v1/kv/bench/" .. math.random(0, {keys - 1})
        if math.random(10) == 1 then
          return wrk.format("PUT", path, nil, "value-" .. math.random(1, 1e9)) end
        return wrk.format("GET", path)""")


_GET = _script('return wrk.format("GET", "/v1/kv/bench/" .. math.random(0, 9999))')
_STALE = _script('return wrk.format("GET", "/v1/kv/bench/" .. math.random(0, 9999) .. "?stale")')
_PUT = _script("""
    local path = "/v1/kv/bench/" .. (c % 1000)
    return wrk.format("PUT", path, nil, "value-0123456789-0123456789-0123")""")
_TRANSACTION = _script("""
    local ops = {}
    for i = 1, 64 do
      ops[i] = '{"KV":{"Verb":"set","Key":"t/' .. (c % 100) .. '/' .. i .. '","Value":"aGVsbG8="}}'
    end
    return wrk.format("PUT", "/v1/txn", nil, "[" .. table.concat(ops, ",") .. "]")""")
_CATALOG_REGISTER = _script("""
    local i = c % 500
    return wrk.format("PUT", "/v1/catalog/register", nil, string.format(
      '{"Node":"h%d","Address":"10.1.%d.%d","Service":{"ID":"web-%d","Service":"web","Port":%d}}',
      i, i / 250, i % 250 + 1, i, 1000 + c % 60000))""")
_AGENT_REGISTER = _script("""
    return wrk.format("PUT", "/v1/agent/service/register", nil, string.format(
      '{"ID":"app-%d","Name":"app","Port":%d,"Check":{"TTL":"30s"}}',
      c % 200, 1000 + c % 60000))""")
_BUSY_LIST = _script("""
    if c % 20 ~= 0 then return wrk.format("GET", "/v1/kv/list/?recurse") end
    return wrk.format("PUT", "/v1/kv/list/" .. (c % 1000), nil, "v" .. c)""")
_BUSY_HEALTH = _script("""
    if c % 20 ~= 0 then return wrk.format("GET", "/v1/health/service/web?passing") end
    local i = (c / 20) % 100
    return wrk.format("PUT", "/v1/catalog/register", nil, string.format(
      '{"Node":"host%d","Address":"10.0.0.%d","Service":{"ID":"web-%d","Service":"web","Port":%d}}',
      i, i + 1, i, 1000 + c % 60000))""")


def _rate(
    prepare: Callable[[BenchAgent], None] | None = None,
    path: str = "",
    *,
    script: str = "",
    connections: int = CONNECTIONS,
    servers: int = 1,
    follower: bool = False,
) -> Workload:
    """A load of GET requests for `path`, or of the requests of `script`."""

    def measure(run: Round) -> float:
        if prepare is not None:
            prepare(run.agents[0])
        url = run.agents[1 if follower else 0].url + path
        with lag_measured(run.agents, run.traces):
            return run_wrk(url, run.seconds, script, connections).rate

    return Workload(RATE, measure, servers)


# Times and memory


def _wake_ms(watchers: int, run: Round) -> float:
    (agent,) = run.agents
    agent.client.kv_put("fan", b"0")
    times_s = []
    with lag_measured(run.agents, run.traces):
        for _ in range(3):
            index = agent.client.get("/v1/kv/fan").index
            times_s.append(asyncio.run(_wake_all(agent, watchers, index)))
    return statistics.median(times_s) * 1000


async def _wake_all(agent: BenchAgent, watchers: int, index: int) -> float:
    """Return the seconds from one write until the last blocking query on the key has its answer."""
    streams: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
    while missing := min(100, watchers - len(streams)):
        opening = (asyncio.open_connection(HOST, agent.http_port) for _ in range(missing))
        streams += await asyncio.gather(*opening)
    request = get(f"/v1/kv/fan?index={index}&wait=60s")
    for _, writer in streams:
        writer.write(request)
    await asyncio.gather(*(writer.drain() for _, writer in streams))
    await asyncio.sleep(max(1.0, watchers / 2000))  # the API does not tell when all of them wait

    async def answered_s(reader: asyncio.StreamReader) -> float:
        head = await reader.readuntil(b"\r\n\r\n")
        assert b" 200 " in head.split(b"\r\n")[0], head
        return time.perf_counter()

    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        tasks = [group.create_task(answered_s(reader)) for reader, _ in streams]
        began_s = time.perf_counter()
        await asyncio.to_thread(agent.client.kv_put, "fan", b"%d" % time.time_ns())
    for _, writer in streams:
        writer.close()
    return max(task.result() for task in tasks) - began_s


def _resident_mib(keys: int, run: Round) -> float:
    (agent,) = run.agents
    _keys(keys, "mem/", agent, size=128)
    time.sleep(1)
    return agent.resident_mib()


def _restart_ms(keys: int, run: Round) -> float:
    """The time from the start to the first acknowledged write, after kill -9."""
    (agent,) = run.agents
    with lag_measured(run.agents, run.traces):
        _keys(keys, "mem/", agent, size=128)
    agent.kill()
    agent.start()
    agent.wait_ready()
    assert agent.client.kv_get(f"mem/{keys - 1}") == b"v" * 128, "an acknowledged key is lost"
    return agent.ready_s * 1000


def _failover_ms(run: Round) -> float:
    """The time from kill -9 of the leader to the first write that a survivor acknowledges."""
    leader, *survivors = run.agents
    time.sleep(3)
    with lag_measured(survivors, run.traces):
        began_s = time.perf_counter()
        leader.kill()
        while time.perf_counter() - began_s < 60:
            with suppress(AgentUnreachable, ApiError):
                survivors[0].client.put("/v1/kv/after", body=b"1", timeout=3)
                return (time.perf_counter() - began_s) * 1000
            time.sleep(0.01)
    raise RuntimeError("no new leader in 60 s")


WORKLOADS = {
    "kv_get": _rate(_foo, _FOO),
    "kv_get_10k": _rate(_keys_10k, script=_GET),
    "kv_get_stale": _rate(_keys_10k, script=_STALE),
    "mixed_10k": _rate(_keys_10k, script=mixed_script(10_000)),
    "kv_put": _rate(script=_PUT),
    "kv_put_c256": _rate(script=_PUT, connections=256),
    "kv_put_c1": _rate(script=_PUT, connections=1),
    "kv_list_100": _rate(_list_100, _LIST),
    "kv_list_1000": _rate(_list_1000, _LIST),
    "list_1000_busy": _rate(_list_1000, script=_BUSY_LIST, connections=16),
    "txn_64": _rate(script=_TRANSACTION, connections=16),
    "health_10": _rate(_web_10, _HEALTH),
    "health_100": _rate(_web_100, _HEALTH),
    "health_100_busy": _rate(_web_100, script=_BUSY_HEALTH, connections=16),
    "catalog_services": _rate(_services, "/v1/catalog/services"),
    "catalog_register": _rate(script=_CATALOG_REGISTER),
    "agent_register": _rate(script=_AGENT_REGISTER, connections=8),
    "trio_get": _rate(_foo, _FOO, servers=3),
    "trio_get_follower": _rate(_foo, _FOO, servers=3, follower=True),
    "trio_get_stale": _rate(_replicated_foo, _FOO + "?stale", servers=3, follower=True),
    "trio_get_consistent": _rate(_foo, _FOO + "?consistent", servers=3),
    "trio_put": _rate(script=_PUT, servers=3),
    "trio_put_follower": _rate(script=_PUT, servers=3, follower=True),
    "wake_1000": Workload("ms", partial(_wake_ms, 1000)),
    "wake_5000": Workload("ms", partial(_wake_ms, 5000)),
    "start": Workload("ms", lambda run: run.agents[0].ready_s * 1000),
    "restart_100k": Workload("ms", partial(_restart_ms, 100_000)),
    "failover": Workload("ms", _failover_ms, servers=3),
    "rss_empty": Workload("MiB", partial(_resident_mib, 0)),
    "rss_100k": Workload("MiB", partial(_resident_mib, 100_000)),
}

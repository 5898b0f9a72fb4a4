"""The rows that show what age costs: a server that has seen many deletions, beside a fresh one."""

import http.client
import itertools
import json
import sys
from collections.abc import Collection, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial

from benchmarks import programs, scenes
from benchmarks.agents import Agent, Fleet, Refused, cpu_seconds, poll, written_bytes
from benchmarks.programs import MissingProgram, Program
from benchmarks.results import Figures
from benchmarks.rows import Scene
from benchmarks.rows.row import Row
from benchmarks.sides import Side

TITLE = "An aged server, beside a fresh one"
ENGINES = ("rocksdict", "sqlite")

#: The keys that come and go. The services and the sessions are each a tenth of that.
KEYS = 200_000

#: A round is short, so that the measurement itself does not age the fresh server.
ROUNDS = 7
_OPERATIONS = 60

#: The keys of one step of the steady phase, and of one transaction.
STEP_KEYS = 500
_TRANSACTION_KEYS = 50

#: Starts a registry whose tombstones expire after 5 s, so that the run need not wait 15 minutes.
_WITH_SHORT_TOMBSTONES = """\
from registry.__main__ import main
from registry.server import leader
from registry.state import kv
kv.TOMBSTONE_TTL_MS = 5000
leader.PURGE_INTERVAL_SECONDS = 1
raise SystemExit(main())
"""

#: Method, path and body. `<<i>>` is a number that never repeats; `<<id>>` is the last session.
Request = tuple[str, str, str]

_NODE = {"Node": "host", "Address": "10.0.0.1"}
_SERVICE = json.dumps(
    {
        **_NODE,
        "Service": {"ID": "web-<<i>>", "Service": "web"},
        "Check": {"CheckID": "web-<<i>>", "Name": "up", "ServiceID": "web-<<i>>"},
    }
)
_NO_SERVICE = json.dumps({"Node": "host", "ServiceID": "web-<<i>>"})
_LIVE_SERVICE = json.dumps({**_NODE, "Service": {"Service": "web", "Meta": {"run": "<<i>>"}}})
_CHANGE_SERVICE = ("PUT", "/v1/catalog/register", _LIVE_SERVICE)

# A write comes before each repeated read, so that no cache can answer the read.
_REQUESTS: dict[str, Sequence[Request]] = {
    "get_missing": [("GET", "/v1/kv/web/missing<<i>>", "")],
    "put_get": [("PUT", "/v1/kv/counter", "<<i>>"), ("GET", "/v1/kv/counter", "")],
    "list_other": [("PUT", "/v1/kv/web/a", "<<i>>"), ("GET", "/v1/kv/web/?recurse", "")],
    "list_queue": [("PUT", "/v1/kv/queue/a", "<<i>>"), ("GET", "/v1/kv/queue/?recurse", "")],
    "list_all": [("PUT", "/v1/kv/web/a", "<<i>>"), ("GET", "/v1/kv/?keys", "")],
    "template": [("GET", "/v1/query/missing<<i>>/execute", "")],
    "health": [_CHANGE_SERVICE, ("GET", "/v1/health/service/web", "")],
    "services": [_CHANGE_SERVICE, ("GET", "/v1/catalog/services", "")],
    "node": [_CHANGE_SERVICE, ("GET", "/v1/catalog/node/host", "")],
    "register": [
        ("PUT", "/v1/catalog/register", _SERVICE),
        ("GET", "/v1/health/state/any", ""),
        ("PUT", "/v1/catalog/deregister", _NO_SERVICE),
    ],
    "session": [
        ("PUT", "/v1/session/create", ""),
        ("PUT", "/v1/kv/lock/<<i>>?acquire=<<id>>", ""),
        ("GET", "/v1/session/list", ""),
        ("PUT", "/v1/session/destroy/<<id>>", ""),
    ],
    "delete_tree": [("PUT", "/v1/kv/tree/a", ""), ("DELETE", "/v1/kv/tree/?recurse", "")],
    "queue": [
        ("PUT", "/v1/kv/queue/<<i>>", ""),
        ("GET", "/v1/kv/queue/?recurse", ""),
        ("DELETE", "/v1/kv/queue/<<i>>", ""),
    ],
}

_numbers = itertools.count(10_000_000)


def _measure(requests: Sequence[Request], side: Side) -> Figures:
    """Measure the server's CPU time and disk writes for a sequence of requests. Raises Refused."""
    with closing(http.client.HTTPConnection(side.front.address, timeout=90)) as connection:
        before_bytes = written_bytes(side.front.pid)
        before_s = cpu_seconds(side.front.pid)
        for _ in range(_OPERATIONS):
            _send(connection, requests)
        used_s = cpu_seconds(side.front.pid) - before_s
    return Figures(
        cpu_us=used_s / _OPERATIONS * 1e6,
        rss_mib=side.front.rss_mib(),
        written_bytes=(written_bytes(side.front.pid) - before_bytes) / _OPERATIONS,
    )


def _send(connection: http.client.HTTPConnection, requests: Sequence[Request]) -> None:
    number = str(next(_numbers))
    session = ""
    for method, template, body in requests:
        path = template.replace("<<i>>", number).replace("<<id>>", session)
        connection.request(method, path, body.replace("<<i>>", number))
        response = connection.getresponse()
        data = response.read()
        if response.status != (404 if "missing" in path else 200):
            raise Refused(f"{method} {path}: {response.status} {data[:150]!r}")
        if path == "/v1/session/create":
            session = json.loads(data)["ID"]


def _change_keys(side: Side, verb: str, key: str, count: int) -> None:
    operation = {"Verb": verb, "Key": key} | ({"Value": "dGFz" * 32} if verb == "set" else {})
    body = json.dumps({"KV": operation})
    requests = count // _TRANSACTION_KEYS
    side.prepare(path="/v1/txn", body=body, batch=_TRANSACTION_KEYS, count=requests, conns=2)


def _come_and_go(side: Side, first: int, keys: int) -> None:
    """Create keys, services and sessions, numbered from `first`, and then delete them all."""
    number = f"<<i+{first}>>"
    send = partial(side.prepare, count=keys // 10, conns=8)
    _change_keys(side, "set", f"queue/{number}", keys)
    if keys > STEP_KEYS and (stored := len(side.back.get("/v1/kv/queue/?keys"))) != keys:
        raise RuntimeError(f"the queue has {stored} keys instead of {keys}")
    send(path="/v1/catalog/register", body=_SERVICE.replace("<<i>>", number))
    sessions = send(path="/v1/session/create", body="{}", collect='"ID": ?"([^"]+)"').found
    _change_keys(side, "delete", f"queue/{number}", keys)
    send(path="/v1/catalog/deregister", body=_NO_SERVICE.replace("<<i>>", number))
    send(path="/v1/session/destroy/<<i|l>>", list=sessions)


def _index_of_missing(agent: Agent, key: str) -> int:
    with closing(http.client.HTTPConnection(agent.address, timeout=90)) as connection:
        connection.request("GET", f"/v1/kv/{key}")
        return int(connection.getresponse().headers["X-Consul-Index"])


def _wait_until_reaped(agent: Agent) -> None:
    """Wait until all tombstones have expired. An unknown key then has the last deletion's index."""
    agent.send("DELETE", "/v1/kv/ready", None)
    deleted = _index_of_missing(agent, "ready")
    poll("reaping", lambda: _index_of_missing(agent, f"unknown{next(_numbers)}") >= deleted, 300)


def _start(keys: int, fleet: Fleet) -> Side:
    """Start a server. On the aged side, half of the data goes in two bursts, and half steadily."""
    side = scenes.one_server(fleet)
    poll("the server's own check", lambda: side.back.get("/v1/health/state/passing"))
    if isinstance(fleet.program, Aged):
        _change_keys(side, "set", "tree/<<i>>", keys // 10)
        side.back.send("DELETE", "/v1/kv/tree/?recurse", None)
        side.prepare(path="/v1/kv/counter", body="<<i>>", count=keys // 10, conns=8)
        burst = keys // 4
        _come_and_go(side, 0, burst)
        for first in range(burst, 3 * burst, STEP_KEYS):
            _come_and_go(side, first, STEP_KEYS)
        _come_and_go(side, 3 * burst, burst)
    _wait_until_reaped(side.back)
    return side


class Aged(Program):
    """The registry on the side that is aged before the first row."""


def sides(engine: str, plugins: Collection[str]) -> tuple[Aged, Program]:
    """Return the aged and the fresh registry. Raises MissingProgram without the engine's plugin."""
    if engine != "rocksdict" and engine not in programs.installed_plugins():
        raise MissingProgram(f"the plugin {engine} is not installed")
    fresh = replace(
        programs.the_registry([*plugins, engine]),
        command=[sys.executable, "-c", _WITH_SHORT_TOMBSTONES],
        arguments=(f"-storage-engine={engine}",),
    )
    return Aged(**vars(fresh)), fresh


def scene(engine: str, keys: int = KEYS) -> Scene:
    rows = {
        f"aged_{engine}_{name}": Row(partial(_measure, requests))
        for name, requests in _REQUESTS.items()
    }
    return Scene(TITLE, partial(_start, keys), rows)


NAMES = [name for engine in ENGINES for name in scene(engine).rows]

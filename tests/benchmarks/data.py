"""The data that rows read. Texts such as `<<i%200>>` are templates of `load/template.go`."""

import base64
import functools
import json
import math
import random
import string
from collections.abc import Callable
from typing import Any, Concatenate

from benchmarks.agents import poll
from benchmarks.results import Figures
from benchmarks.sides import Side

#: The nodes of most services. `load/dns.go` checks the addresses in answers against this number.
NODES = 300

#: All keys of one of the `trees` are in this folder.
TREE_FOLDER = "production/web/"

#: A query parameter that never repeats. Both programs ignore it, but no cached response has it.
UNCACHED = "n=<<u>>"


def once[**P, T](store: Callable[Concatenate[Side, P], T]) -> Callable[Concatenate[Side, P], T]:
    """Run a function once for each side and arguments. Later calls repeat its result or error."""

    @functools.wraps(store)
    def run(side: Side, /, *args: P.args, **kwargs: P.kwargs) -> T:
        key = (store, *args, *kwargs.items())
        if key not in side.prepared:
            try:
                side.prepared[key] = store(side, *args, **kwargs)
            except Exception as error:
                side.prepared[key] = error
        outcome: T | Exception = side.prepared[key]
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    return run


@functools.cache
def text_of(size: int) -> str:
    """Return text that compresses about as well as a configuration file."""
    rng = random.Random(size)
    words = ["".join(rng.choices(string.ascii_lowercase, k=rng.randint(3, 9))) for _ in range(400)]
    lines = (
        f"{rng.choice(words)}.{rng.choice(words)}={rng.randrange(10**5)}\n"
        for _ in range(size // 10 + 1)
    )
    return "".join(lines)[:size]


def template(body: object) -> str:
    """Return the JSON of a body. A text between two `#` loses its quotes, and becomes a number."""
    return json.dumps(body).replace('"#', "").replace('#"', "")


def instance(
    prefix: str, size: int, nodes: int, number: str = "i", tag: str = "http"
) -> dict[str, Any]:
    """Return a registration. Instance n belongs to service n/size, and runs on node n%nodes.

    `number` is the template's variable. The instance and its node have one check each.
    """
    host = f"{number}%{nodes}"
    service = f"{number}/{size}"
    node = f"host<<{host}>>"
    service_id = f"{prefix}-i<<{number}>>"
    return {
        "Node": node,
        "Address": f"10.1.<<{host}/250>>.<<{host}%250+1>>",
        "NodeMeta": {"rack": f"r<<{host}/40>>"},
        "Service": {
            "ID": service_id,
            "Service": f"{prefix}-<<{service}>>",
            "Port": f"#<<{service}+10000>>#",
            "Tags": [f"v<<{number}%2>>", tag],
            "Meta": {"zone": f"z<<{number}%3>>", "version": "1.42.0"},
        },
        "Checks": [
            {
                "Node": node,
                "CheckID": "node-up",
                "Name": "Node is up",
                "Status": "passing",
                "Output": "Agent alive and reachable",
            },
            {
                "Node": node,
                "CheckID": f"service:{service_id}",
                "Name": "HTTP health",
                "Status": "passing",
                "ServiceID": service_id,
                "Output": f"HTTP GET /health/<<{number}>>: 200 OK Output: UP",
            },
        ],
    }


def check_update(registration: dict[str, Any], **changes: str) -> dict[str, Any]:
    """Return a registration that changes only the check of an `instance`."""
    return {
        "Node": registration["Node"],
        "Address": registration["Address"],
        "SkipNodeUpdate": True,
        "Check": registration["Checks"][1] | changes,
    }


@once
def keys(side: Side, count: int) -> None:
    """Store keys of 132 bytes, spread over the prefixes of the 200 applications."""
    value = "<<i|b>>" + base64.b64encode(text_of(120).encode()).decode()
    body = template({"KV": {"Verb": "set", "Key": "app<<i%200>>/k/<<i>>", "Value": value}})
    side.prepare(path="/v1/txn", body=body, batch=64, count=math.ceil(count / 64), conns=4)


@once
def trees(side: Side, count: int, size: int) -> None:
    """Store `count` trees of `size` keys. Their values have 100 bytes, and differ within a tree."""
    text = text_of(100 * size).encode()
    values = [base64.b64encode(text[at : at + 100]).decode() for at in range(0, len(text), 100)]
    key = f"app<<i/{size}%200>>/t{size}-<<i/{size}>>/{TREE_FOLDER}<<i%{size}>>"
    body = template({"KV": {"Verb": "set", "Key": key, "Value": f"<<i%{size}|l>>"}})
    job = {"list": values, "batch": 50, "count": count * size // 50, "conns": 4}
    side.prepare(path="/v1/txn", body=body, **job)


@once
def folders(side: Side, count: int, size: int) -> None:
    """Store `count` folders of `size` keys below `vault/`."""
    key = f"vault/f<<i%{count}>>/<<i>>"
    value = base64.b64encode(text_of(132).encode()).decode()
    body = template({"KV": {"Verb": "set", "Key": key, "Value": value}})
    side.prepare(path="/v1/txn", body=body, batch=50, count=count * size // 50, conns=4)


@once
def values(side: Side, size: int, count: int) -> None:
    body = "<<i|v>>" + text_of(size - 12)
    side.prepare(path=f"/v1/kv/big{size}/<<i>>", body=body, count=count, conns=8)


@once
def services(side: Side, prefix: str, count: int, size: int, nodes: int) -> Figures:
    """Register `count` services of `size` instances one by one, and return what that cost."""
    body = template(instance(prefix, size, nodes))
    outcome = side.prepare(
        path="/v1/catalog/register", body=body, count=count * size, expect="true"
    )
    return side.figures(outcome)


def typical_services(side: Side, size: int = 30) -> int:
    """Register the services `dSIZE-N` with 3, 30 or 300 instances, and return their number."""
    count = {3: 300, 30: 100, 300: 5}[size]
    services(side, f"d{size}", count, size, NODES)
    return count


@once
def coordinates(side: Side) -> None:
    vector = ["#0.0<<i*37%89+10>>#", "#0.0<<i*11%83+10>>#", 0, 0, 0, 0, 0, 0]
    coordinate = {"Vec": vector, "Error": 0.2, "Adjustment": 0, "Height": 0.0001}
    body = template({"Node": "host<<i>>", "Coord": coordinate})
    side.prepare(path="/v1/coordinate/update", body=body, count=NODES)
    poll("coordinates", lambda: len(side.back.get("/v1/coordinate/nodes")) >= NODES, pause_s=0.3)


@once
def sessions(side: Side) -> list[str]:
    """Create 2,000 sessions through `front`, and return their ids."""
    path = "/v1/session/create"
    poll("the agent's node", lambda: side.front.put(path, {"TTL": "3600s"}))
    body = template({"TTL": "3600s", "LockDelay": "0s"})
    outcome = side.prepare(
        addr=side.front.address, path=path, body=body, count=2000, collect='"ID": ?"([^"]+)"'
    )
    return outcome.found or []

"""Attacks on the HTTP port. The fuzz test covers requests that the API documentation allows."""

import time
from contextlib import ExitStack

from registry.config.values import LimitsConfig
from registry.testing.agent_cluster import loopback_address
from support.http_api.endpoints import TABLES
from support.strangers import HOLD_S, Stranger, Target, dial, drain, many, push

GET = b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n\r\n"

#: A proxy that interprets the lengths differently would see two requests in each of these.
SMUGGLED = (
    b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n" + GET,
    b"Transfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n" + GET,
    b"Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n" + GET,
    b"Transfer-Encoding : chunked\r\n\r\n0\r\n\r\n" + GET,
    b"Content-Length: +5\r\n\r\nhello" + GET,
    b"Content-Length: 5, 5\r\n\r\nhello" + GET,
    b"Content-Length: 18446744073709551616\r\n\r\nhello",
    b"Transfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\nx",
    b"Transfer-Encoding: chunked\r\n\r\n-1\r\nx\r\n0\r\n\r\n",
)

#: Values that are invalid for every parameter.
VALUES = ("-1", "18446744073709551616", "1e999", "%00", "%ff", "x" * 8000, "..%2f..", "((((", "*")
PARAMETERS = (
    "index", "wait", "dc", "filter", "near", "node-meta", "tag", "consistent", "stale", "cached",
    "recurse", "separator", "keys", "raw", "cas", "flags", "acquire", "release", "limit", "token",
)  # fmt: skip


def sends_slowly(target: Target) -> None:
    """Send heads and bodies byte by byte, on many connections."""
    with many(target.any_server(), "http", 100) as connections:
        for number, each in enumerate(connections):
            head = (
                GET[:-2]
                if number % 2
                else b"PUT /v1/kv/slow HTTP/1.1\r\nHost: x\r\nContent-Length: 99\r\n\r\n"
            )
            push(each, head, seconds=0.01)
        for _ in range(5):
            time.sleep(HOLD_S / 5)
            for each in connections:
                push(each, b"x", seconds=0.01)


def sends_huge_heads(target: Target) -> None:
    for head in (
        b"GET /" + b"a" * (4 << 20),
        b"GET / HTTP/1.1\r\n" + b"a: b\r\n" * 500_000,
        b"GET / HTTP/1.1\r\na: " + b"b" * (4 << 20),
    ):
        with dial(target.any_server(), "http") as connection:
            push(connection, head)
            drain(connection, seconds=0.1)


def smuggles(target: Target) -> None:
    for shape in SMUGGLED:
        with dial(target.any_server(), "http") as connection:
            push(connection, b"PUT /v1/kv/smuggled HTTP/1.1\r\nHost: x\r\n" + shape)
            assert drain(connection, seconds=0.1).count(b"HTTP/1.1 200") <= 1, shape


def opens_thousands_of_connections(target: Target) -> None:
    """Open idle connections from several addresses, one of which exceeds its limit."""
    server = target.any_server()
    too_many = LimitsConfig().http_max_conns_per_client + 100
    with ExitStack() as stack:
        for count in (too_many, 300, 300, 300, 300):
            stack.enter_context(many(server, "http", count, source=loopback_address()))
        time.sleep(HOLD_S)


def asks_without_reading(target: Target) -> None:
    """Send thousands of requests at once without reading the responses."""
    with many(target.any_server(), "http", 5) as connections:
        for each in connections:
            push(each, GET * 3000)
        time.sleep(HOLD_S)


def asks_with_extremes(target: Target) -> None:
    """Send out-of-range parameters to each endpoint that reads."""
    paths = sorted({path for routes in TABLES for path in routes.table})
    streams = ("/v1/agent/monitor", "/v1/agent/metrics/stream", "/v1/internal/ui/events")
    server = target.any_server()
    for path in target.rng.sample(paths, k=min(40, len(paths))):
        if path.startswith(streams) or "pprof" in path or "debug" in path:
            continue
        pairs = "&".join(f"{each}={target.rng.choice(VALUES)}" for each in PARAMETERS)
        head = f"GET {path}?{pairs} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
        with dial(server, "http") as connection:
            push(connection, head.encode())
            connection.settimeout(30)  # some ask all members, and invented ones never answer
            answer = connection.recv(300)
        assert answer.startswith(b"HTTP/1.1 "), f"{path}: {answer[:300]!r}"


STRANGERS: tuple[Stranger, ...] = (
    sends_slowly,
    sends_huge_heads,
    smuggles,
    opens_thousands_of_connections,
    asks_without_reading,
    asks_with_extremes,
)

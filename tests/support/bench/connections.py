"""Persistent HTTP connections for loads that need an exact list of requests, unlike wrk's."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from itertools import islice

import httptools
import msgspec

from support.bench.agents import HOST, BenchAgent

#: The most that the API accepts in one transaction.
OPERATIONS_MAX = 64


def get(target: str) -> bytes:
    return f"GET {target} HTTP/1.1\r\nHost: x\r\n\r\n".encode()


def put(target: str, body: bytes) -> bytes:
    head = f"PUT {target} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


def transactions(pairs: Iterable[tuple[str, bytes]]) -> Iterator[bytes]:
    """Yield the requests that set these keys to these values."""
    operations = ({"KV": {"Verb": "set", "Key": key, "Value": value}} for key, value in pairs)
    while group := list(islice(operations, OPERATIONS_MAX)):
        yield put("/v1/txn", msgspec.json.encode(group))


def registration(name: str, host: int, port: int) -> bytes:
    """Return the request that puts an instance with a passing check into the catalog."""
    node, instance = f"host{host}", f"{name}-{host}"
    service = {"ID": instance, "Service": name, "Port": port}
    check = {"Node": node, "CheckID": f"service:{instance}", "ServiceID": instance}
    body = {
        "Node": node,
        "Address": f"10.0.{host // 250}.{host % 250 + 1}",
        "Service": {**service, "Tags": ["v1", "blue"], "Meta": {"zone": "a"}},
        "Checks": [{**check, "Name": "up", "Status": "passing"}],
    }
    return put("/v1/catalog/register", msgspec.json.encode(body))


class BenchConnection:
    """One request at a time. `index` and `body` belong to the last answer."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection((HOST, port), timeout=60)
        self._parser = httptools.HttpResponseParser(self)
        self._is_complete = False
        self.index = 0
        self.body = b""

    def send(self, request: bytes) -> None:
        self._socket.sendall(request)

    def receive(self) -> None:
        """Read the answer. Raises RuntimeError unless its status is 200."""
        self._is_complete, self.body = False, b""
        while not self._is_complete:
            if not (data := self._socket.recv(1 << 16)):
                raise RuntimeError("the agent closed the connection")
            self._parser.feed_data(data)
        if (status := self._parser.get_status_code()) != 200:
            raise RuntimeError(f"status {status}: {self.body[:200]!r}")

    def close(self) -> None:
        self._socket.close()

    def on_header(self, name: bytes, value: bytes) -> None:
        if name.lower() == b"x-consul-index":
            self.index = int(value)

    def on_body(self, body: bytes) -> None:
        self.body += body

    def on_message_complete(self) -> None:
        self._is_complete = True


@contextmanager
def connected(agent: BenchAgent, count: int) -> Iterator[list[BenchConnection]]:
    with ExitStack() as stack:
        yield [stack.enter_context(closing(BenchConnection(agent.http_port))) for _ in range(count)]


def exchange(connections: Sequence[BenchConnection], requests: Iterable[bytes]) -> int:
    """Send a request on each connection, read the answers, and so on. Returns their number."""
    requests, count = iter(requests), 0
    while wave := list(zip(connections, requests, strict=False)):
        for connection, request in wave:
            connection.send(request)
        for connection, _ in wave:
            connection.receive()
        count += len(wave)
    return count

"""The usual requests must not grow longer unnoticed.

Their cost is the length of their way, so these tests count the calls of our own functions on the
event loop, between a request and its answer. They time nothing. Timers and other tasks of the agent
can only add calls, so the lowest count of many requests is that of the request alone.

If a change needs more calls, measure it with `make bench`, and then change the number in `CALLS`.
"""

import asyncio
import socket
import sys
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from types import FrameType

import dns.message
import pytest

import registry
from registry.testing.in_process import InProcessAgent, agent_in_process

#: The calls of one request to a server with access control. A test allows less than a tenth more.
CALLS = {"read": 147, "write": 411, "dns": 54}

_REQUESTS = 30
_PACKAGE = str(Path(registry.__file__).parent)
_MASTER = "11111111-1111-1111-1111-111111111111"
_TOKEN = "22222222-2222-2222-2222-222222222222"
_RULES = """
key_prefix "app/" { policy = "write" }
node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
"""


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[InProcessAgent]:
    """A server with a store on disk, one instance of `web`, and a key for each request."""
    tokens = {"master": _MASTER, "agent": _MASTER, "default": _TOKEN}
    acl = {"enabled": True, "default_policy": "deny", "tokens": tokens}
    keys = [{"KV": {"Verb": "set", "Key": f"app/{n}", "Value": "MQ=="}} for n in range(_REQUESTS)]
    writes = {
        "acl/policy": {"Name": "app", "Rules": _RULES},
        "acl/token": {"SecretID": _TOKEN, "Policies": [{"Name": "app"}]},
        "catalog/register": {"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "web"}},
        "txn": keys,
    }
    async with agent_in_process(
        config={"primary_datacenter": "dc1", "acl": acl},
        arguments=("-server", "-bootstrap"),
        data_dir=tmp_path,
    ) as agent:
        for path, body in writes.items():
            response = await agent.http.put(f"/v1/{path}?token={_MASTER}", json=body)
            response.raise_for_status()
        yield agent


def _http(method: str, key: str, body: str = "") -> bytes:
    return (
        f"{method} /v1/kv/{key} HTTP/1.1\r\nHost: localhost\r\nAccept-Encoding: gzip\r\n"
        f"X-Consul-Token: {_TOKEN}\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    ).encode()


async def _counted(connection: socket.socket, request: bytes) -> tuple[Counter[str], bytes]:
    """Return the calls by function, and the answer. A coroutine counts each time it continues."""
    calls = Counter[str]()

    def count(frame: FrameType, event: str, _: object) -> None:
        code = frame.f_code
        is_named = not code.co_name.startswith("<")  # not lambdas and generators
        if event == "call" and is_named and code.co_filename.startswith(_PACKAGE):
            calls[code.co_qualname] += 1

    connection.send(request)
    before = sys.getprofile()
    sys.setprofile(count)
    try:
        return calls, await asyncio.get_running_loop().sock_recv(connection, 65536)
    finally:
        sys.setprofile(before)


@pytest.mark.parametrize("kind", CALLS)
async def test_a_request_makes_no_more_calls_than_before(agent: InProcessAgent, kind: str) -> None:
    """Each read is the first of its key, so no cache has it. The DNS question is repeated."""
    ports = agent.node.config.ports
    numbers = range(_REQUESTS)
    question = dns.message.make_query("web.service.consul", "A").to_wire()
    requests, expected = {
        "read": ([_http("GET", f"app/{n}") for n in numbers], b'"Value":"MQ=="'),
        "write": ([_http("PUT", f"app/{n}", "2") for n in numbers], b"true"),
        "dns": ([question] * _REQUESTS, socket.inet_aton("10.0.0.1")),
    }[kind]
    protocol, port = (
        (socket.SOCK_DGRAM, ports.dns) if kind == "dns" else (socket.SOCK_STREAM, ports.http)
    )
    with socket.socket(type=protocol) as connection:
        connection.connect(("127.0.0.1", port))
        connection.setblocking(False)
        results = [await _counted(connection, request) for request in requests]
    assert all(expected in answer for _, answer in results)
    fewest = min((calls for calls, _ in results), key=Counter.total)
    assert 0 < fewest.total() < 1.1 * CALLS[kind], dict(fewest)

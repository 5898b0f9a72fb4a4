"""The budget for requests is charged with the memory that they really hold."""

import asyncio
import tracemalloc
from collections.abc import Iterator

import pytest

from registry.http.server import HttpServer
from support.http_api.wire import connect
from support.timing.waiting import until

READ = b"GET /v1/kv/a HTTP/1.1\r\nHost: x\r\n"
WAIT = READ.replace(b"/a", b"/a?index=99")
END = b"\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
HEADERS = b"".join(b"%03d:cd\r\n" % number for number in range(990))
PARAMETERS = b"".join(b"%03d=cd&" % number for number in range(990))

#: What any connection with a blocking read may hold: its task, its timers and its watch.
UNCOUNTED_BYTES_MAX = 64 << 10

PACKETS = {
    "pipelined": [(WAIT + HEADERS + END) * 5],
    "waiting": [WAIT + HEADERS + END],
    "unfinished": [READ + HEADERS],
    "answered": [READ + HEADERS + END],
    "answered before its body": [READ + HEADERS + CHUNKED],
    "rejected behind a read": [WAIT + END + READ + HEADERS + CHUNKED + b"zz\r\n"],
    "trailers": [WAIT + CHUNKED + b"0\r\n" + HEADERS + END],
    "parameters": [WAIT.replace(b"?", b"?" + PARAMETERS) + END],
    "wide characters": [WAIT + "A: \U0001f600".encode() + b"x" * 50_000 + END + END],
    "tiny parts": [READ.replace(b"GET", b"PUT") + CHUNKED, *[b"2\r\nab\r\n"] * 2500],
}


@pytest.fixture
def stops_tracing() -> Iterator[None]:
    yield
    tracemalloc.stop()


@pytest.mark.usefixtures("stops_tracing")
@pytest.mark.parametrize("kind", PACKETS)
async def test_a_connection_holds_no_more_than_is_counted(server: HttpServer, kind: str) -> None:
    async with connect(server.port) as wire:
        # Trigger lazy imports, and fill the interpreter's list of free tuples.
        await wire.request(WAIT.replace(b"?", b"?wait=1ms&") + HEADERS + END)
        await wire.request(READ + END)
        (connection,) = server.state.connections
        tracemalloc.start()
        for packet in PACKETS[kind]:
            connection.data_received(packet)
            await asyncio.sleep(0)
        await until(lambda: not connection._unparsed)
        for _ in range(20):  # let the handler run until it waits
            await asyncio.sleep(0)
        held_bytes, _ = tracemalloc.get_traced_memory()
        assert held_bytes < server.memory.requests.held + UNCOUNTED_BYTES_MAX


async def test_a_request_from_a_browser_is_not_counted(server: HttpServer) -> None:
    headers = b"".join(b"Header-%d: %b\r\n" % (number, b"x" * 50) for number in range(20))
    async with connect(server.port) as wire:
        await wire.send(WAIT + headers + END)
        await until(lambda: server.state.tasks)
        assert server.memory.requests.held == 0


@pytest.mark.parametrize(
    "expression",
    [b"+or+".join([b"Node==a"] * 200), b"Node+matches+`%b`" % (b".{999}" * 2)],
    ids=["long", "many instructions"],
)
async def test_a_large_filter_counts_while_it_waits(server: HttpServer, expression: bytes) -> None:
    async with connect(server.port) as wire:
        await wire.send(WAIT.replace(b"kv/a?", b"catalog/nodes?filter=%b&" % expression) + END)
        await until(lambda: server.memory.requests.held > 200_000)
    await until(lambda: server.memory.requests.held == 0)

"""Behaviour on the wire: keep-alive, pipelining, forms of bodies, limits, disconnects."""

import asyncio
import itertools
import socket
import ssl
import subprocess
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import pytest

from registry.agent.process.listen_sockets import ListenAddress, configured_listeners, early_sockets
from registry.config.values import Addresses, AgentConfig, LimitsConfig, Ports, UnixSockets
from registry.errors import ConfigError
from registry.http.api import ApiRequest, ApiResponse, Routes, json_response
from registry.http.connections.admission import ConnectionLimit
from registry.http.connections.deadlines import Deadlines
from registry.http.connections.protocol import PIPELINED_MAX
from registry.http.dispatch.pipeline import RequestPipeline
from registry.http.dispatch.routing import Router
from registry.http.server import HttpServer
from registry.runtime.pacing.bursts import STEPS_PER_ITERATION
from registry.storage import sizes
from registry.testing.api_server import make_facade, serving
from registry.testing.ports import free_ports
from registry.values.sizes.limits import HEAD, URL
from support.access.secure_agents import config_of
from support.http_api.wire import connect
from support.timing.waiting import until

GET = b"GET /v1/kv/a?raw HTTP/1.1\r\nHost: x\r\n\r\n"
CLOSE = b"\r\nConnection: close\r\n\r\n"
PUT = b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\n"


async def test_a_connection_serves_many_requests(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        for value in (b"1", b"22", b"333"):
            answer = await wire.request(PUT + b"Content-Length: %d\r\n\r\n" % len(value) + value)
            assert (answer.status, answer.body) == (200, b"true")
            assert (await wire.request(GET)).body == value


async def test_pipelined_requests_are_answered_in_order(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        writes = [PUT + b"Content-Length: 1\r\n\r\n%d" % number for number in range(5)]
        await wire.send(b"".join(write + GET for write in writes))
        for number in range(5):
            assert (await wire.response()).body == b"true"
            assert (await wire.response()).body == b"%d" % number


async def test_a_request_may_arrive_byte_by_byte(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        for byte in PUT + b"Content-Length: 3\r\n\r\nabc":
            await wire.send(bytes([byte]))
        assert (await wire.response()).body == b"true"
        assert (await wire.request(GET)).body == b"abc"


async def test_line_breaks_before_a_request_are_ignored(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        await wire.send(b"\r\n")
        await asyncio.sleep(0)  # sends the line breaks in a packet of their own
        assert (await wire.request(GET)).status == 404


async def test_chunked_bodies(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        chunked = b"Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n"
        assert (await wire.request(PUT + chunked)).body == b"true"
        assert (await wire.request(GET)).body == b"abcde"


async def test_a_chunked_body_over_its_limit_is_413(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        piece = b"10000\r\n" + b"x" * 65536 + b"\r\n"
        raw = PUT + b"Transfer-Encoding: chunked\r\n\r\n" + piece * 9 + b"0\r\n\r\n"
        assert (await wire.request(raw)).status == 413
        assert (await wire.request(GET)).status == 404


async def test_expect_100_continue(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        head = PUT + b"Content-Length: 2\r\nExpect: 100-continue\r\n\r\n"
        assert (await wire.request(head)).status == 100
        assert (await wire.request(b"ab")).body == b"true"


async def test_a_too_large_body_is_rejected_before_it_is_sent(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        head = PUT + b"Content-Length: 999999\r\nExpect: 100-continue\r\n\r\n"
        assert (await wire.request(head)).status == 413


async def test_head_has_no_body_and_keeps_the_connection(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        answer = await wire.request(b"HEAD /v1/kv/a HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (answer.status, answer.body) == (405, b"")
        assert (await wire.request(GET)).status == 404


async def test_a_body_on_get_is_ignored(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        raw = b"GET /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\n{bad"
        assert (await wire.request(raw)).status == 404
        assert (await wire.request(GET)).status == 404


@pytest.mark.parametrize(
    "raw",
    [
        pytest.param(b"NONSENSE\r\n\r\n", id="no request line"),
        pytest.param(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", id="TLS on a plain port"),
        pytest.param(b"GET / HTTP/9.9\r\n\r\n", id="unknown version"),
        pytest.param(b"GET / HTTP/1.1\r\nHost: x\r\nno colon\r\n\r\n", id="bad header"),
        pytest.param(PUT + b"Content-Length: x\r\n\r\n", id="bad length"),
        pytest.param(PUT + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\n", id="two lengths"),
        pytest.param(
            PUT + b"Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n", id="both lengths"
        ),
        pytest.param(PUT + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n", id="bad chunk"),
    ],
)
async def test_malformed_requests_get_400_and_are_disconnected(
    server: HttpServer, raw: bytes
) -> None:
    async with connect(server.port) as wire:
        answer = await wire.request(raw)
        assert answer.status == 400
        assert answer.header("Connection") == "close"
        assert await wire.ended()
    async with connect(server.port) as wire:
        assert (await wire.request(GET)).status == 404


@pytest.mark.parametrize("bad", [b"NONSENSE", PUT + b"Transfer-Encoding: chunked\r\n\r\nzz"])
async def test_requests_before_a_malformed_one_are_answered(server: HttpServer, bad: bytes) -> None:
    async with connect(server.port) as wire:
        await wire.send(GET + PUT + b"\r\n" + bad)
        assert [(await wire.response()).status for _ in range(3)] == [404, 200, 400]
        assert await wire.ended()


async def test_a_length_may_have_leading_zeros(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        await wire.request(PUT + b"Content-Length: %b1\r\n\r\na" % (b"0" * 5000))
        assert (await wire.request(GET)).body == b"a"


async def test_trailers_are_no_headers_and_have_a_limit(server: HttpServer) -> None:
    chunked = PUT + b"Transfer-Encoding: chunked\r\n\r\n0\r\n"
    async with connect(server.port) as wire:
        assert (await wire.request(chunked + b"Accept-Encoding: gzip\r\n\r\n")).body == b"true"
        assert (await wire.request(chunked + b"a: " + b"b" * 2 * HEAD.maximum)).status == 431


@pytest.mark.parametrize("is_answered_early", [False, True])
@pytest.mark.parametrize(
    "trailer", [b"Connection: close", b"connection: a, Close", b"Proxy-Connection: close", b"A: b"]
)
async def test_after_a_trailer_the_connection_serves_or_closes(
    server: HttpServer, trailer: bytes, is_answered_early: bool
) -> None:
    head = GET[:-2] + b"Transfer-Encoding: chunked\r\n\r\n"
    end = b"0\r\n%b\r\n\r\n" % trailer
    async with connect(server.port) as wire, asyncio.timeout(5):
        answer = await wire.request(head if is_answered_early else head + end)
        if is_answered_early:
            await wire.send(end)
        if trailer == b"A: b":
            assert (await wire.request(GET)).status == 404
        else:
            assert is_answered_early or answer.header("Connection") == "close"
            assert await wire.ended()


async def test_a_body_that_was_never_asked_for_ends_the_connection(server: HttpServer) -> None:
    """The client need not send the body, and its next request would be discarded in its place."""
    head = PUT + b"Content-Length: %d\r\nExpect: 100-continue\r\n\r\n"
    async with connect(server.port) as wire:
        await wire.request(head % 2)
        assert (await wire.request(b"ab")).header("Connection") is None
        assert (await wire.request(head % 999_999)).header("Connection") == "close"
        assert await wire.ended()


async def test_an_early_response_reaches_a_client_that_still_sends(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        raw = PUT + b"Content-Length: 8000000" + CLOSE + bytes(8_000_000)
        assert (await wire.request(raw)).status == 413
        assert await wire.ended()


async def test_reading_stays_paused_while_many_requests_wait(server: HttpServer) -> None:
    blocking = GET.replace(b"?raw", b"?index=1")
    async with connect(server.port) as wire:
        assert (await wire.request(GET + blocking + GET * PIPELINED_MAX)).status == 404
        [connection] = server.state.connections
        assert not connection.transport.is_reading()


async def test_a_response_that_cannot_be_encoded_is_500(serve: Any) -> None:
    routes = Routes()

    @routes.get("/v1/kv/")
    async def broken(request: ApiRequest) -> ApiResponse:
        return ApiResponse(headers=[("Größe", "1")])

    pipeline = RequestPipeline(make_facade(), Router([routes]))
    server = await serve(server={"request_pipeline": pipeline})
    async with connect(server.port) as wire:
        assert (await wire.request(GET)).status == 500
        assert await wire.ended()


async def test_http_1_0_and_connection_close_end_the_connection(server: HttpServer) -> None:
    for raw in (
        b"GET /v1/status/leader HTTP/1.0\r\n\r\n",
        b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
    ):
        async with connect(server.port) as wire:
            answer = await wire.request(raw)
            assert (answer.status, answer.body) == (200, b'"127.0.0.1:8300"')
            assert answer.header("Connection") == "close"
            assert await wire.ended()


async def test_a_stream_to_http_1_0_ends_with_the_connection(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        answer = await wire.request(b"GET /v1/snapshot HTTP/1.0\r\n\r\n")
        assert answer.header("Transfer-Encoding") is None
        assert answer.body.startswith(b"\x1f\x8b")


OFFER = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAEAAEAA\r\n"
OFFERING_GET = GET.replace(b"\r\n\r\n", b"\r\n" + OFFER + b"\r\n")


@pytest.mark.parametrize("pieces", ["whole", "head, then body", "bytes"])
@pytest.mark.parametrize(
    "body",
    [
        pytest.param(b"Content-Length: 5\r\n\r\nabcde", id="length"),
        pytest.param(
            b"Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n", id="chunked"
        ),
    ],
)
async def test_an_offered_upgrade_is_declined_and_the_body_kept(
    server: HttpServer, body: bytes, pieces: str
) -> None:
    """JDK clients offer HTTP/2 with every request."""
    request = PUT + OFFER + body
    head_bytes = request.index(b"\r\n\r\n") + 4
    cuts = {"whole": [], "head, then body": [head_bytes], "bytes": range(1, len(request))}[pieces]
    async with connect(server.port) as wire:
        for start, end in itertools.pairwise([0, *cuts, len(request)]):
            await wire.send(request[start:end])
        answer = await wire.response()
        assert (answer.status, answer.body) == (200, b"true")
        assert answer.header("Connection") is None
        assert (await wire.request(GET)).body == b"abcde"
        assert (await wire.request(OFFERING_GET)).body == b"abcde"


async def test_pipelined_requests_may_each_offer_an_upgrade(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        writes = [PUT + OFFER + b"Content-Length: 1\r\n\r\n%d" % number for number in range(5)]
        await wire.send(b"".join(write + OFFERING_GET + GET for write in writes))
        for number in range(5):
            assert (await wire.response()).body == b"true"
            assert (await wire.response()).body == b"%d" % number
            assert (await wire.response()).body == b"%d" % number


async def test_thousands_of_offered_upgrades_in_one_packet(server: HttpServer) -> None:
    offer = (
        b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"
    )
    async with connect(server.port) as wire:
        await wire.send(offer * 3000)
        for _ in range(3000):
            assert (await wire.response()).status == 200


async def test_an_upgrade_with_a_too_large_body_is_rejected(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        head = PUT + OFFER + b"Content-Length: 999999\r\nExpect: 100-continue\r\n\r\n"
        assert (await wire.request(head)).status == 413


@pytest.mark.parametrize("step", ["drain", "stop"])
async def test_a_stopping_server_answers_a_delayed_request(server: HttpServer, step: str) -> None:
    async with connect(server.port) as wire:
        await wire.request(GET)
        for _ in range(3 * STEPS_PER_ITERATION):
            server._bursts.run(lambda: None)
        (connection,) = server.state.connections
        connection.data_received(b"GET /none HTTP/1.1\r\nHost: x\r\n\r\n")
        await getattr(server, step)()
        assert not connection._queue
        assert (await wire.response()).status == 404


async def test_no_pipelined_request_outlives_the_server(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        await wire.request(GET)
        (connection,) = server.state.connections
        connection.data_received(GET + GET.replace(b"raw", b"index=1"))
        await server.stop()
        assert all(task.done() for task in server.state.tasks)


async def test_the_body_of_a_304_is_not_sent(server: HttpServer) -> None:
    routes = Routes()

    @routes.get("/same")
    async def same(request: ApiRequest) -> ApiResponse:
        return ApiResponse(304, b"body")

    server.request_pipeline.router.include(routes)
    async with connect(server.port) as wire:
        await wire.send(b"GET /same HTTP/1.1\r\nHost: x" + CLOSE)
        sent = await wire.reader.read()
    assert (sent[:12], sent[-4:]) == (b"HTTP/1.1 304", b"\r\n\r\n")


async def test_connect_is_no_upgrade(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        answer = await wire.request(b"CONNECT example.org:80 HTTP/1.1\r\nHost: x\r\n\r\n")
        assert answer.status in (400, 404, 405)
        assert await wire.ended()


@pytest.mark.parametrize("most", [8192, 2 * HEAD.maximum])
async def test_the_size_of_a_head_is_configurable(serve: Any, most: int) -> None:
    server = await serve(config=config_of({"http_config": {"max_header_bytes": most}}))
    for size, status in ((most - 100, 200), (most + 1, 431)):
        async with connect(server.port) as wire:
            head = PUT + b"Content-Length: 20000\r\nX-Pad: " + b"x" * size + b"\r\n\r\n"
            assert (await wire.request(head + b"v" * 20_000)).status == status


async def test_the_time_limits_of_heads_and_idle_connections_are_configurable(serve: Any) -> None:
    keys = {"read_header_timeout": "3s", "idle_timeout": "4s"}
    server = await serve(config=config_of({"http_config": keys}))
    assert server.deadlines == Deadlines(head_s=3, idle_s=4)


async def test_endless_headers_get_431(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        await wire.send(b"GET / HTTP/1.1\r\n")
        line = b"X-Pad: " + b"x" * 60000 + b"\r\n"
        for _ in range(18):
            await wire.send(line)
        assert (await wire.response()).status == 431


def _blocking(asleep: dict[str, int]) -> Routes:
    routes = Routes()

    @routes.get("/v1/kv/")
    async def sleep(request: ApiRequest) -> ApiResponse:
        asleep["now"] += 1
        try:
            await asyncio.Event().wait()
        finally:
            asleep["now"] -= 1
        return json_response(None)

    @routes.get("/v1/awake")
    async def awake(request: ApiRequest) -> ApiResponse:
        return json_response(asleep["now"])

    return routes


@pytest.mark.parametrize("pipelined", [b"", GET, b"GET /v1/awake HTTP/1.1\r\nHost: x\r\n\r\n"])
async def test_a_blocking_query_ends_when_its_client_disconnects(
    serve: Any, pipelined: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.http.connections.protocol.HALF_CLOSED_S_MAX", 600)
    asleep = {"now": 0}
    request_pipeline = RequestPipeline(make_facade(), Router([_blocking(asleep)]))
    server: HttpServer = await serve(server={"request_pipeline": request_pipeline})
    async with connect(server.port) as wire:
        await wire.send(GET.replace(b" HTTP", b"&index=1 HTTP") + pipelined)
        await until(lambda: asleep["now"] == 1, seconds=5)
    await until(lambda: asleep["now"] == 0, seconds=5)
    await until(lambda: not server.state.tasks, seconds=5)
    assert server.limit.counts["127.0.0.1"] == 0


async def test_stopping_ends_blocking_queries(serve: Any) -> None:
    asleep = {"now": 0}
    async with serving(
        make_facade(), request_pipeline=RequestPipeline(make_facade(), Router([_blocking(asleep)]))
    ) as server:
        server.drain_s = 0.01
        async with connect(server.port) as wire:
            await wire.send(GET)
            await until(lambda: asleep["now"] == 1, seconds=5)
            await server.drain()
            assert asleep["now"] == 1
            await server.stop()
            assert asleep["now"] == 0
            assert await wire.ended()


async def test_a_stopping_server_answers_until_it_closes_its_port() -> None:
    """A blocking query delays the stop, but the server must still serve others."""
    asleep = {"now": 0}
    request_pipeline = RequestPipeline(make_facade(), Router([_blocking(asleep)]))
    async with (
        serving(make_facade(), request_pipeline=request_pipeline) as server,
        connect(server.port) as waiting,
    ):
        server.drain_s = 60.0
        await waiting.send(GET)
        await until(lambda: asleep["now"] == 1, seconds=5)
        async with asyncio.TaskGroup() as group:
            draining = group.create_task(server.drain())
            await asyncio.sleep(0)
            async with connect(server.port) as wire:
                answer = await wire.request(b"GET /v1/awake HTTP/1.1\r\nHost: x\r\n\r\n")
            assert (answer.status, draining.done()) == (200, False)
            draining.cancel()


async def test_a_client_over_its_connection_limit_gets_429(serve: Any) -> None:
    config = AgentConfig(limits=LimitsConfig(http_max_conns_per_client=2))
    server: HttpServer = await serve(config=config)
    async with connect(server.port) as first, connect(server.port) as second:
        assert (await first.request(GET)).status == 404
        assert (await second.request(GET)).status == 404
        async with connect(server.port) as third:
            answer = await third.request(GET)
            assert answer.status == 429
            assert answer.header("Retry-After") == "1"
            assert answer.body == (
                b"Too many connections from this address: 3 are open, the limit is 2 "
                b"(limits.http_max_conns_per_client)"
            )
            assert await third.ended()
        assert (await first.request(GET)).status == 404
    await until(lambda: server.limit.counts["127.0.0.1"] == 0, seconds=5)
    async with connect(server.port) as again:
        assert (await again.request(GET)).status == 404


async def test_one_program_may_have_hundreds_of_blocking_reads(server: HttpServer) -> None:
    async with AsyncExitStack() as stack:
        writer, *readers = [
            await stack.enter_async_context(connect(server.port)) for _ in range(251)
        ]
        await writer.request(PUT + b"Content-Length: 3\r\n\r\nold")
        index = (await writer.request(GET)).header("X-Consul-Index")
        blocking = GET.replace(b"?raw", f"?raw&index={index}".encode())
        answers = asyncio.gather(*(reader.request(blocking) for reader in readers))
        await until(lambda: server.limit.counts["127.0.0.1"] == 251, seconds=30)
        await writer.request(PUT + b"Content-Length: 3\r\n\r\nnew")
        assert {answer.body for answer in await answers} == {b"new"}


def test_connections_are_counted_by_address() -> None:
    limit = ConnectionLimit(1)
    assert [limit.enter("a"), limit.enter("a"), limit.enter("b"), limit.enter("")] == [0, 2, 0, 0]
    limit.leave("a")
    limit.leave("a")
    limit.leave("")
    assert (limit.counts["a"], limit.enter("a")) == (0, 0)
    limit.maximum = 0
    assert limit.enter("a") == 0


@pytest.mark.parametrize(
    ("begun", "limit"),
    [
        (b"", "head_s"),
        (b"GET /v1/", "head_s"),
        (PUT + b"Content-Length: 9\r\n\r\nab", "body_s"),
        (GET, "idle_s"),
    ],
)
async def test_slow_clients_are_disconnected(serve: Any, begun: bytes, limit: str) -> None:
    deadlines = Deadlines(head_s=3600, body_s=3600, idle_s=3600, sweep_s=0.02)
    setattr(deadlines, limit, 0.05)
    server: HttpServer = await serve(server={"deadlines": deadlines})
    async with connect(server.port) as wire, asyncio.timeout(30):
        await wire.send(begun)
        if begun == GET:
            assert (await wire.response()).status == 404
        assert await wire.ended()


async def test_a_slow_head_is_disconnected(serve: Any) -> None:
    """Single bytes do not extend the deadline."""
    server: HttpServer = await serve(server={"deadlines": Deadlines(head_s=0.2, sweep_s=0.02)})
    async with connect(server.port) as wire:
        sent = await drip(wire, b"GET /v1/kv/a?" + b"x" * 1000)
        assert 0 < sent < 1000


async def test_a_slow_body_is_disconnected(serve: Any) -> None:
    deadlines = Deadlines(body_s=0.2, sweep_s=0.02)
    server: HttpServer = await serve(server={"deadlines": deadlines})
    async with connect(server.port) as wire:
        await wire.send(PUT + b"Content-Length: 1000\r\n\r\n")
        sent = await drip(wire, b"x" * 1000)
        assert 0 < sent < 1000
    async with connect(server.port) as wire:
        assert (await wire.request(GET)).status == 404


async def drip(wire: Any, data: bytes) -> int:
    """Send a byte every few ms until the server closes. Return the number of bytes sent."""
    for sent, byte in enumerate(data):
        try:
            async with asyncio.timeout(0.005):
                if await wire.ended():
                    return sent
        except TimeoutError:
            """The server still listens."""
        try:
            await wire.send(bytes([byte]))
        except ConnectionError:
            return sent
    return len(data)


def test_the_deadline_of_a_body_grows_with_its_size() -> None:
    deadlines = Deadlines(body_s=30, body_bytes_per_s=1000)
    assert deadlines.of_next_part(100, 1000, 101) == 131  # fast enough: 30 s from now
    assert deadlines.of_next_part(100, 2000, 131) == 132  # too slow: the lead is used up
    assert deadlines.of_next_part(100, 1, 129) == 130.001
    assert deadlines.of_next_part(100, 2, 130) == 130.002


async def test_a_client_that_does_not_read_is_disconnected(serve: Any) -> None:
    deadlines = Deadlines(response_s=0.2, sweep_s=0.02)
    server: HttpServer = await serve(server={"deadlines": deadlines})
    async with connect(server.port) as wire:
        value = b"x" * 500_000
        head = PUT + b"Content-Length: %d\r\n\r\n" % len(value)
        assert (await wire.request(head + value)).body == b"true"
    with socket.create_connection(("127.0.0.1", server.port)) as deaf:
        deaf.setblocking(False)
        await asyncio.get_running_loop().sock_sendall(deaf, GET * 30)
        await until(lambda: server.limit.counts["127.0.0.1"] == 1, seconds=5)
        await until(lambda: server.limit.counts["127.0.0.1"] == 0, seconds=5)
        await until(lambda: not server.state.tasks, seconds=5)


async def test_a_client_that_reads_slowly_gets_the_whole_response(serve: Any) -> None:
    """The client must read some of the response before each deadline, not all of it."""
    deadlines = Deadlines(response_s=1.0, sweep_s=3600)  # the test sweeps, on its own clock
    server: HttpServer = await serve(server={"deadlines": deadlines})
    async with connect(server.port) as wire:
        value = b"x" * 500_000
        head = PUT + b"Content-Length: %d\r\n\r\n" % len(value)
        assert (await wire.request(head + value)).body == b"true"
    loop = asyncio.get_running_loop()
    received = 0
    started_s = now_s = loop.time()
    with socket.create_connection(("127.0.0.1", server.port)) as slow:
        slow.setblocking(False)
        await loop.sock_sendall(slow, GET * 29 + GET.replace(b"\r\n\r\n", CLOSE))
        while piece := await loop.sock_recv(slow, 200_000):
            received += len(piece)
            await asyncio.sleep(0)  # lets the server write
            now_s += 0.02
            for connection in list(server.state.connections):
                connection.close_if_expired(now_s)  # type: ignore[union-attr]
    assert received > 30 * 500_000
    assert now_s - started_s > deadlines.response_s


async def test_a_header_line_for_every_few_bytes_is_431(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        await wire.send(b"GET / HTTP/1.1\r\n" + b"a:b\r\n" * 50_000)
        assert (await wire.response()).status == 431
    async with connect(server.port) as wire:
        lines = b"X-Pad: b\r\n" * 900
        assert (
            await wire.request(GET.replace(b"\r\n\r\n", b"\r\n" + lines + b"\r\n"))
        ).status == 404


async def test_a_handler_may_take_longer_than_any_deadline(serve: Any) -> None:
    asleep = {"now": 0}
    request_pipeline = RequestPipeline(make_facade(), Router([_blocking(asleep)]))
    server: HttpServer = await serve(server={"request_pipeline": request_pipeline})
    async with connect(server.port) as wire:
        await wire.send(GET)
        await until(lambda: asleep["now"] == 1, seconds=5)
        connection = next(iter(server.state.connections))
        assert connection.deadline_s == 0.0  # type: ignore[union-attr]


async def test_a_unix_socket_has_the_configured_mode(tmp_path: Path) -> None:
    path = tmp_path / "http.sock"
    config = AgentConfig(
        addresses=Addresses(http=f"unix://{path}"), unix_sockets=UnixSockets(mode="0640")
    )
    local = SimpleNamespace(services={}, checks={})
    for _ in range(2):  # the second server replaces the socket of an ended process
        facade = make_facade(config=config, local=local)
        server = HttpServer(facade)
        await server.start()
        try:
            assert path.stat().st_mode & 0o777 == 0o640
            transport = httpx.AsyncHTTPTransport(uds=str(path))
            async with httpx.AsyncClient(transport=transport, base_url="http://x") as session:
                assert (await session.get("/v1/status/leader")).status_code == 200
        finally:
            await server.stop()
        assert not path.exists()
        left = socket.socket(socket.AF_UNIX)
        left.bind(str(path))
        left.close()


async def test_an_existing_file_is_not_replaced_by_a_unix_socket(tmp_path: Path) -> None:
    path = tmp_path / "http.sock"
    path.write_text("mine")
    server = HttpServer(make_facade(), listeners=[ListenAddress(f"unix://{path}")])
    with pytest.raises(ConfigError, match=r"cannot listen on unix://"):
        await server.start()
    assert path.read_text() == "mine"


async def test_a_port_in_use_is_reported_and_nothing_stays_open() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        server = HttpServer(
            make_facade(),
            listeners=[ListenAddress("127.0.0.1", 0), ListenAddress("127.0.0.1", port)],
        )
        with pytest.raises(ConfigError) as caught:
            await server.start()
        assert str(caught.value) == (
            f"ports.http: cannot listen on 127.0.0.1:{port}: the port is taken; "
            "stop the other program or choose another port"
        )
        with pytest.raises(OSError, match=r"refused|failed"):
            await asyncio.open_connection("127.0.0.1", server.port)


def test_every_configured_address_is_listened_on() -> None:
    config = AgentConfig(client_addr="127.0.0.1 ::1", ports=Ports(http=8500, https=8501))
    assert configured_listeners(config) == [
        ListenAddress("127.0.0.1", 8500),
        ListenAddress("::1", 8500),
        ListenAddress("127.0.0.1", 8501, tls=True),
        ListenAddress("::1", 8501, tls=True),
    ]


@pytest.fixture
def certificate(tmp_path: Path) -> Path:
    """A self-signed certificate for 127.0.0.1. Its key is `key.pem` in the same directory."""
    key = tmp_path / "key.pem"
    path = tmp_path / "cert.pem"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    subject = ["-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1"]
    files = ["-keyout", str(key), "-out", str(path)]
    subprocess.run([*command.split(), *subject, *files], check=True, capture_output=True)
    return path


async def test_https(certificate: Path) -> None:
    key = certificate.with_name("key.pem")
    config = config_of({"cert_file": str(certificate), "key_file": str(key)})
    server = HttpServer(
        make_facade(config=config), listeners=[ListenAddress("127.0.0.1", 0, tls=True)]
    )
    await server.start()
    try:
        trusted = ssl.create_default_context(cafile=str(certificate))
        async with httpx.AsyncClient(verify=trusted) as session:
            answer = await session.get(f"https://127.0.0.1:{server.port}/v1/status/leader")
        assert answer.json() == "127.0.0.1:8300"
    finally:
        await server.stop()


async def test_https_for_a_client_that_connects_before_the_server_starts(certificate: Path) -> None:
    port = free_ports(1)[0]
    files = {"cert_file": str(certificate), "key_file": str(certificate.with_name("key.pem"))}
    config = config_of({**files, "ports": {"http": -1, "https": port}})
    with early_sockets(config) as sockets:
        client = socket.create_connection(("127.0.0.1", port), 10)
        server = HttpServer(make_facade(config=config), sockets=sockets)
        await server.start()
        try:
            trusted = ssl.create_default_context(cafile=str(certificate))
            with await asyncio.to_thread(
                trusted.wrap_socket, client, server_hostname="localhost"
            ) as wire:
                await asyncio.to_thread(wire.sendall, b"GET /v1/status/leader HTTP/1.0\r\n\r\n")
                assert (await asyncio.to_thread(wire.recv, 1000)).startswith(b"HTTP/1.1 200")
        finally:
            await server.stop()


async def test_https_without_a_certificate_rejects_only_handshakes() -> None:
    """Test servers of client libraries are configured like this and use the plain port."""
    listeners = [ListenAddress("127.0.0.1", 0), ListenAddress("127.0.0.1", 0, tls=True)]
    server = HttpServer(make_facade(), listeners=listeners)
    await server.start()
    try:
        plain, tls = (int(port) for _, port in server.addresses)
        async with connect(plain) as wire:
            assert (await wire.request(GET)).status == 404
        with pytest.raises((ssl.SSLError, ConnectionError)):
            await asyncio.open_connection("127.0.0.1", tls, ssl=ssl.create_default_context())
    finally:
        await server.stop()


def test_engines_are_tested_with_the_longest_key_and_value() -> None:
    assert URL.maximum < sizes.KEY_BYTES
    assert LimitsConfig().kv_max_value_size < sizes.VALUE_BYTES

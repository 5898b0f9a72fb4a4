"""The API runs on uvicorn and Starlette, without the gaps in `registry/http/connections/DESIGN.md`.

`test_connections.py` has upgrades, sizes, deadlines, disconnects, HTTP/1.0 and the order of errors.
"""

import asyncio
import logging
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import nullcontext
from contextvars import ContextVar
from typing import Any
from unittest.mock import Mock

import pytest
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
from uvicorn.server import ServerState

from registry.http.api import ApiRequest, ApiResponse, Routes, json_response
from registry.http.connections.deadlines import Deadlines
from registry.http.connections.protocol import PIPELINED_MAX
from registry.http.operations import Parameter
from registry.http.server import HttpServer
from registry.testing.ports import free_ports
from support.access.secure_agents import config_of
from support.http_api.wire import connect
from support.timing.waiting import until


def request(line: str, *headers: str, body: str = "") -> bytes:
    length = [f"Content-Length: {len(body.encode())}"] if body else []
    return "\r\n".join([f"{line} HTTP/1.1", "Host: x", *headers, *length, "", body]).encode()


@pytest.fixture
def echo(server: HttpServer) -> HttpServer:
    """A server whose `PUT /echo` returns what its handler sees."""
    routes = Routes()
    was_used = ContextVar("was_used", default=False)

    @routes.put("/echo", Parameter("q", "Any text."))
    async def show(request: ApiRequest) -> ApiResponse:
        body = (await request.body()).decode()
        seen = {
            **request.headers,
            "body": body,
            "q": request.query.get("q"),
            "used": was_used.get(),
        }
        was_used.set(True)
        return json_response(seen)

    server.request_pipeline.router.include(routes)
    return server


async def test_uvicorn_has_the_attributes_that_we_rely_on(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        await wire.request(request("GET /v1/kv/a"))
        (ours,) = server.state.connections
    assert isinstance(ours, HttpToolsProtocol)
    stock = HttpToolsProtocol(ours.config, ServerState(), {})
    stock._start_asgi_task = start = Mock()
    stock.connection_made(Mock(get_extra_info=lambda name: None))
    stock.data_received(request("GET /"))
    start.assert_called_once_with(stock.cycle, stock.app)
    assert stock.cycle.on_response == stock.on_response_complete
    assert stock.cycle.flow is stock.flow
    assert stock.cycle.scope["headers"] is stock.headers
    for owner, names in (
        (stock, "app client connections cycle flow headers loop parser scope tasks transport url"),
        (stock, "access_log"),
        (stock, "on_message_begin on_headers_complete on_body on_message_complete shutdown"),
        (stock.cycle, "body chunked_encoding disconnected expected_content_length keep_alive"),
        (stock.cycle, "message_event more_body receive response_complete response_started"),
        (stock.cycle, "scope send transport waiting_for_100_continue"),
        (stock.flow, "pause_reading resume_writing write_paused"),
        (stock.config, "app"),
    ):
        assert [name for name in names.split() if not hasattr(owner, name)] == []


@pytest.mark.slow
def test_the_agent_does_not_start_without_uvicorn() -> None:
    program = "import runpy, sys; sys.modules['uvicorn'] = None; "
    program += "runpy.run_module('registry', run_name='__main__')"
    names = ("http", "dns", "server", "serf-lan", "serf-wan")
    ports = [f"-{name}-port={port}" for name, port in zip(names, free_ports(5), strict=True)]
    command = [sys.executable, "-c", program, "agent", "-dev", *ports]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)
    assert ended.returncode != 0
    assert "uvicorn" in ended.stdout + ended.stderr


@pytest.mark.parametrize("prefix", ["", "http://x"])
async def test_a_number_sign_is_part_of_a_name(server: HttpServer, prefix: str) -> None:
    async with connect(server.port) as wire:
        for key in ("a", "a%23b"):
            await wire.request(request(f"PUT /v1/kv/{key}"))
        await wire.request(request(f"DELETE {prefix}/v1/kv/a#b"))
        assert (await wire.request(request("GET /v1/kv/?keys"))).body == b'["a"]'


async def test_a_client_cannot_choose_its_address(serve: Any) -> None:
    server = await serve(
        config=config_of({"http_config": {"allow_write_http_from": ["10.0.0.0/8"]}})
    )
    async with connect(server.port) as wire:
        response = await wire.request(request("PUT /v1/kv/a", "X-Forwarded-For: 10.0.0.1"))
    assert response.status == 403


async def test_a_request_inherits_no_context_variables(echo: HttpServer) -> None:
    async with connect(echo.port) as wire:
        await wire.send(request("PUT /echo") * 2)
        for _ in range(2):
            assert b'"used":false' in (await wire.response()).body


async def test_a_trailer_sets_no_token_and_offers_no_upgrade(echo: HttpServer) -> None:
    end = b"0\r\nX-Consul-Token: secret\r\nConnection: upgrade\r\nUpgrade: h2c\r\n\r\n"
    async with connect(echo.port) as wire:
        for _ in range(2):
            response = await wire.request(request("PUT /echo", "Transfer-Encoding: chunked") + end)
            assert (response.status, b"secret" in response.body) == (200, False)


async def test_header_names_keep_their_spelling(serve: Any) -> None:
    headers = {"X-myOWN": "a\x01b", "no name": "c"}
    server = await serve(config=config_of({"http_config": {"response_headers": headers}}))
    expected = {"X-Consul-Index", "X-Consul-Default-ACL-Policy", "X-myOWN", "Date"}
    async with connect(server.port) as wire:
        for path in ["kv/a"] * 3 + ["snapshot"]:
            response = await wire.request(request(f"GET /v1/{path}"))
            assert expected <= set(response.names)
            assert not any(name.islower() for name in response.names)
            assert response.header("X-myOWN") == "a b"


async def test_one_packet_queues_few_requests(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        await wire.request(request("GET /v1/kv/a"))
        (connection,) = server.state.connections
        connection.data_received(request("GET /v1/kv/a?index=1") * 5000)
        assert len(connection._queue) == PIPELINED_MAX + 1


async def test_a_body_of_many_chunks_and_its_successor_run_once(echo: HttpServer) -> None:
    chunked = request("PUT /echo", "Transfer-Encoding: chunked") + b"1\r\na\r\n" * 5000
    async with connect(echo.port) as wire:
        await wire.send(b"\r\n" * 1100 + chunked + b"0\r\n\r\n" + request("GET /none"))
        assert b'"%b"' % (b"a" * 5000) in (await wire.response()).body
        assert (await wire.response()).status == 404


async def test_an_absolute_target_names_the_host(echo: HttpServer) -> None:
    async with connect(echo.port) as wire:
        response = await wire.request(request("PUT http://localhost/echo"))
    assert b'"host":"localhost"' in response.body


async def test_a_refused_body_earns_no_time(serve: Any) -> None:
    server = await serve(server={"deadlines": Deadlines(body_s=3600, idle_s=100)})
    async with connect(server.port) as wire:
        refusal = await wire.request(request("PUT /v1/kv/a", "Content-Length: 999999999"))
        assert refusal.status == 413
        (connection,) = server.state.connections
        connection.data_received(bytes(1_000_000))
        connection.close_if_expired(asyncio.get_running_loop().time() + 101)
        assert connection.transport.is_closing()


@pytest.mark.parametrize("line", ["PUT /v1/kv/a", "GET /v1/catalog/nodes"])
async def test_a_request_from_netcat_is_answered(server: HttpServer, line: str) -> None:
    async with connect(server.port) as wire:
        wire.writer.write(request(line))
        wire.writer.write_eof()
        assert (await wire.response()).status == 200
        assert await wire.ended()


async def test_the_access_log_is_left_to_other_servers_in_the_process(
    serve: Any, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    access = logging.getLogger("uvicorn.access")
    caplog.set_level(logging.INFO, access.name)
    monkeypatch.setattr(access, "handlers", [caplog.handler])
    server = await serve()
    async with connect(server.port) as wire:
        await wire.request(request("GET /v1/kv/a?token=hush"))
    access.info("a request of another server")
    assert "another server" in caplog.text
    assert "hush" not in caplog.text


async def test_a_failure_outside_a_handler_gets_500_and_ends_the_connection(
    server: HttpServer, caplog: pytest.LogCaptureFixture
) -> None:
    server.application.routes.insert(0, Mock(matches=Mock(side_effect=ValueError("broken"))))
    async with connect(server.port) as wire:
        response = await wire.request(request("GET /v1/kv/a"))
        assert (response.status, response.body) == (500, b"Internal Server Error")
        assert await wire.ended()
    assert "Request failed: path=/v1/kv/a" in caplog.text


async def test_bad_requests_and_a_stop_leave_the_log_quiet(
    server: HttpServer, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.clear()
    async with connect(server.port) as wire:
        await wire.request(request("GET /v1/kv/a", "Connection: upgrade", "Upgrade: h2c"))
        assert b"percent-encode" in (await wire.request(request("GET /\x7f"))).body
    async with connect(server.port) as stream, connect(server.port) as blocking:
        await stream.send(request("GET /v1/stream?topic=key:a"))
        assert (await stream.response(head_only=True)).status == 200
        await blocking.send(request("GET /v1/kv/a?index=1"))
        await until(lambda: len(server.state.tasks) == 2)
        server.drain_s = 0.01
        await server.drain()
        await stream.reader.readuntil(b"0\r\n\r\n")
        await server.stop()
        assert await blocking.ended()
    assert not [each for each in caplog.records if each.levelno >= logging.WARNING]


@pytest.mark.parametrize("packet_bytes", [1, 7, 1000])
async def test_a_target_may_have_non_ascii_bytes(echo: HttpServer, packet_bytes: int) -> None:
    sent = request("PUT /echo?q=中文", "A: 维护", body="GET /é") * 2
    async with connect(echo.port) as wire:
        await wire.request(request("PUT /v1/kv/中", body="1"))
        assert (await wire.request(request("GET /v1/kv/%E4%B8%AD?raw"))).body == b"1"
        (connection,) = echo.state.connections
        for start in range(0, len(sent), packet_bytes):
            connection.data_received(sent[start : start + packet_bytes])
        for _ in range(2):
            seen = (await wire.response()).body.decode()
            assert '"a":"维护"' in seen
            assert '"body":"GET /é","q":"中文"' in seen


@pytest.mark.parametrize("is_cut", [False, True])
async def test_an_http_1_0_client_can_tell_a_cut_stream(server: HttpServer, is_cut: bool) -> None:
    routes = Routes()
    has_begun = asyncio.Event()

    async def parts() -> AsyncIterator[bytes]:
        yield b"first"
        await has_begun.wait()
        if is_cut:
            raise OSError("planted")
        yield b"last"

    @routes.get("/download")
    async def download(request: ApiRequest) -> ApiResponse:
        return ApiResponse(200, stream=parts())

    server.request_pipeline.router.include(routes)
    async with connect(server.port) as wire:
        wire.writer.write(b"GET /download HTTP/1.0\r\n\r\n")
        await wire.reader.readuntil(b"first")
        has_begun.set()
        with pytest.raises(ConnectionResetError) if is_cut else nullcontext():
            assert await wire.reader.read() == b"last"


async def test_a_bare_line_feed_is_refused_with_the_remedy(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        response = await wire.request(b"GET /v1/status/leader HTTP/1.0\n\n")
    assert (response.status, response.body) == (400, b"400 Bad Request: end each line with CRLF")

"""What the application does itself when uvicorn's own protocol class reads the connections."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from uvicorn.protocols.http.h11_impl import H11Protocol

from registry.config.values import AgentConfig, HttpConfig
from registry.http.server import HttpServer
from support.timing.waiting import until

BLOCKING = b"GET /v1/kv/a?index=1 HTTP/1.1\r\nHost: a\r\n\r\n"


class Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.write, self.close, self._reader = writer.write, writer.close, reader

    async def until(self, end: bytes) -> bytes:
        async with asyncio.timeout(10):
            return await self._reader.readuntil(end)


@pytest.fixture
async def server(serve: Any) -> Any:
    given = HttpConfig(protocol="uvicorn", max_header_bytes=100_000)
    return await serve(config=AgentConfig(node_name="node1", http_config=given))


@pytest.fixture
async def connection(server: HttpServer) -> AsyncIterator[Connection]:
    connection = Connection(*await asyncio.open_connection("127.0.0.1", server.port))
    yield connection
    connection.close()


async def test_a_disconnect_cancels_a_blocking_read(
    server: HttpServer, connection: Connection
) -> None:
    connection.write(BLOCKING)
    await until(lambda: len(server.state.tasks) == 1)
    assert [type(each) for each in server.state.connections] == [H11Protocol]
    connection.close()
    await until(lambda: not server.state.tasks)


@pytest.mark.parametrize(
    ("head", "status"),
    [
        pytest.param(b"GET /%b HTTP/1.1\r\nHost: a" % (b"a" * 70_000), b"414", id="long URL"),
        pytest.param(b"GET / HTTP/1.1\r\nHost: a" + b"\r\nA: b" * 1000, b"431", id="many headers"),
        pytest.param(b"GET / HTTP/1.1\r\nHost: a\r\nA: " + b"b" * 100_000, b"431", id="long head"),
        pytest.param(b"GET / HTTP/1.1\r\nHost: a b", b"400", id="invalid host"),
        pytest.param(b"GET http://a/v1/status/leader HTTP/1.1\r\nHost: b", b"200", id="whole URL"),
        pytest.param(
            b"PUT /v1/kv/a HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 9999999",
            b"413",
            id="large body, which is not asked for",
        ),
    ],
)
async def test_heads_are_validated(connection: Connection, head: bytes, status: bytes) -> None:
    connection.write(head + b"\r\n\r\n")
    assert (await connection.until(b"\r\n")).split()[1] == status


async def test_a_stop_ends_streams_and_blocking_reads_without_errors(
    server: HttpServer, connection: Connection, caplog: pytest.LogCaptureFixture
) -> None:
    stream = Connection(*await asyncio.open_connection("127.0.0.1", server.port))
    stream.write(b"GET /v1/stream?topic=key:a HTTP/1.1\r\nHost: a\r\n\r\n")
    assert b" 200 " in await stream.until(b"\r\n\r\n")
    connection.write(BLOCKING)
    await until(lambda: len(server.state.tasks) == 2)
    server.drain_s = 0.01
    await server.drain()
    await stream.until(b"0\r\n\r\n")
    stream.close()
    await server.stop()
    assert b" 503 " in await connection.until(b"\r\n")
    assert not [each for each in caplog.records if each.levelname == "ERROR"]

"""The HTTP client of checks and watch handlers, against servers that send given bytes."""

import asyncio
import gzip
import socket
import ssl
import tracemalloc
import zlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from registry.agent.outbound.dialer import Dialer
from registry.agent.outbound.http_client import RequestFailed, Response, make_request, send
from registry.agent.outbound.output import OutputTail
from support.access.authorities import FileAuthority

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
MEMBERS = b"".join(gzip.compress(part, mtime=0) for part in (b"h", b"", b"i"))
EMPTY = OK + b"Content-Length: 0\r\n\r\n"


@asynccontextmanager
async def serving(
    *responses: bytes, closes: bool = True, endless: bytes = b""
) -> AsyncIterator[tuple[str, list[bytes]]]:
    """Answer with the responses in turn. Yields the address and the requests."""
    requests: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            head = await reader.readuntil(b"\r\n\r\n")
            length = head.partition(b"Content-Length: ")[2].partition(b"\r")[0]
            requests.append(head + await reader.readexactly(int(length or 0)))
            writer.write(responses[len(requests) - 1])
            while endless and not writer.is_closing():
                writer.write(endless)
                await writer.drain()
                await asyncio.sleep(0)
            if not closes:
                await reader.read()

    async with asyncio.TaskGroup() as group:
        server = await asyncio.start_server(
            lambda *streams: group.create_task(serve(*streams)), "127.0.0.1", 0
        )
        with closing(server):
            yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}", requests


async def fetch(
    url: str, method: str = "GET", body: bytes = b"", **headers: str
) -> tuple[int, str] | str:
    """Return the status and the end of the body, or the error."""
    response = Response(OutputTail(8))
    try:
        request = make_request(method, url, list(headers.items()), body)
        with closing(Dialer()) as dialer:
            await send(dialer, request, response, verify=False)
    except RequestFailed as error:
        return str(error)
    return response.code, response.body.text()


@pytest.mark.parametrize(
    "response",
    [
        OK + b"Content-Length: 2\r\n\r\nhi",
        OK + b"Content-Length: 2\r\n\r\nhi\nand more",
        OK + b"Content-Length: 2\r\n\r\nhi" + b"HTTP/1.1 500 No\r\nContent-Length: 1\r\n\r\n!",
        OK + b"Content-Length: 2\r\nContent-Length: 2\r\n\r\nhi",
        OK + b"Content-Length: 2\r\ncontent-length:2\r\n\r\nhi",
        OK + b"Served By: a\r\n b\r\nContent-Length: 2\r\n\r\nhi",
        b"HTTP/1.1  200  OK\r\nContent-Length: 2\r\n\r\nhi",
        pytest.param(OK + b"A: %b\r\nContent-Length: 2\r\n\r\nhi" % (b"a" * 2**20), id="large"),
        b"HTTP/1.0 200\nContent-Length: 2\n\nhi",
        b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n" + OK + b"Content-Length: 2\r\n\r\nhi",
        CHUNKED + b"1\r\nh\r\n1 \r\ni\r\n0\r\nTrailer: x\r\n\r\n",
    ],
)
async def test_a_response_ends_without_the_connection(response: bytes) -> None:
    async with serving(response, closes=False) as (address, _):
        assert await fetch(f"http://{address}") == (200, "hi")


@pytest.mark.parametrize(
    ("response", "outcome"),
    [
        (OK + b"\r\nhi", (200, "hi")),
        (OK + b"Content-Length:\r\n 2\r\n\r\nhi", (200, "hi")),
        (OK + b"Content-Encoding: gzip\r\n\r\n" + gzip.compress(b"hi", mtime=0), (200, "hi")),
        (OK + b"Content-Encoding: deflate\r\n\r\n" + zlib.compress(b"hi"), (200, "hi")),
        (OK + b"Content-Encoding: deflate\r\n\r\n" + zlib.compress(b"hi")[2:-4], (200, "hi")),
        (OK + b"Content-Encoding: gzip\r\n\r\n" + MEMBERS, (200, "hi")),
        (b"HTTP/1.1 302 Found\r\n\r\nnowhere", (302, "nowhere")),
        (OK, "EOF"),
        (OK + b"Content-Length: 3\r\n\r\nhi", "EOF"),
        (CHUNKED + b"2\r\nhi\r\n", "EOF"),
    ],
)
async def test_a_response_ends_with_the_connection(response: bytes, outcome: object) -> None:
    async with serving(response) as (address, _):
        assert await fetch(f"http://{address}") == outcome


async def test_the_response_to_head_has_no_body() -> None:
    async with serving(OK + b"Content-Length: 9\r\n\r\n", closes=False) as (address, _):
        assert await fetch(f"http://{address}", "HEAD") == (200, "")


@pytest.mark.parametrize(
    ("start", "endless", "limit"),
    [
        (OK + b"A: ", b"a" * 16, "10485760 bytes"),
        (b"", b"HTTP/1.1 100 Continue\r\n\r\n", "20000 lines"),
        (CHUNKED + b"1;", b"a", "102400 bytes"),
        (CHUNKED + b"0\r\nA: ", b"a", "102400 bytes"),
    ],
)
async def test_only_a_body_may_be_endless(start: bytes, endless: bytes, limit: str) -> None:
    async with serving(start, endless=endless * 4096) as (address, _):
        assert await fetch(f"http://{address}") == f"server response headers exceeded {limit}"


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (b"SSH-2.0-OpenSSH\r\n", "status line"),
        (b"\x15\x03\x03", "status line"),
        (OK + b"healthy\r\n\r\n", "no colon"),
        (OK + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nhi", "Content-Length"),
        (OK + b"Content-Length: two\r\n\r\nhi", "Content-Length"),
    ],
)
async def test_a_malformed_response_gives_its_reason(response: bytes, reason: str) -> None:
    async with serving(response) as (address, _):
        assert reason in await fetch(f"http://{address}")


def test_header_values_are_trimmed_and_sent_in_utf8() -> None:
    request = make_request("GET", "http://:81", [("Team", " K\xf6ln "), ("Host", "")], b"")
    assert request.encoded.endswith(b"Host: localhost:81\r\nTeam: K\xc3\xb6ln\r\n\r\n")


async def test_a_compressed_body_is_never_whole_in_memory() -> None:
    bomb = gzip.compress(bytes(16 << 20) + b"the end.", 1)
    async with serving(OK + b"Content-Encoding: gzip\r\n\r\n" + bomb) as (address, _):
        tracemalloc.start()
        try:
            assert await fetch(f"http://{address}") == (200, "the end.")
            assert tracemalloc.get_traced_memory()[1] < 8 << 20
        finally:
            tracemalloc.stop()


async def test_a_long_response_over_tls_is_complete(tmp_path: Path) -> None:
    """The server closes without a TLS alert while the client pauses to expand the body."""
    files = FileAuthority(tmp_path).issue("localhost")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files["cert_file"], files["key_file"])
    body = gzip.compress(bytes(3 << 20) + b"the end.", 0)

    def serve() -> None:
        with context.wrap_socket(listener.accept()[0], server_side=True) as sock:
            sock.recv(4096)
            sock.sendall(OK + b"Content-Encoding: gzip\r\n\r\n" + body)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        outcome, _ = await asyncio.gather(fetch(url), asyncio.to_thread(serve))
    assert outcome == (200, "the end.")


async def test_a_connection_that_ends_with_the_handshake(monkeypatch: pytest.MonkeyPatch) -> None:
    """`start_tls` returns None if the connection is lost before the waiting task runs again."""
    monkeypatch.setattr(asyncio.get_running_loop(), "start_tls", AsyncMock(return_value=None))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        outcome = await fetch(f"https://127.0.0.1:{listener.getsockname()[1]}")
    assert str(outcome).endswith("EOF")


@pytest.mark.parametrize(
    ("url", "start"),
    [
        ("http://web", "GET / HTTP/1.1\r\nHost: web\r\n"),
        ("https://Web:443?a", "GET /?a HTTP/1.1\r\nHost: web\r\n"),
        ("http://[::1]:81//a/../b#c", "GET //a/../b HTTP/1.1\r\nHost: [::1]:81\r\n"),
        ("http://\xe4.test/%41 \xe4?{ }", "GET /%41%20%C3%A4?{%20} HTTP/1.1\r\nHost: xn--4ca.test"),
        ("http://u%40:p@web", "GET / HTTP/1.1\r\nHost: web\r\nAuthorization: Basic dUA6cA==\r\n"),
    ],
)
def test_the_url_in_a_request(url: str, start: str) -> None:
    assert make_request("GET", url, [], b"").encoded.decode().startswith(start)


@pytest.mark.parametrize(
    ("code", "method", "then"),
    [
        (301, "POST", "GET"),
        (301, "PUT", "PUT"),
        (302, "PUT", "GET"),
        (303, "POST", "GET"),
        (307, "POST", "POST"),
        (308, "POST", "POST"),
    ],
)
async def test_the_method_after_a_redirect(code: int, method: str, then: str) -> None:
    async with serving(b"HTTP/1.1 %d X\r\nLocation: c?d\r\n\r\n" % code, EMPTY) as (address, seen):
        assert await fetch(f"http://{address}/a/b", method, b"data", Authorization="s3") == (
            200,
            "",
        )
    assert seen[1].startswith(f"{then} /a/c?d HTTP/1.1".encode())
    assert seen[1].endswith(b"data") == (then == method)
    assert b"Authorization: s3" in seen[1]


async def test_a_cookie_follows_a_redirect_on_the_same_server() -> None:
    async with serving(b"HTTP/1.1 302 Found\r\nLocation: /b\r\n\r\n", EMPTY) as (address, seen):
        await fetch(f"http://{address}", Cookie="s3")
    assert b"Cookie: s3" in seen[1]


async def test_only_our_own_headers_follow_a_redirect_to_another_server() -> None:
    given = [("Host", "web"), ("X-Api-Key", "s3"), ("Probe", "s3"), ("user-agent", "s3")]
    async with serving(b"HTTP/1.1 302 Found\r\nLocation: /\r\n\r\n", EMPTY) as (other, seen):
        moved = f"HTTP/1.1 302 Found\r\nLocation: http://{other}/\r\n\r\n".encode()
        async with serving(moved) as (address, first):
            url = f"http://u:p@{address}"
            request = make_request("POST", url, given, b"s3", defaults=[("User-Agent", "ours")])
            await send(Dialer(), request, Response(OutputTail(8)), verify=True)
    assert b"ours" not in first[0]
    assert seen == [f"GET / HTTP/1.1\r\nHost: {other}\r\nUser-Agent: ours\r\n\r\n".encode()] * 2


@pytest.mark.parametrize(("code", "method"), [(301, "PUT"), (302, "GET"), (307, "POST")])
async def test_a_body_does_not_follow_a_redirect_to_another_server(code: int, method: str) -> None:
    async with serving(EMPTY) as (other, seen):
        moved = f"HTTP/1.1 {code} X\r\nLocation: http://{other}/\r\n\r\n".encode()
        async with serving(moved) as (address, _):
            error = await fetch(f"http://{address}", method, b"s3")
    assert f"redirected to http://{other}" in error
    assert seen == []


async def test_a_check_sends_what_consul_sends() -> None:
    async with serving(b"HTTP/1.1 301 X\r\nLocation: /b\r\n\r\n", EMPTY) as (address, seen):
        request = make_request("PUT", f"http://u:p@{address}", [("Authorization", "s3")], b"")
        await send(Dialer(), request, Response(OutputTail(8)), verify=True, is_check=True)
    assert seen[1] == f"GET /b HTTP/1.1\r\nHost: {address}\r\nAuthorization: s3\r\n\r\n".encode()

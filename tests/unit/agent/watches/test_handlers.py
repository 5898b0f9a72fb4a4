"""Built-in watch handlers, tested with real programs and a real endpoint."""

import asyncio
import json
import logging
import shlex
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from registry.agent.outbound.dialer import Dialer
from registry.agent.watches.handlers import (
    ExecHandler,
    HttpHandler,
    builtin_watch_handlers,
    handler_key,
)
from registry.agent.watches.status import HandlerFailed
from registry.values.definitions import WatchDefinition

LOGGER = "registry.agent"
KINDS = {kind.key: kind for kind in builtin_watch_handlers()}


def shell(text: str) -> WatchDefinition:
    return WatchDefinition(type="nodes", handler=text)


async def call(definition: WatchDefinition, index: int, data: bytes) -> None:
    await KINDS[handler_key(definition)].create({}, definition)(index, data)


async def test_a_program_reads_the_data_and_a_newline(tmp_path: Path) -> None:
    target = tmp_path / "got"
    script = tmp_path / "handler"
    script.write_text(
        f'#!/bin/sh\necho "$CONSUL_INDEX $REGISTRY_INDEX $1" > {target}\ncat >> {target}\n'
    )
    script.chmod(0o755)
    definition = WatchDefinition(type="nodes", args=(str(script), "$HOME"))
    await call(definition, 42, b'[{"Node":"n1"}]')
    assert target.read_bytes() == b'42 42 $HOME\n[{"Node":"n1"}]\n'


async def test_the_old_form_is_run_by_a_shell(tmp_path: Path) -> None:
    target = tmp_path / "got"
    await call(shell(f"cat | tr a-z A-Z > {shlex.quote(str(target))}"), 1, b"null")
    assert target.read_text() == "NULL\n"


async def test_output_is_logged_at_debug(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.DEBUG, LOGGER):
        await call(shell("head -c 5000 /dev/zero | tr '\\0' x; echo last >&2"), 1, b"1")
    assert "Captured 4096 of 5005 bytes" in caplog.text
    assert "xlast\n" in caplog.text


@pytest.mark.parametrize(
    ("definition", "text"),
    [
        (WatchDefinition(type="nodes", args=("/no/such",)), "no such file or directory"),
        (shell("exit 3"), "exit status 3"),
        (shell("echo no config; false"), "standard output is logged only with log_level debug"),
        (shell("kill -9 $$"), "killed by signal 9"),
        (shell("seq 2 >&2; seq 5000; false"), r"stderr='1\n2'"),
        (shell("seq 50000 >&2; false"), r"49999\n50000'"),
    ],
)
async def test_a_program_that_fails_says_why(definition: WatchDefinition, text: str) -> None:
    with pytest.raises(HandlerFailed) as caught:
        await call(definition, 1, b"1")
    assert text in f"{caught.value} {caught.value.details}"
    assert len(str(caught.value.details)) < 6000
    assert not caught.value.is_transient


async def test_a_program_need_not_read_its_input() -> None:
    await ExecHandler(("true",))(1, b"x" * 1_000_000)


async def test_a_program_may_exit_before_it_gets_its_input(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    start = asyncio.create_subprocess_exec

    async def start_and_wait_for_exit(*args: Any, **options: Any) -> asyncio.subprocess.Process:
        process = await start(*args, **options)
        assert process.stdin is not None
        async with asyncio.timeout(10):
            await process.wait()
            while not process.stdin.is_closing():  # noqa: ASYNC110 - there is no event for it
                await asyncio.sleep(0.001)
        return process

    monkeypatch.setattr(asyncio, "create_subprocess_exec", start_and_wait_for_exit)
    await ExecHandler(("true",))(1, b"x" * 1_000_000)


class Endpoint:
    """Answers every request with a status, and records the requests."""

    def __init__(self) -> None:
        self.status = "200 OK"
        self.hang = False
        self.requests: list[tuple[str, dict[str, str], bytes]] = []
        self.url = ""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
        headers = dict(line.lower().split(": ", 1) for line in head[1:] if line)
        body = await reader.readexactly(int(headers.get("content-length", "0")))
        self.requests.append((head[0], headers, body))
        if self.hang:
            await reader.read()
        writer.write(f"HTTP/1.1 {self.status}\r\nContent-Length: 5\r\n\r\nhello".encode())
        await writer.drain()
        writer.close()


@pytest.fixture
async def endpoint() -> AsyncIterator[Endpoint]:
    made = Endpoint()
    server = await asyncio.start_server(made.serve, "127.0.0.1", 0)
    made.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/hook"
    yield made
    server.close()


@pytest.fixture
async def dialer() -> AsyncIterator[Dialer]:
    made = Dialer()
    yield made
    made.close()


def http_handler(dialer: Dialer, url: str, **fields: object) -> HttpHandler:
    definition = WatchDefinition(type="nodes", http_path=url, **fields)  # type: ignore[arg-type]
    assert handler_key(definition) == "http_handler_config"
    handler = KINDS["http_handler_config"].create({}, definition)
    assert isinstance(handler, HttpHandler)
    handler.dialer = dialer
    return handler


async def test_an_endpoint_gets_the_data(
    endpoint: Endpoint, dialer: Dialer, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.DEBUG, LOGGER):
        await http_handler(dialer, endpoint.url, http_header={"X-Who": ["me"]})(7, b'{"a":1}')
    line, headers, body = endpoint.requests[0]
    assert line == "POST /hook HTTP/1.1"
    assert (headers["x-consul-index"], headers["x-who"]) == ("7", "me")
    assert json.loads(body) == {"a": 1}
    assert "output=hello" in caplog.text


@pytest.mark.parametrize(
    ("status", "is_transient"), [(404, False), (429, True), (500, False), (503, True)]
)
async def test_method_and_failures_of_an_endpoint(
    endpoint: Endpoint, dialer: Dialer, status: int, is_transient: bool
) -> None:
    endpoint.status = f"{status} No"
    with pytest.raises(HandlerFailed, match=f"HTTP status {status}") as caught:
        await http_handler(dialer, endpoint.url, http_method="PUT")(7, b"1")
    assert endpoint.requests[0][0].startswith("PUT ")
    assert caught.value.is_transient == is_transient


@pytest.mark.parametrize(
    ("status", "text"),
    [(301, "without the data"), (302, "without the data"), (307, "10 redirects")],
)
async def test_a_redirect_is_followed_only_with_the_data(
    endpoint: Endpoint, dialer: Dialer, status: int, text: str
) -> None:
    endpoint.status = f"{status} Moved\r\nLocation: /other"
    with pytest.raises(HandlerFailed, match=text):
        await http_handler(dialer, endpoint.url)(7, b"1")
    assert {body for _, _, body in endpoint.requests} == {b"1"}


async def test_an_endpoint_that_does_not_answer(endpoint: Endpoint, dialer: Dialer) -> None:
    endpoint.hang = True
    with pytest.raises(HandlerFailed, match="no answer within 500ms") as caught:
        await http_handler(dialer, endpoint.url, http_timeout_ns=500_000_000)(7, b"1")
    assert not caught.value.is_transient


async def test_a_host_that_drops_packets(dialer: Dialer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Dialer, "connect", lambda *_: asyncio.Future())
    with pytest.raises(HandlerFailed, match="no connection within 1ms") as caught:
        await http_handler(dialer, "http://127.0.0.1:9/", http_timeout_ns=1_000_000)(7, b"1")
    assert caught.value.is_transient


async def test_a_proxy_that_closes_the_connection(dialer: Dialer) -> None:
    async with await asyncio.start_server(lambda _, to: to.close(), "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        with pytest.raises(HandlerFailed) as caught:
            await http_handler(dialer, url)(7, b"1")
    assert caught.value.is_transient


@pytest.mark.parametrize(
    ("url", "is_transient"),
    [("http://127.0.0.1:9/", True), ("nonsense", False), ("http://", False)],
)
async def test_an_endpoint_that_cannot_be_reached(
    dialer: Dialer, url: str, is_transient: bool
) -> None:
    with pytest.raises(HandlerFailed) as caught:
        await http_handler(dialer, url)(7, b"1")
    assert caught.value.is_transient == is_transient


async def test_a_failure_does_not_show_the_key_of_a_webhook(endpoint, dialer, caplog):
    endpoint.status = "500 No"
    url = f"{endpoint.url}/T0/SEKRET"
    program = shell(f"echo cannot reach {url} >&2; false")
    for run in (lambda: http_handler(dialer, url)(1, b"1"), lambda: call(program, 1, b"1")):
        with caplog.at_level(logging.INFO, LOGGER), pytest.raises(HandlerFailed) as caught:
            await run()
        shown = f"{caught.value} {caught.value.details} {caplog.text}"
        assert "SEKRET" not in shown
        assert "127.0.0.1" in shown

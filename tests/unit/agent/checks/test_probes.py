"""HTTP and TCP checks against real servers on the loopback."""

import asyncio
import html
import json
import time
import timeit
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote_plus

import pytest

from registry.agent.checks import http, tcp
from registry.agent.checks.header_redaction import hide_secrets
from registry.agent.outbound.dialer import ClientTls, Dialer
from registry.agent.outbound.output import SearchedTail
from registry.hooks import CheckResult
from registry.values.definitions import CheckDefinition
from registry.values.text.durations import MILLISECOND, SECOND
from support.access.authorities import FileAuthority
from support.agents.probes import bound, run_once
from support.timing.waiting import until

CLOSED = "127.0.0.1:9"


@dataclass
class Target:
    """An HTTP server that answers by path and records the requests."""

    address: str = ""
    requests: list[tuple[str, dict[str, list[str]], bytes]] = field(default_factory=list)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            head = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
            headers: dict[str, list[str]] = {}
            for line in filter(None, head[1:]):
                name, _, value = line.partition(": ")
                headers.setdefault(name.lower(), []).append(value)
            body = await reader.readexactly(int(headers.get("content-length", ["0"])[0]))
            self.requests.append((head[0], headers, body))
            await self._answer(head[0].split()[1], writer)
        except asyncio.IncompleteReadError, ConnectionError:
            pass
        finally:
            writer.close()

    async def _answer(self, path: str, writer: asyncio.StreamWriter) -> None:
        if path == "/slow":
            await asyncio.sleep(60)
        if path == "/moved":
            writer.write(b"HTTP/1.1 302 Found\r\nLocation: /ok\r\nContent-Length: 0\r\n\r\n")
        elif path == "/loop":
            writer.write(b"HTTP/1.1 302 Found\r\nLocation: /loop\r\nContent-Length: 0\r\n\r\n")
        elif path.startswith("/to/"):
            writer.write(f"HTTP/1.1 302 Found\r\nLocation: http://{path[4:]}\r\n\r\n".encode())
        elif path == "/echo":
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n%a" % self.requests[-1][1])
        elif path == "/short":
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nbody")
        elif path == "/garbage":
            writer.write(b"what?\r\n\r\n")
        elif path == "/large":
            body = b"a" * 9000 + b"end"
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(body) + body)
        else:
            status = path.removeprefix("/status/") if path.startswith("/status/") else "200 OK"
            status = status.replace("_", " ")
            writer.write(f"HTTP/1.1 {status}\r\nContent-Length: 4\r\n\r\nbody".encode())
        await writer.drain()


@asynccontextmanager
async def http_target(**options: object) -> AsyncIterator[Target]:
    target = Target()
    server = await asyncio.start_server(target.serve, "127.0.0.1", 0, **options)  # type: ignore[arg-type]
    host, port = server.sockets[0].getsockname()[:2]
    target.address = f"{host}:{port}"
    try:
        yield target
    finally:
        server.close()


@pytest.fixture
async def dialer() -> AsyncIterator[Dialer]:
    made = Dialer()
    yield made
    made.close()


@pytest.fixture
async def target() -> AsyncIterator[Target]:
    async with http_target() as made:
        yield made


def http_runner(dialer: Dialer, url: str, **fields: object) -> http.HttpRunner:
    definition = CheckDefinition(id="c", http=url, interval_ns=SECOND, **fields)  # type: ignore[arg-type]
    return bound(http.HttpRunner(definition), dialer)


@pytest.mark.parametrize(
    ("status", "state"),
    [
        ("200_OK", "passing"),
        ("204_No_Content", "passing"),
        ("299_Fine", "passing"),
        ("429_Too_Many_Requests", "warning"),
        ("304_Not_Modified", "critical"),
        ("404_Not_Found", "critical"),
        ("500_Internal_Server_Error", "critical"),
    ],
)
async def test_http_status(dialer: Dialer, target: Target, status: str, state: str) -> None:
    url = f"http://{target.address}/status/{status}"
    result = await http_runner(dialer, url).run()
    assert result.status == state
    assert result.output.startswith(f"HTTP GET {url}: {status.replace('_', ' ')} Output: ")


@pytest.mark.parametrize(
    ("path", "codes", "text", "state", "shown"),
    [
        ("status/401_No", (200, 401), "", "passing", "401 No"),
        ("status/429_Busy", (429,), "", "passing", "429 Busy"),
        ("status/429_Busy", (200,), "UP", "warning", "429 Busy (expected 200)"),
        ("ok", (204, 401), "", "critical", "200 OK (expected 204 or 401)"),
        ("moved", (302,), "", "passing", "302 Found"),
        ("moved", (200,), "body", "passing", "200 OK"),
        ("ok", (), "Body", "critical", '200 OK (expected the text "Body")'),
        ("short", (), "body end", "critical", '200 OK (expected the text "body end")'),
        ("status/500_Bad", (), "body", "critical", "500 Bad"),
    ],
)
async def test_http_expects_a_status_or_a_text(
    dialer: Dialer, target: Target, path: str, codes: object, text: str, state: str, shown: str
) -> None:
    url = f"http://{target.address}/{path}"
    result = await http_runner(dialer, url, expect_status=codes, expect_text=text).run()
    assert result.status == state
    assert result.output.startswith(f"HTTP GET {url}: {shown} Output: ")


def test_a_text_is_found_across_pieces_and_before_the_kept_end() -> None:
    body = SearchedTail(2, b"ready")
    for piece in (b"is re", b"a", b"", b"dy and", b" more"):
        body.write(piece)
    assert (body.is_found, body.text()) == (True, "re")


@pytest.mark.parametrize("value", ["Bearer s3\n", " s3", "s3\x00", "s3\u00e4", "s3", "a=s3; b=1"])
async def test_no_output_has_a_credential_from_a_header(
    dialer: Dialer, target: Target, value: str
) -> None:
    url = f"http://{target.address}/echo"
    for name in ("Authorization", "X-Api-Key"):
        output = (await http_runner(dialer, url, header={name: (value,)}).run()).output
        assert "s3" not in output
        assert "xe4" not in output


async def test_an_echoed_key_is_hidden_whatever_its_header(dialer: Dialer, target: Target) -> None:
    header = {"X-Pw": ("hunter2",), "Host": ("web.example",), "X-Probe": ("true",)}
    result = await http_runner(dialer, f"http://{target.address}/echo", header=header).run()
    assert [value in result.output for (value,) in header.values()] == [False, True, True]


@pytest.mark.parametrize("key", ["wJal/K7MD", 'wJal"K7MD', "wJal\\<%41 &lt;+/K7MD"])
def test_an_escaped_key_is_hidden(key: str) -> None:
    as_json = json.dumps(key).replace("/", r"\/").replace("<", r"\u003C")
    for echo in (as_json, json.dumps(as_json), html.escape(as_json), quote_plus(key)):
        assert html.unescape(hide_secrets(echo, [key])).strip('\\"') == "hidden"
        assert hide_secrets(echo, ["another", "al"]) == echo


def test_a_mask_is_not_masked_again() -> None:
    """Otherwise a few dozen such values would enlarge the text to gigabytes."""
    assert hide_secrets("abcdabcd", ["abcd", "denh", "idhi"]) == "hiddenhidden"


def test_short_keys_cost_about_as_much_to_hide_as_long_keys() -> None:
    text = "k " * 2000 + r"\\\\. &amp;amp; %2541"

    def cost_s(prefix: str) -> float:
        keys = [f"{prefix}{number}" for number in range(64)]
        runs = timeit.repeat(lambda: hide_secrets(text, keys), timer=time.thread_time, number=1)
        return min(runs)

    assert cost_s("k") < 8 * cost_s("key-")


@pytest.mark.parametrize(("count", "shown"), [(64, "200 OK Output: body"), (65, "200 hidden")])
async def test_a_response_is_searched_only_for_a_limited_number_of_keys(
    dialer: Dialer, target: Target, count: int, shown: str
) -> None:
    header = {"X-Key": [f"key-{number}" for number in range(count)]}
    result = await http_runner(dialer, f"http://{target.address}/ok", header=header).run()
    assert (result.status, shown in result.output) == ("passing", True)


async def test_a_huge_reason_phrase_is_left_out(dialer: Dialer, target: Target) -> None:
    url = f"http://{target.address}/status/200_{'a' * 2000}"
    assert (await http_runner(dialer, url).run()).output.endswith(": 200  Output: body")


async def test_a_key_that_the_output_limit_cuts_is_hidden(dialer: Dialer, target: Target) -> None:
    header = {"X-Pin": ("s3" * 3000,)}
    result = await http_runner(dialer, f"http://{target.address}/echo", header=header).run()
    assert (result.status, "s3" in result.output) == ("passing", False)


async def test_a_failure_names_the_redirect_that_dropped_the_headers(
    dialer: Dialer, target: Target
) -> None:
    async def output(to: Target, **header: tuple[str]) -> str:
        url = f"http://{target.address}/to/{to.address}/status/401_No"
        return (await http_runner(dialer, url, header=header).run()).output

    async with http_target() as other:
        note = f"401 No (redirected to http://{other.address} without the check's headers"
        assert note in await output(other, Pin=("s3",))
        assert "401 No Output" in await output(other)
        assert "401 No Output" in await output(target, Pin=("s3",))


async def test_http_sends_method_headers_and_body(dialer: Dialer, target: Target) -> None:
    url = f"http://{target.address}/ok"
    runner = http_runner(
        dialer,
        url,
        method="POST",
        header={"X-Probe": ["one", "two"], "Host": ["web.example"], "user-agent": ["me"]},
        body="payload",
    )
    assert await runner.run() == CheckResult("passing", f"HTTP POST {url}: 200 OK Output: body")
    line, headers, body = target.requests[0]
    assert line == "POST /ok HTTP/1.1"
    assert body == b"payload"
    assert headers["x-probe"] == ["one", "two"]
    assert headers["host"] == ["web.example"]
    assert headers["user-agent"] == ["me"]


async def test_http_sends_the_method_as_written(dialer: Dialer, target: Target) -> None:
    await http_runner(dialer, f"http://{target.address}/ok", method="probe").run()
    assert target.requests[0][0] == "probe /ok HTTP/1.1"


async def test_http_default_headers(dialer: Dialer, target: Target) -> None:
    await http_runner(dialer, f"http://{target.address}/ok").run()
    headers = target.requests[0][1]
    assert headers["user-agent"] == ["Consul Health Check"]
    assert headers["accept"] == ["text/plain, text/*, */*"]


async def test_http_follows_redirects(dialer: Dialer, target: Target) -> None:
    result = await http_runner(dialer, f"http://{target.address}/moved").run()
    assert result.status == "passing"
    endless = await http_runner(dialer, f"http://{target.address}/loop").run()
    assert endless.status == "critical"
    assert endless.output.endswith(": stopped after 10 redirects")


async def test_http_keeps_the_end_of_a_long_answer(dialer: Dialer, target: Target) -> None:
    result = await http_runner(dialer, f"http://{target.address}/large").run()
    body = result.output.partition("Output: ")[2]
    assert len(body) == 4096
    assert body.endswith("aend")


async def test_http_connection_refused(dialer: Dialer) -> None:
    result = await http_runner(dialer, f"http://{CLOSED}/").run()
    reason = f"dial tcp {CLOSED}: connect: connection refused"
    assert result == CheckResult("critical", f'Get "http://{CLOSED}/": {reason}')


@pytest.mark.parametrize(
    ("url", "output"),
    [
        ("ftp://x/", 'Get "ftp://x/": unsupported protocol scheme "ftp"'),
        ("nonsense", 'Get "nonsense": unsupported protocol scheme ""'),
        ("h:80/", 'Get "h:80/": unsupported protocol scheme "h"'),
        ("::x", 'parse "::x": missing protocol scheme'),
        ("1.2.3.4:80/", 'parse "1.2.3.4:80/": first path segment in URL cannot contain colon'),
        ("http://x\n", 'parse "http://x\\n": net/url: invalid control character in URL'),
        (
            "http://no-such-host.invalid/",
            'Get "http://no-such-host.invalid/": dial tcp: lookup no-such-host.invalid: '
            "no such host",
        ),
    ],
)
async def test_http_reports_an_invalid_url(dialer: Dialer, url: str, output: str) -> None:
    result = await run_once(http_runner(dialer, url), 10 * SECOND)
    assert result == CheckResult("critical", output)


async def test_http_bad_method(dialer: Dialer) -> None:
    result = await http_runner(dialer, f"http://{CLOSED}/", method="B AD").run()
    assert result == CheckResult("critical", 'net/http: invalid method "B AD"')


async def test_http_without_an_answer(dialer: Dialer) -> None:
    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(hang_up, "127.0.0.1", 0) as server:
        host, port = server.sockets[0].getsockname()
        url = f"http://{host}:{port}/"
        result = await run_once(http_runner(dialer, url), 10 * SECOND)
    assert result == CheckResult("critical", f'Get "{url}": EOF')


async def test_https_to_a_plain_server(dialer: Dialer) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        await writer.drain()
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        host, port = server.sockets[0].getsockname()
        runner = http_runner(dialer, f"https://{host}:{port}/")
        result = await run_once(runner, 10 * SECOND)
    assert result.output.endswith(": http: server gave HTTP response to HTTPS client")


@pytest.mark.parametrize("url", ["http://", "http://[::1", "http://h:0x/"])
async def test_http_bad_urls_are_critical(dialer: Dialer, url: str) -> None:
    result = await run_once(http_runner(dialer, url), SECOND)
    assert result.status == "critical"
    assert result.output


async def test_a_response_that_is_not_http_is_critical(dialer: Dialer, target: Target) -> None:
    result = await http_runner(dialer, f"http://{target.address}/garbage").run()
    assert result.status == "critical"


async def test_the_status_decides_if_the_body_is_cut_short(dialer: Dialer, target: Target) -> None:
    url = f"http://{target.address}/short"
    runner = http_runner(dialer, url, method="POST", header={"Authorization": ("Bearer S",)})
    assert await runner.run() == CheckResult("passing", f"HTTP POST {url}: 200 OK Output: body")


async def test_the_status_decides_if_the_body_stalls(dialer: Dialer) -> None:
    async def stall(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nbody")
            await reader.read()

    async with asyncio.TaskGroup() as group:
        server = await asyncio.start_server(lambda *s: group.create_task(stall(*s)), "127.0.0.1", 0)
        with closing(server):
            url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            runner = http_runner(dialer, url)
            running = group.create_task(runner.run())
            await until(lambda: runner._response and runner._response.body.total == 4)
            running.cancel()
    assert runner.timed_out(SECOND) == CheckResult(
        "passing", f"HTTP GET {url}: 200 OK Output: body"
    )


async def test_http_timeout(dialer: Dialer, target: Target) -> None:
    runner = http_runner(dialer, f"http://{target.address}/slow")
    result = await run_once(runner, 100 * MILLISECOND)
    assert result.status == "critical"
    assert "context deadline exceeded" in result.output


async def test_http_certificates(tmp_path: Path, dialer: Dialer) -> None:
    """An unknown certificate is rejected, unless verification is off or its authority is
    trusted."""
    import ssl

    files = FileAuthority(tmp_path).issue("localhost")
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(files["cert_file"], files["key_file"])
    async with http_target(ssl=server) as target:
        url = f"https://{target.address}/ok"
        refused = await http_runner(dialer, url).run()
        assert refused.status == "critical"
        assert "certificate" in refused.output
        assert (await http_runner(dialer, url, tls_skip_verify=True).run()).status == "passing"
        for key in ("ca_file", "cert_file"):  # the second is no root, like an intermediate
            trusting = Dialer(ClientTls(ca_file=files[key]))
            assert (await http_runner(trusting, url).run()).status == "passing"
            trusting.close()


async def test_tls_contexts_are_shared(dialer: Dialer) -> None:
    found = await asyncio.gather(*(dialer.tls_context(verify=True) for _ in range(3)))
    assert found[0] is found[1] is found[2]
    assert await dialer.tls_context(verify=False) is not found[0]


async def test_new_certificates_apply_to_all_connections(dialer: Dialer) -> None:
    """A reload also counts while a context with the old files is being made."""
    context = await dialer.tls_context(verify=True, protocol="h2")
    async with asyncio.TaskGroup() as group:
        making = group.create_task(dialer.tls_context(verify=True))
        await asyncio.sleep(0)
        dialer.configure(ClientTls())
    old = making.result()
    assert await dialer.tls_context(verify=True) is not old
    assert await dialer.tls_context(verify=True, protocol="h2") is not context


async def test_tcp(dialer: Dialer, target: Target) -> None:
    definition = CheckDefinition(id="c", tcp=target.address)
    assert await bound(tcp.TcpRunner(definition), dialer).run() == CheckResult(
        "passing", f"TCP connect {target.address}: Success"
    )


@pytest.mark.parametrize(
    ("address", "text"),
    [
        (CLOSED, f"dial tcp {CLOSED}: connect: connection refused"),
        ("localhost:9", "dial tcp localhost:9: connect: connection refused"),
        ("no-port", "dial tcp: address no-port: missing port in address"),
        ("::1:80", "dial tcp: address ::1:80: missing port in address"),
        ("h:port", "dial tcp: address port: invalid port"),
        ("h:70000", "dial tcp: address 70000: invalid port"),
        ("no-such-host.invalid:80", "dial tcp: lookup no-such-host.invalid: no such host"),
    ],
)
async def test_tcp_failures(dialer: Dialer, address: str, text: str) -> None:
    result = await bound(tcp.TcpRunner(CheckDefinition(id="c", tcp=address)), dialer).run()
    assert result == CheckResult("critical", text)


async def test_tcp_timeout_text() -> None:
    runner = tcp.TcpRunner(CheckDefinition(id="c", tcp="192.0.2.1:80"))
    assert runner.timed_out(SECOND).output == "dial tcp 192.0.2.1:80: i/o timeout"


@pytest.mark.parametrize(
    ("address", "split"), [("h:80", ("h", 80)), ("[::1]:80", ("::1", 80)), (":80", ("", 80))]
)
def test_split_address(address: str, split: tuple[str, int]) -> None:
    assert tcp.split_address(address) == split

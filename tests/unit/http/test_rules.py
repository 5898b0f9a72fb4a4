"""Rules that apply to every endpoint."""

import gzip
import json
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import httpx
import pytest

from registry.agent.protocols import Backend
from registry.calls.base import Call
from registry.config.definition_rules import DefinitionRefused
from registry.config.values import Acl, AgentConfig, HttpConfig
from registry.errors import NoLeader, NoPath, Overloaded
from registry.http.api import ApiRequest, ApiResponse, Routes, json_response
from registry.http.dispatch.pipeline import ERROR_LINES_MAX, RequestPipeline
from registry.http.dispatch.routing import Router
from registry.http.requests.params import DATACENTER
from registry.http.responses.encoder import COMPRESSED_BYTES_MIN, compress
from registry.state.base import Query, ReadOptions, ReadResult
from registry.testing.api_server import NoDatacenters, make_facade
from registry.testing.consensus import InstantBackend
from registry.testing.handlers import Handlers
from registry.testing.plain_http import plain_client
from support.http_api.endpoints import TABLES
from support.http_api.wire import connect

NAMESPACES = "Namespaces are a Consul Enterprise feature"


@pytest.mark.parametrize(
    ("method", "path", "status", "allow", "text"),
    [
        ("DELETE", "/v1/agent/self", 405, "OPTIONS,GET", "method DELETE not allowed"),
        ("PATCH", "/v1/agent/self", 405, "OPTIONS,GET", "method PATCH not allowed"),
        ("HEAD", "/v1/agent/self", 405, "OPTIONS,GET", ""),
        ("HEAD", "/v1/kv/x", 405, "OPTIONS,GET,PUT,DELETE", ""),
        ("OPTIONS", "/v1/kv/x", 200, "OPTIONS,GET,PUT,DELETE", ""),
        ("OPTIONS", "/v1/txn", 200, "OPTIONS,PUT", ""),
        ("OPTIONS", "/v1/operator/keyring", 200, "OPTIONS,GET,POST,PUT,DELETE", ""),
        ("OPTIONS", "/v1/snapshot", 200, "OPTIONS,GET,PUT", ""),
        ("POST", "/v1/acl/bootstrap", 405, "OPTIONS,PUT", "method POST not allowed"),
        ("GET", "/v1/acl/bootstrap", 405, "OPTIONS,PUT", "method GET not allowed"),
    ],
)
async def test_methods(
    client: httpx.AsyncClient, method: str, path: str, status: int, allow: str, text: str
) -> None:
    answer = await client.request(method, path)
    assert (answer.status_code, answer.headers["Allow"], answer.text) == (status, allow, text)
    assert answer.headers["Vary"] == "Accept-Encoding"


@pytest.mark.parametrize("path", ["/v1/nothing", "/v2/kv/x", "/v1/", "/v1/agent/nothing"])
async def test_an_unknown_path_is_404(client: httpx.AsyncClient, path: str) -> None:
    answer = await client.get(path)
    assert answer.status_code == 404
    assert answer.text == "Invalid URL path: not a recognized HTTP API endpoint"
    assert "Vary" not in answer.headers


@pytest.mark.parametrize(
    ("path", "location"),
    [
        ("/v1/kv", "/v1/kv/"),
        ("/v1//kv/x", "/v1/kv/x"),
        ("/v1/agent//self", "/v1/agent/self"),
        ("/v1/kv/a//b?raw", "/v1/kv/a/b?raw"),
        ("/v1/kv/a%2F%2Fb", None),
        ("/v1//kv/a%2F%2Fb", "/v1/kv/a%2F%2Fb"),
        ("/v1/kv/a/", None),
        ("/v1/kv//a%20b", "/v1/kv/a%20b"),
    ],
)
async def test_paths_that_are_not_normalized_are_redirected(
    client: httpx.AsyncClient, path: str, location: str | None
) -> None:
    answer = await client.get(path)
    assert answer.headers.get("Location") == location
    if location:
        assert answer.status_code == 301
        assert answer.text == f'<a href="{location}">Moved Permanently</a>.\n\n'


async def test_dots_before_the_name_are_resolved(server: Any) -> None:
    async with connect(server.port) as wire:
        answer = await wire.request(b"GET /v1/a/../kv/b/./c HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (answer.status, answer.header("Location")) == (301, "/v1/kv/b/c")


@pytest.mark.parametrize("code", ["%00", "%0A", "%7F", "%09", "%C2%85"])
async def test_unprintable_characters_are_rejected(client: httpx.AsyncClient, code: str) -> None:
    answer = await client.put(f"/v1/kv/x{code}y")
    assert (answer.status_code, answer.content) == (400, b"")


async def test_unprintable_characters_are_accepted_without_the_filter(serve: Any) -> None:
    server = await serve(config=AgentConfig(disable_http_unprintable_char_filter=True))
    url = f"http://127.0.0.1:{server.port}/v1/kv/x%01y"
    async with plain_client() as session:
        assert (await session.put(url, content=b"1")).text == "true"
        assert (await session.get(url + "?raw")).text == "1"


async def test_invalid_utf8_is_a_valid_key(client: httpx.AsyncClient) -> None:
    assert (await client.put("/v1/kv/a%FFb", content=b"1")).text == "true"
    assert (await client.get("/v1/kv/a%FFb?raw")).text == "1"
    assert (await client.get("/v1/kv/a%FEb?raw")).status_code == 404


@pytest.mark.parametrize(
    ("path", "headers", "text"),
    [
        ("/v1/kv/a?ns=x", {}, f'Bad request: Invalid query parameter: "ns" - {NAMESPACES}'),
        (
            "/v1/kv/a",
            {"X-Consul-Namespace": "x"},
            f'Bad request: Invalid header: "X-Consul-Namespace" - {NAMESPACES}',
        ),
    ],
)
async def test_namespaces_are_rejected(
    client: httpx.AsyncClient, path: str, headers: dict[str, str], text: str
) -> None:
    answer = await client.get(path, headers=headers)
    assert (answer.status_code, answer.text) == (400, text)


@pytest.mark.parametrize("query", ["a=%zz", "%gg=1", "a=%"])
async def test_an_invalid_query_string_is_500_without_a_body(server: Any, query: str) -> None:
    async with connect(server.port) as wire:
        raw = f"GET /v1/kv/a?{query} HTTP/1.1\r\nHost: x\r\n\r\n"
        answer = await wire.request(raw.encode())
        assert (answer.status, answer.body) == (500, b"")


async def test_an_invalid_escape_in_the_path_is_400(server: Any) -> None:
    async with connect(server.port) as wire:
        answer = await wire.request(b"GET /v1/kv/a%zz HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (answer.status, answer.body) == (400, b"400 Bad Request")


@pytest.mark.parametrize(
    ("accepted", "zipped"),
    [
        ("gzip", True),
        ("gzip, deflate", True),
        ("deflate, GZIP;q=0.5", True),
        ("gzip;q=0", False),
        ("gzip; q=0.000", False),
        ("identity", False),
        ("*", False),
        ("x-gzip", False),
        ("", False),
    ],
)
async def test_gzip(client: httpx.AsyncClient, accepted: str, zipped: bool) -> None:
    answer = await client.get("/v1/status/leader", headers={"Accept-Encoding": accepted})
    assert answer.headers.get("Content-Encoding") == ("gzip" if zipped else None)
    assert answer.headers["Vary"] == "Accept-Encoding"
    assert answer.json() == "127.0.0.1:8300"


@pytest.mark.parametrize("size", [1, 255, 256, COMPRESSED_BYTES_MIN - 1, COMPRESSED_BYTES_MIN])
def test_a_short_body_is_valid_gzip_without_compression(size: int) -> None:
    body = b"x" * size
    assert gzip.decompress(compress(body)) == body
    assert (body in compress(body)) is (size < COMPRESSED_BYTES_MIN)


def test_zlib_reads_a_compressed_body():
    body = b'{"Key": "a"}' * 1000
    assert len(packed := compress(body)) < 1000
    assert gzip.decompress(packed) == body


async def test_a_compressed_body_is_one_gzip_member_of_the_declared_length(server: Any) -> None:
    async with connect(server.port) as wire:
        answer = await wire.request(
            b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n"
        )
        assert gzip.decompress(answer.body) == b'"127.0.0.1:8300"'


async def test_spelling_of_header_names(server: Any) -> None:
    async with connect(server.port) as wire:
        answer = await wire.request(b"GET /v1/kv/a HTTP/1.1\r\nHost: x\r\n\r\n")
        assert answer.status == 404
        for name in ("X-Consul-Index", "X-Consul-Knownleader", "X-Consul-Lastcontact", "Vary"):
            assert name in answer.names
        assert not {"Server", "server"} & set(answer.names)
        assert answer.names.count("Content-Length") == 1


async def test_pretty_indents_by_four_and_ends_the_line(client: httpx.AsyncClient) -> None:
    await client.put("/v1/kv/a", content=b"1")
    plain = await client.get("/v1/kv/a?pretty=false")
    pretty = await client.get("/v1/kv/a?pretty")
    assert "\n" not in plain.text
    assert pretty.text == json.dumps(plain.json(), indent=4) + "\n"


async def test_a_dev_agent_is_always_pretty(serve: Any) -> None:
    server = await serve(config=AgentConfig(dev_mode=True))
    async with plain_client() as session:
        answer = await session.get(f"http://127.0.0.1:{server.port}/v1/status/peers")
    assert answer.text == '[\n    "127.0.0.1:8300"\n]\n'


async def test_json_escapes_html_markup(client: httpx.AsyncClient) -> None:
    await client.put("/v1/kv/%3Ca%3E%26", content=b"1")
    answer = await client.get("/v1/kv/?keys")
    assert answer.text == '["\\u003ca\\u003e\\u0026"]'


async def test_configured_headers_are_in_every_response(serve: Any) -> None:
    headers = {"Access-Control-Allow-Origin": "*", "X-Team": "a b"}
    config = AgentConfig(http_config=HttpConfig(response_headers=headers), translate_wan_addrs=True)
    server = await serve(config=config)
    async with plain_client(f"http://127.0.0.1:{server.port}") as session:
        for path in ("/v1/status/leader", "/v1/nothing", "/v1/kv", "/v1/kv/none"):
            answer = await session.get(path)
            assert answer.headers["Access-Control-Allow-Origin"] == "*"
            assert answer.headers["X-Team"] == "a b"
            assert answer.headers["X-Consul-Translate-Addresses"] == "true"


async def test_blocked_endpoints(serve: Any) -> None:
    server = await serve(config=AgentConfig(http_config=HttpConfig(block_endpoints=("/v1/kv/a",))))
    async with plain_client(f"http://127.0.0.1:{server.port}") as session:
        answer = await session.get("/v1/kv/ab")
        assert (answer.status_code, answer.text) == (
            403,
            "Endpoint is blocked by agent configuration",
        )
        assert (await session.get("/v1/kv/b")).status_code == 404


@pytest.mark.parametrize(("network", "status"), [("10.0.0.0/8", 403), ("127.0.0.0/8", 200)])
async def test_writers_may_be_restricted_to_networks(serve: Any, network: str, status: int) -> None:
    http_config = HttpConfig(allow_write_http_from=(network,))
    server = await serve(config=AgentConfig(http_config=http_config))
    async with plain_client(f"http://127.0.0.1:{server.port}") as session:
        answer = await session.put("/v1/kv/a", content=b"1")
        assert answer.status_code == status
        if status == 403:
            assert answer.text == "Access is restricted"
        assert (await session.get("/v1/status/leader")).status_code == 200


async def test_a_writer_cannot_claim_another_address(serve: Any) -> None:
    http_config = HttpConfig(allow_write_http_from=("10.0.0.0/8",))
    server = await serve(config=AgentConfig(http_config=http_config))
    async with plain_client(f"http://127.0.0.1:{server.port}") as session:
        answer = await session.delete("/v1/kv/a", headers={"X-Forwarded-For": "10.0.0.1"})
    assert answer.status_code == 403


async def test_a_body_over_its_limit_is_413_with_both_sizes(client: httpx.AsyncClient) -> None:
    answer = await client.put("/v1/kv/a", content=b"x" * (512 * 1024 + 1))
    assert answer.status_code == 413
    assert answer.text.startswith("Request body(524289 bytes) too large, max size: 524288 bytes. ")
    assert (await client.put("/v1/kv/a", content=b"x" * (512 * 1024))).text == "true"


async def test_an_unknown_datacenter(client: httpx.AsyncClient) -> None:
    for path in ("/v1/status/leader", "/v1/kv/a", "/v1/operator/raft/configuration"):
        answer = await client.get(path, params={"dc": "nowhere"})
        assert (answer.status_code, answer.text) == (500, "No path to datacenter")
        assert answer.headers["Content-Type"] == "text/plain; charset=utf-8"


def _table(error: Exception) -> Routes:
    routes = Routes()

    @routes.get("/v1/fails")
    async def fails(request: ApiRequest) -> ApiResponse:
        raise error

    @routes.get("/v1/works")
    async def works(request: ApiRequest) -> ApiResponse:
        return json_response("yes")

    return routes


@pytest.mark.parametrize(
    ("error", "status", "text"),
    [
        (NoLeader(), 500, "No cluster leader"),
        (Overloaded("too many proposals wait"), 429, "too many proposals wait"),
        (DefinitionRefused("Check is not valid: no"), 400, "Check is not valid: no"),
        (DefinitionRefused("Scripts are disabled", status=500), 500, "Scripts are disabled"),
        (KeyError("x"), 500, "internal error: KeyError; the agent's log has details"),
    ],
)
async def test_exceptions_of_handlers_become_responses(
    serve: Any,
    caplog: pytest.LogCaptureFixture,
    error: Exception,
    status: int,
    text: str,
) -> None:
    request_pipeline = RequestPipeline(make_facade(), Router([_table(error)]))
    server = await serve(server={"request_pipeline": request_pipeline})
    async with plain_client(f"http://127.0.0.1:{server.port}") as session:
        answer = await session.get("/v1/fails")
        assert (answer.status_code, answer.text) == (status, text)
        assert (await session.get("/v1/works")).json() == "yes"
    tracebacks = [record for record in caplog.records if record.exc_info]
    assert bool(tracebacks) == isinstance(error, KeyError)


async def test_request_lines_hide_tokens(
    client: httpx.AsyncClient, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level("DEBUG", "registry.http"):
        await client.get("/v1/kv/a?token=s3cret&raw")
        await client.get("/v1/acl/info/s3cret%3D?%74oken=s3cret%3D")
        await client.get("/v1/acl/token/11111111-2222-3333-4444-555555555555")
    text = caplog.text
    assert "s3cret" not in text
    assert "11111111" not in text
    assert "Request finished: method=GET url=/v1/kv/a?token=<hidden>&raw from=127.0.0.1:" in text
    assert "Request error: method=GET url=/v1/acl/token/<hidden> from=127.0.0.1:" in text


@pytest.mark.parametrize("url", ["/v1/kv/a?index=x", "/v1/kv/a?b=%zz"])
@pytest.mark.slow
async def test_a_flood_of_errors_is_counted_instead_of_logged(
    server: Any,
    client: httpx.AsyncClient,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    url: str,
) -> None:
    for _ in range(ERROR_LINES_MAX + 7):
        assert (await client.get(url)).is_error
    assert len(caplog.records) == ERROR_LINES_MAX
    monkeypatch.setattr(server.request_pipeline._log_limiter, "_ends_s", 0.0)
    await client.get(url)
    summary, error = caplog.records[ERROR_LINES_MAX:]
    assert summary.getMessage() == "Too many errors, some were not logged: left_out=7"
    assert error.msg == caplog.records[0].msg


async def test_long_urls_are_truncated_in_the_log(
    client: httpx.AsyncClient, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level("DEBUG", "registry.http"):
        await client.get("/v1/kv/" + "k" * 9_000)
    (line,) = (text for text in caplog.messages if "url=" in text)
    assert "kkk…(9007 characters) from=" in line
    assert len(line) < 2_500


async def test_the_front_page_and_the_robots_file(client: httpx.AsyncClient) -> None:
    assert (await client.get("/")).text == "Consul Agent"
    assert "Disallow: /" in (await client.get("/robots.txt")).text


class UnknownDatacenter(InstantBackend):
    """A datacenter that the agent seems to know, but whose reads raise `NoPath`."""

    async def read(self, query: Query, options: ReadOptions, token: str = "") -> ReadResult:
        raise NoPath

    async def ask(self, call: Call[Any], token: str = "") -> Any:
        raise NoPath


class UnknownDatacenters(NoDatacenters):
    def path(self, name: str) -> Backend | None:
        return UnknownDatacenter()


#: Parameters that some paths require.
QUERIES = {
    "/v1/internal/dns/explain": "name=x",
    "/v1/kv/": "keys",
    "/v1/operator/ok-to-stop": "node=x",
    "/v1/snapshot/consul": "version=1.8.4",
    "/v1/stream": "topic=services",
}


def reads_of_datacenters() -> Iterator[str]:
    """Yield a path for every read that accepts `?dc=`, with a valid argument."""
    fit = defaultdict(lambda: "x", kind="service-defaults", key="x", number="1")
    for routes in TABLES:
        for pattern, methods in routes.table.items():
            for operation in methods["GET"].operations if "GET" in methods else ():
                if DATACENTER in operation.all_parameters():
                    path = pattern + operation.path_template().format_map(fit)
                    yield f"{path}?{QUERIES.get(path, '')}"


@pytest.mark.parametrize("path", sorted(set(reads_of_datacenters())))
async def test_every_read_uses_the_requested_datacenter(path: str) -> None:
    config = AgentConfig(acl=Acl(enabled="/acl/" in path))
    facade = make_facade(config=config, datacenters=UnknownDatacenters())
    api = Handlers(facade, *TABLES)
    response = await api.request("GET", f"{path}&dc=nowhere")
    assert (response.status, response.body) == (500, b"No path to datacenter")


@pytest.mark.parametrize("family", ["catalog", "coordinate"])
async def test_listing_datacenters_ignores_dc(family: str) -> None:
    facade = make_facade(datacenters=UnknownDatacenters())
    api = Handlers(facade, *TABLES)
    [shown] = await api.json("GET", f"/v1/{family}/datacenters?dc=nowhere")
    assert (shown["Datacenter"] if family == "coordinate" else shown) == "dc1"

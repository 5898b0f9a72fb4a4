"""Web pages of other sites cannot use an agent that serves only its own machine."""

import asyncio
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from registry.agent.process.listen_sockets import ListenAddress, open_socket
from registry.config.values import AgentConfig, HttpConfig
from registry.http.dispatch import allowed_hosts
from registry.http.server import HttpServer
from registry.testing.api_server import make_facade
from registry.testing.plain_http import plain_client
from registry.testing.process import wait_until
from registry.testing.pytest_plugin import StartAgent

pytest_plugins = ["registry.testing.pytest_plugin"]

#: Headers that a browser adds to each request and that a page cannot remove.
BROWSER = {"Accept-Language": "en"}


async def status(serve: Any, method: str, headers: dict[str, str], config: AgentConfig) -> int:
    server = await serve(config=config)
    async with plain_client(f"http://127.0.0.1:{server.port}") as session:
        session.headers.clear()
        answer = await session.request(method, "/v1/kv/a", headers=headers, content=b"")
    if answer.status_code == 403:
        assert "http_config.allowed_hosts" in answer.text
    return answer.status_code


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("127.0.0.1:8500", 200),
        ("localhost:8500", 200),
        ("LocalHost", 200),
        ("[::1]:8500", 200),
        ("consul:8500", 200),
        ("app.localhost:8500", 200),
        ("host.docker.internal:8500", 200),
        ("localhost.localdomain:8500", 200),
        ("consul.service.consul:8500", 200),
        ("in.hosts.example:8500", 200),
        ("allowed.example.:8500", 200),
        ("a.below.example", 200),
        ("", 200),
        ("evil.example:8500", 403),
        ("127.0.0.1.evil.example:8500", 403),
        ("localhost.evil.example", 403),
        ("below.example", 403),
    ],
)
async def test_a_write_needs_a_host_that_cannot_be_rebound(
    serve: Any, host: str, expected: int, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    hosts = tmp_path / "hosts"
    hosts.write_text("127.0.0.1 localhost in.hosts.example # evil.example\n")
    monkeypatch.setattr(allowed_hosts, "HOSTS_FILE", hosts)
    allowed = HttpConfig(allowed_hosts=("allowed.example", ".below.example"))
    config = AgentConfig(http_config=allowed)
    assert await status(serve, "PUT", {"Host": host}, config) == expected


@pytest.mark.parametrize(
    ("origin", "host", "expected"),
    [
        ("http://127.0.0.1:8500", "127.0.0.1:8500", 200),
        ("http://localhost:5173", "127.0.0.1:8500", 200),
        ("http://allowed.example", "127.0.0.1:8500", 200),
        ("http://192.168.1.5", "192.168.1.5", 200),
        ("http://evil.example", "127.0.0.1:8500", 403),
        ("http://192.168.1.5", "127.0.0.1:8500", 403),
        ("http://intranet", "127.0.0.1:8500", 403),
        ("null", "127.0.0.1:8500", 403),
        ("http://[", "127.0.0.1:8500", 403),
    ],
)
async def test_a_write_needs_an_origin_of_this_machine(
    serve: Any, origin: str, host: str, expected: int
) -> None:
    config = AgentConfig(http_config=HttpConfig(allowed_hosts=("allowed.example",)))
    headers = {"Host": host, "Origin": origin, **BROWSER}
    assert await status(serve, "PUT", headers, config) == expected


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ({"Host": "evil.example", **BROWSER}, 403),
        ({"Host": "proxied.example"}, 404),
        ({"Host": "127.0.0.1:8500", "Origin": "http://evil.example", **BROWSER}, 404),
    ],
    ids=["rebound name in a browser", "program behind a proxy", "answer hidden by the browser"],
)
async def test_reads(serve: Any, headers: dict[str, str], expected: int) -> None:
    assert await status(serve, "GET", headers, AgentConfig()) == expected


async def test_any_name_can_be_allowed(serve: Any) -> None:
    config = AgentConfig(http_config=HttpConfig(allowed_hosts=("*",)))
    headers = {"Host": "evil.example", "Origin": "http://evil.example"}
    assert await status(serve, "PUT", headers, config) == 200


@pytest.mark.parametrize("network_address", ["0.0.0.0", "10.0.0.1"])
async def test_only_the_listener_on_loopback_checks_hosts(network_address: str) -> None:
    """The other listener gets a socket on loopback too, because tests use no network."""
    config = AgentConfig(client_addr=f"127.0.0.1 {network_address}")
    assert not config.restricts_writers
    listeners = [ListenAddress("127.0.0.1"), ListenAddress(network_address)]
    sockets = {listeners[1]: open_socket(listeners[0], config.unix_sockets)}
    facade = make_facade(config=config, local=SimpleNamespace(services={}, checks={}))
    server = HttpServer(facade, listeners=listeners, sockets=sockets)
    await server.start()
    try:
        rebound = {"Host": "evil.example", **BROWSER}
        for address, expected in zip(reversed(server.addresses), (200, 403), strict=True):
            async with plain_client(f"http://127.0.0.1:{address[1]}") as session:
                for method in ("PUT", "GET", "GET"):  # the last read may come from the cache
                    answer = await session.request(method, "/v1/kv/a", headers=rebound)
                    assert answer.status_code == expected
    finally:
        await server.stop()


@pytest.mark.parametrize(
    "request_head",
    [
        "GET /v1/agent/checks HTTP/1.1\r\nHost: a",
        "GET /v1/kv/a?raw HTTP/1.1\r\nHost: a",
        "GET /unknown HTTP/1.1\r\nHost: a",
        "GET //v1/agent/checks HTTP/1.1\r\nHost: a",
        "OPTIONS /v1/kv/a HTTP/1.1\r\nHost: a",
        "GET /v1/kv/a HTTP/1.1",
        "nonsense",
    ],
)
@pytest.mark.parametrize("configured", [{}, {"X-Content-Type-Options": "nosniff"}])
async def test_no_response_can_run_as_the_script_of_another_site(
    serve: Any, request_head: str, configured: dict[str, str]
) -> None:
    server = await serve(config=AgentConfig(http_config=HttpConfig(response_headers=configured)))
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    with closing(writer):
        writer.write(f"{request_head}\r\n\r\n".encode())
        head = await reader.readuntil(b"\r\n\r\n")
    assert head.count(b"\r\nX-Content-Type-Options: nosniff\r\n") == 1


async def test_an_origin_allowed_by_cors_may_write(serve: Any) -> None:
    shared = {"access-control-allow-origin": "https://panel.example"}
    config = AgentConfig(http_config=HttpConfig(response_headers=shared))
    headers = {"Host": "localhost", "Origin": "https://panel.example"}
    assert await status(serve, "PUT", headers, config) == 200
    headers["Origin"] = "https://other.example"
    assert await status(serve, "PUT", headers, config) == 403


def test_a_reload_allows_more_names(registry_agent: StartAgent) -> None:
    agent = registry_agent()

    def written() -> int:
        headers = {"Host": "proxied.example"}
        return agent.client.put("/v1/kv/a", headers=headers, accept=(200, 403)).status

    assert written() == 403
    agent.write_config("10-names.json", {"http_config": {"allowed_hosts": ["proxied.example"]}})
    wait_until(lambda: written() == 200, "the new name")


@pytest.mark.parametrize(
    ("program", "expected"),
    [
        ("Mozilla/5.0 (X11; Linux x86_64) HeadlessChrome/140.0.0.0 Safari/537.36", 403),
        ("Mozilla/5.0 (Windows NT 10.0; en-US) PowerShell/7.4.0", 404),
    ],
)
async def test_a_browser_without_a_language_may_not_read_under_a_foreign_name(
    serve: Any, program: str, expected: int
) -> None:
    headers = {"Host": "evil.example:8500", "User-Agent": program}
    assert await status(serve, "GET", headers, AgentConfig()) == expected

"""The `Host` header follows RFC 9112, section 3.2."""

import pytest

from registry.http.dispatch.host_header import host_of
from registry.http.server import HttpServer
from registry.testing.in_process import agent_in_process
from support.http_api.wire import connect

INVALID = [
    b"",
    b"Host: a\r\nHost: a\r\n",
    b"Host: a\r\nhOST:\r\n",
    *(
        b"Host: %b\r\n" % host
        for host in (b"a b", b"a, b", b"a/b", b"/a.sock", b"u@a", b"a:x", b"a:1:2", b"a?b", b"a#b")
    ),
    *(
        b"Host: %b\r\n" % host
        for host in (b"[::1", b"[1.2]", b"::1", b"a%zz", b"\xc3\xa4", b"a\\b")
    ),
]


async def test_a_missing_repeated_or_invalid_host_is_400_also_on_the_short_cuts() -> None:
    requests = (
        b"PUT /v1/kv/a HTTP/1.1\r\n%bContent-Length: 1\r\n\r\n1",
        b"GET /v1/kv/a HTTP/1.1\r\n%b\r\n",
        b"GET http://a/v1/kv/a HTTP/1.1\r\n%b\r\n",
    )
    async with agent_in_process(config={"log_level": "info"}) as agent:
        for request in requests:
            for host in INVALID:
                async with connect(agent.node.config.ports.http) as wire:
                    assert (await wire.request(request % b"Host: a\r\n")).status == 200
                    assert (await wire.request(request % host)).status == 400, host


@pytest.mark.parametrize(
    "host",
    ["", "my_agent.", "A-1.b:8500", "a:", ":8500", "[::1]:85", "[fe80::1%25eth0]", "%2Fa.sock"],
)
async def test_valid_hosts(server: HttpServer, host: str) -> None:
    async with connect(server.port) as wire:
        request = f"GET /v1/status/leader HTTP/1.1\r\nHost: {host}\r\n\r\n"
        assert (await wire.request(request.encode())).status == 200


@pytest.mark.parametrize(
    ("head", "status"),
    [
        ("GET /v1/status/leader HTTP/1.0", 200),
        ("GET /v1/status/leader HTTP/1.0\r\nHost: a b", 400),
        ("GET /v1/status/leader HTTP/1.0\r\nHost: a\r\nHost: b", 400),
        ("GET HTTP://a:1/v1/status/leader HTTP/1.1\r\nHost: b", 200),
        ("GET http://u:p@a/v1/status/leader HTTP/1.1\r\nHost: a", 400),
        ("GET http:///v1/status/leader HTTP/1.1\r\nHost: a", 400),
        ("GET ftp://a/v1/status/leader HTTP/1.1\r\nHost: a", 400),
        # The check against DNS rebinding uses the host of the target.
        ("PUT http://evil.example/v1/kv/a HTTP/1.1\r\nHost: localhost", 403),
        ("PUT http://localhost/v1/kv/a HTTP/1.1\r\nHost: evil.example", 200),
    ],
)
async def test_versions_and_targets(server: HttpServer, head: str, status: int) -> None:
    async with connect(server.port) as wire:
        assert (await wire.request(f"{head}\r\n\r\n".encode())).status == status


def test_a_client_of_a_unix_socket_may_send_its_path() -> None:
    assert host_of(b"/", "1.1", ["/run/a.sock"], is_unix=True) == "/run/a.sock"

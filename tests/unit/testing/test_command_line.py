"""The HTTP server that replaces an agent or a receiver in tests."""

import socket

import pytest

from registry.testing.command_line import Stub


@pytest.mark.parametrize(("sent", "recorded"), [(b"abcd", [b"abcd"]), (b"ab", [])])
def test_only_whole_requests_are_recorded(sent: bytes, recorded: list[bytes]) -> None:
    with Stub() as stub, socket.create_connection(("127.0.0.1", stub.server.server_port)) as link:
        link.sendall(b"PUT /a HTTP/1.1\r\nContent-Length: 4\r\n\r\n" + sent)
        link.shutdown(socket.SHUT_WR)
        link.recv(1)  # returns after the request was handled
        assert [request.body for request in stub.requests] == recorded

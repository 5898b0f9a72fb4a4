"""Greets a server's RPC port as a Consul client does, to learn whether the bridge is on."""

import socket
import ssl
from collections.abc import Iterable

from registry.membership.agent_tags import is_consul, is_server
from registry.values.members import Member, MemberStatus

#: The first byte of a connection names its protocol.
_TLS, _YAMUX = b"\x03", b"\x04"

#: A frame of yamux: version 0, type ping, flag SYN, stream 0, and any value.
_PING = b"\x00\x02\x00\x01" + bytes(8)

_TIMEOUT_S = 15.0

#: Longer than the first retransmission of a lost SYN, which comes after 1 s.
_CONNECT_TIMEOUT_S = 1.5


def servers_without_bridge(members: Iterable[Member]) -> list[str]:
    """Return the names of our live servers that refuse Consul's protocol."""
    return [
        each.name
        for each in members
        if each.status is MemberStatus.ALIVE and is_server(each.tags)
        if not is_consul(each.tags)
        if greet(each.address, int(each.tags["port"]), has_tls="use_tls" in each.tags) is False
    ]


def greet(host: str, port: int, *, has_tls: bool) -> bool | None:
    """Return whether the port speaks Consul's protocol, or None if it cannot be reached."""
    try:
        connection = socket.create_connection((host, port), _TIMEOUT_S)
    except OSError:
        return None
    try:
        with connection:
            if has_tls:
                _shake_hands(connection)
                return True
            connection.sendall(_YAMUX + _PING)
            return connection.recv(2) == _PING[:2]
    except ConnectionError, ssl.SSLEOFError:
        return False
    except ssl.SSLError as error:
        # Before TLS 1.3, a server that wants a certificate ends the handshake with an alert.
        return "ALERT" in (error.reason or "")
    except OSError:
        return None


def _shake_hands(connection: socket.socket) -> None:
    # Skip certificate verification: only the handshake is tested, and no data is sent.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    connection.sendall(_TLS)
    context.wrap_socket(connection).close()


def is_open(host: str, port: int) -> bool:
    try:
        socket.create_connection((host, port), _CONNECT_TIMEOUT_S).close()
    except OSError:
        return False
    return True

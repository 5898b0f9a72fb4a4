"""Greets a server's RPC port as a Consul client does, to learn whether one could use it."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterable
from dataclasses import dataclass

from registry.membership.agent_tags import read_server
from registry.values.members import Member, MemberStatus

#: The first byte of a connection names its protocol.
_TLS, _YAMUX = b"\x03", b"\x04"

#: A frame of yamux: version 0, type ping, flag SYN, stream 0, and any value.
_PING = b"\x00\x02\x00\x01" + bytes(8)

_TIMEOUT_S = 15.0


@dataclass(frozen=True)
class Greeting:
    #: Whether the port speaks Consul's protocol; None if it cannot be reached.
    is_served: bool | None
    #: The authority that has signed the server's certificate; "" if unknown.
    issuer: str = ""
    #: The DNS names in that certificate.
    names: frozenset[str] = frozenset()


def greet_our_servers(members: Iterable[Member]) -> dict[str, Greeting]:
    """Greet each live server of this program. The keys are their names."""
    return {
        each.name: greet(each.address, server.port, has_tls="use_tls" in each.tags)
        for each in members
        if each.status is MemberStatus.ALIVE and (server := read_server(each.tags))
    }


def greet(host: str, port: int, *, has_tls: bool) -> Greeting:
    """Open a connection, and close it before any call."""
    try:
        connection = socket.create_connection((host, port), _TIMEOUT_S)
    except OSError:
        return Greeting(None)
    try:
        with connection:
            if has_tls:
                return _shake_hands(connection)
            connection.sendall(_YAMUX + _PING)
            return Greeting(connection.recv(2) == _PING[:2])
    except (ConnectionError, ssl.SSLEOFError):
        return Greeting(False)
    except ssl.SSLError as error:
        # Before TLS 1.3, a server that wants a certificate ends the handshake with an alert.
        return Greeting("ALERT" in (error.reason or ""))
    except OSError:
        return Greeting(None)


def _shake_hands(connection: socket.socket) -> Greeting:
    from cryptography import x509  # late: it loads slowly

    # The certificate is only read, and nothing is sent.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    connection.sendall(_TLS)
    with context.wrap_socket(connection) as secured:
        encoded = secured.getpeercert(binary_form=True) or b""
    try:
        certificate = x509.load_der_x509_certificate(encoded)
        names = [
            name
            for extension in certificate.extensions
            if isinstance(extension.value, x509.SubjectAlternativeName)
            for name in extension.value.get_values_for_type(x509.DNSName)
        ]
        return Greeting(True, certificate.issuer.rfc4514_string(), frozenset(names))
    except ValueError:
        return Greeting(True)

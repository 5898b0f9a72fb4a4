"""TCP keepalive and the rules for TLS peers, where Python's defaults differ from Go's.

The program calls `apply_to_process` at its start. Code that also runs inside other programs, such
as `registry.client`, calls `keep_alive` and `set_peer_rules` itself. The package
`registry_agent_client` cannot import this module, and repeats its values.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from typing import Any

#: Probe after 15 s of silence and then every 15 s, and give up after 9 probes, as Go does.
#: `TCP_KEEPALIVE` is the name of `TCP_KEEPIDLE` on macOS.
_PROBES = {"TCP_KEEPIDLE": 15, "TCP_KEEPALIVE": 15, "TCP_KEEPINTVL": 15, "TCP_KEEPCNT": 9}
KEEPALIVE_OPTIONS = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)] + [
    (socket.IPPROTO_TCP, getattr(socket, name), value)
    for name, value in _PROBES.items()
    if hasattr(socket, name)
]


def keep_alive(sock: socket.socket) -> None:
    """Turn on keepalive if this is a TCP socket. A listener passes it on to its connections."""
    if sock.type == socket.SOCK_STREAM and sock.family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError):  # the peer may have left
            for option in KEEPALIVE_OPTIONS:
                sock.setsockopt(*option)


def set_peer_rules(context: ssl.SSLContext) -> ssl.SSLContext:
    """Make a context accept the same certificates on every Python, and return it.

    Python 3.13 began to reject an authority made by a plain `openssl req -x509`, and to accept an
    intermediate authority as the end of a chain. Go accepts both.
    """
    flags = context.verify_flags
    context.verify_flags = flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    # Some distributions build Python without a minimum.
    if context.minimum_version == ssl.TLSVersion.MINIMUM_SUPPORTED:
        with suppress(ValueError):  # the context is for one fixed version
            context.minimum_version = ssl.TLSVersion.TLSv1_2
    return context


def apply_to_process() -> None:
    """Apply both defaults to every later connection of this process. Call it once.

    This wraps methods of the standard library, because the libraries of plugins (Apprise, boto3,
    lightkube and others) create their sockets and contexts without a way to configure them.
    """
    for name in ("connect", "connect_ex", "listen"):
        _call_before(socket.socket, name, keep_alive)
    for name in ("wrap_socket", "wrap_bio"):
        _call_before(ssl.SSLContext, name, set_peer_rules)


def _call_before(owner: type, name: str, prepare: Callable[[Any], object]) -> None:
    method = getattr(owner, name)

    @wraps(method)
    def prepared(self: object, *arguments: object, **options: object) -> object:
        prepare(self)
        return method(self, *arguments, **options)

    setattr(owner, name, prepared)

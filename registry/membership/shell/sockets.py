"""The UDP and TCP sockets of a pool, on one port."""

import asyncio
import errno
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, cast, override

from registry.errors import ConfigError
from registry.membership.addresses import Address, format_address

#: The most datagrams that wait for the core. More are dropped, as the kernel would do.
INBOX_MAX = 4096

#: The size of the kernel's receive buffer, which holds packets while this process is busy.
_RECEIVE_BUFFER_BYTES = 2 << 20

#: With port 0: how often to look for a port that is free for both UDP and TCP.
_ATTEMPTS = 16


def bind(address: Address) -> tuple[socket.socket, socket.socket]:
    """Return a UDP and a TCP socket, bound to `address`. Port 0 means any port free for both.

    Raises `ConfigError` if the port is in use or the address is not local.
    """
    for attempt in range(_ATTEMPTS):
        stream = _bound_socket(address, socket.SOCK_STREAM)
        port = stream.getsockname()[1]
        try:
            return _bound_socket((address[0], port), socket.SOCK_DGRAM), stream
        except ConfigError:
            stream.close()
            if address[1] != 0 or attempt == _ATTEMPTS - 1:
                raise
    raise AssertionError("unreachable: the last attempt returns or raises")


def is_local(address: Address) -> bool:
    """Whether an interface of this host has the IP address now. The port may be in use."""
    try:
        with socket.socket(_family(address), socket.SOCK_DGRAM) as probe:
            probe.bind(address)
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


def _family(address: Address) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address[0] else socket.AF_INET


def _bound_socket(address: Address, kind: socket.SocketKind) -> socket.socket:
    made = socket.socket(_family(address), kind)
    made.setblocking(False)
    try:
        if kind is socket.SOCK_STREAM:
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        else:
            with suppress(OSError):  # not fatal: the default buffer just overflows sooner
                made.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER_BYTES)
        made.bind(address)
        if kind is socket.SOCK_STREAM:
            made.listen(128)
    except OSError as error:
        made.close()
        raise _bind_error(address, kind, error) from error
    return made


def _bind_error(address: Address, kind: socket.SocketKind, error: OSError) -> ConfigError:
    name = "TCP" if kind is socket.SOCK_STREAM else "UDP"
    where = f"{name} {format_address(address)}"
    if error.errno == errno.EADDRINUSE:
        return ConfigError(
            f"gossip cannot listen on {where}: the port is in use by another process"
        )
    return ConfigError(f"gossip cannot listen on {where}: {error.strerror}")


class PacketInbox(asyncio.DatagramProtocol):
    """Collects datagrams until the loop takes them."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._waiting: deque[tuple[bytes, Address]] = deque()
        self.dropped = 0
        self.transport: asyncio.DatagramTransport | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Not `isinstance`: the transports of some event loops do not inherit from this class.
        self.transport = cast("asyncio.DatagramTransport", transport)

    @override
    def datagram_received(self, data: bytes, addr: tuple[Any, ...]) -> None:
        if len(self._waiting) >= INBOX_MAX:
            self.dropped += 1
            return
        self._waiting.append((data, (addr[0], addr[1])))
        self._wake()

    @override
    def error_received(self, exc: Exception) -> None:
        """Ignore the error: a packet hit a closed port, which the probes will detect anyway."""

    @property
    def backlog(self) -> int:
        return len(self._waiting)

    def take(self, most: int) -> list[tuple[bytes, Address]]:
        """Return the oldest datagrams. If more are left, wake the loop again."""
        taken = [self._waiting.popleft() for _ in range(min(most, len(self._waiting)))]
        if self._waiting:
            self._wake()
        return taken

    def send(self, data: bytes, address: Address) -> bool:
        """Send a datagram. Returns False if the network refuses it."""
        if self.transport is None or self.transport.is_closing():
            return False
        try:
            self.transport.sendto(data, address)
        except OSError, ValueError:
            return False
        return True

    def close(self) -> None:
        if self.transport is not None:
            self.transport.close()

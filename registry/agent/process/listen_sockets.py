"""Opens the listening sockets of the front ends. The HTTP sockets open early in the start.

Loading modules and opening the store take most of an agent's start. Meanwhile the kernel accepts
connections on the open sockets and queues them. So during a restart, clients wait for a moment
instead of getting "connection refused". This module imports little for the same reason.
"""

import errno
import ipaddress
import os
import socket
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TypeAlias

import msgspec

from registry.agent.process.host import socket_owner
from registry.config.values import AgentConfig, UnixSockets
from registry.errors import ConfigError
from registry.runtime import start_state
from registry.runtime.open_files import BACKLOG
from registry.runtime.private_files import make_private_directory

_REASONS = {
    errno.EADDRINUSE: "the port is taken; stop the other program or choose another port",
    errno.EADDRNOTAVAIL: "no interface of this host has that address",
    errno.EACCES: "permission denied for that port",
}


class ListenAddress(msgspec.Struct, frozen=True):
    """A listener: an IP address and port, or `unix://PATH`."""

    address: str
    port: int = 0
    tls: bool = False

    @property
    def is_on_loopback(self) -> bool:
        try:
            return ipaddress.ip_address(self.address).is_loopback
        except ValueError:  # a unix socket
            return False


def configured_listeners(
    config: AgentConfig, kinds: Iterable[str] = ("http", "https")
) -> list[ListenAddress]:
    return [
        ListenAddress(address, getattr(config.ports, kind), tls=kind == "https")
        for kind in kinds
        for address in config.listen_addresses(kind)
    ]


class PortUse(msgspec.Struct, frozen=True):
    """A TCP or UDP port that a server binds, and the setting that names it."""

    key: str
    address: str
    port: int
    kind: socket.SocketKind

    def overlaps(self, other: PortUse) -> bool:
        ips = {ipaddress.ip_address(each.address.strip("[]")) for each in (self, other)}
        shares_address = len(ips) == 1 or any(each.is_unspecified for each in ips)
        return shares_address and (self.port, self.kind) == (other.port, other.kind)


def server_ports(config: AgentConfig) -> Iterator[PortUse]:
    """Yield the ports that a server with this configuration binds."""
    listeners = [
        ("server", config.bind_addr),
        ("serf_lan", config.serf_lan or config.bind_addr),
        ("serf_wan", config.serf_wan or config.bind_addr),
    ]
    for name in ("http", "https", "dns"):
        listeners += ((name, address) for address in config.listen_addresses(name))
    for name, address in listeners:
        port = getattr(config.ports, name)
        if port > 0 and not address.startswith("unix://"):
            yield PortUse(f"ports.{name}", address, port, socket.SOCK_STREAM)
            if name in ("dns", "serf_lan", "serf_wan"):
                yield PortUse(f"ports.{name}", address, port, socket.SOCK_DGRAM)


def validate_new_ports(config: AgentConfig, held: Sequence[PortUse]) -> None:
    """Briefly bind each port that the running server does not hold. Raises `ConfigError`."""
    for each in server_ports(config):
        if not any(map(each.overlaps, held)):
            with bound_socket(ListenAddress(each.address, each.port), each.kind, each.key) as sock:
                sock.close()


#: Listening sockets that no server uses yet.
OpenSockets: TypeAlias = dict[ListenAddress, socket.socket]


@contextmanager
def early_sockets(config: AgentConfig) -> Iterator[OpenSockets]:
    """Listen on every configured address, or on none if one fails.

    Errors are not reported here: `HttpServer` opens missing sockets and raises the error. On exit,
    sockets that no server uses are closed, which disconnects their clients.
    """
    sockets: OpenSockets = {}
    try:
        try:
            for listener in configured_listeners(config):
                sockets[listener] = open_socket(listener, config.unix_sockets)
                sockets[listener].listen(BACKLOG)
        except ConfigError, OSError:
            _close(sockets)
        yield sockets
    finally:
        _close(sockets)


def _close(sockets: OpenSockets) -> None:
    while sockets:
        _, sock = sockets.popitem()
        if sock.family == socket.AF_UNIX:
            Path(sock.getsockname()).unlink(missing_ok=True)
        sock.close()


def open_socket(listener: ListenAddress, unix: UnixSockets) -> socket.socket:
    """Return a bound socket for HTTP. Raise `ConfigError`."""
    if listener.address.startswith("unix://"):
        return _open_unix(
            Path(start_state.socket_path(listener.address.removeprefix("unix://"))), unix
        )
    key = "ports.https" if listener.tls else "ports.http"
    with bound_socket(listener, socket.SOCK_STREAM, key) as sock:
        return sock


@contextmanager
def bound_socket(
    listener: ListenAddress, kind: socket.SocketKind, key: str, note: str = ""
) -> Iterator[socket.socket]:
    """Bind a TCP or UDP socket, which the block may set up further. It stays open on success.

    Raises `ConfigError` for the setting `key`. The message has the address, `note` and a remedy.
    """
    try:
        ip = ipaddress.ip_address(listener.address.strip("[]"))
    except ValueError:
        raise ConfigError(
            f'"{listener.address}" is not an IP address', field="client_addr"
        ) from None
    family = socket.AF_INET6 if ip.version == 6 else socket.AF_INET
    try:
        with ExitStack() as on_failure:
            sock = on_failure.enter_context(socket.socket(family, kind))
            if kind == socket.SOCK_STREAM:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                # Accepted connections inherit TCP_NODELAY, so replies do not wait for delayed ACKs.
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, int(not ip.is_unspecified))
            sock.bind((str(ip), listener.port))
            sock.setblocking(False)
            yield sock
            on_failure.pop_all()
    except OSError as error:
        where = f"{listener.address}:{listener.port}{note}"
        reason = _REASONS.get(error.errno or 0) or error.strerror or error
        raise ConfigError(f"cannot listen on {where}: {reason}", field=key) from error


def _open_unix(path: Path, unix: UnixSockets) -> socket.socket:
    owner = socket_owner(unix)
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        if not path.parent.exists():  # a new data directory
            make_private_directory(path.parent)
        _remove_stale(path)
        sock.bind(str(path))
        sock.setblocking(False)
        if unix.mode:
            path.chmod(int(unix.mode, 8))
        if unix.user or unix.group:
            os.chown(path, *owner)
    except (OSError, ValueError) as error:
        sock.close()
        reason = getattr(error, "strerror", None) or str(error)
        raise ConfigError(f"cannot listen on unix://{path}: {reason}", field="addresses") from error
    return sock


def _remove_stale(path: Path) -> None:
    """Remove the socket of a process that has ended. Leave any other file alone."""
    if path.is_symlink() or not path.is_socket():
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        try:
            probe.connect(str(path))
        except OSError:
            path.unlink()

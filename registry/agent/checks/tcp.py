"""TCP checks: passing if a connection can be opened, with TLS if configured."""

import asyncio
import socket
import ssl
from collections.abc import Callable

from registry.agent.checks.base import BoundRunner, builtin_type
from registry.agent.outbound.check_tls import tls_error_text
from registry.agent.outbound.dialer import os_error_text
from registry.agent.outbound.overload import raise_if_exhausted
from registry.config import check_types
from registry.hooks import CheckResult
from registry.values.catalog import CRITICAL, PASSING


class TcpRunner(BoundRunner):
    """Opens a connection and closes it."""

    async def run(self) -> CheckResult:
        address = self.definition.tcp
        tls = self.definition.tcp_use_tls
        try:
            transport, _ = await connect(self, asyncio.Protocol, address, tls=tls)
        except (OSError, ValueError) as error:
            return CheckResult(CRITICAL, dial_text(address, error))
        transport.close()
        return CheckResult(PASSING, f"TCP connect {address}: Success")

    def timed_out(self, timeout_ns: int) -> CheckResult:
        return CheckResult(CRITICAL, f"dial tcp {self.definition.tcp}: i/o timeout")


async def connect[P: asyncio.Protocol](
    runner: BoundRunner, protocol: Callable[[], P], address: str, *, tls: bool, alpn: str = ""
) -> tuple[asyncio.Transport, P]:
    """Open a connection; with TLS, negotiate `alpn`. Raises `OSError`, `ValueError`."""
    host, port = split_address(address)
    dialer = runner.context.dialer
    verify = not runner.definition.tls_skip_verify
    context = await dialer.tls_context(verify=verify, protocol=alpn, is_check=True) if tls else None
    return await dialer.connect(protocol, host, port, context, runner.definition.tls_server_name)


def split_address(address: str) -> tuple[str, int]:
    """Return host and port of `host:port` or `[v6]:port`. Raises `ValueError` if one is invalid."""
    host, colon, port = address.rpartition(":")
    if not colon or (":" in host and not (host.startswith("[") and host.endswith("]"))):
        raise ValueError(f"address {address}: missing port in address")
    try:
        number = int(port)
    except ValueError:
        number = -1
    if not 0 <= number <= 65535:
        raise ValueError(f"address {port}: invalid port")
    return host.removeprefix("[").removesuffix("]"), number


def dial_text(address: str, error: Exception, network: str = "tcp") -> str:
    """Return why a connection could not be opened, in the words of Consul.

    Raises `Overloaded` if the agent itself has run out of a resource, such as ports.
    """
    raise_if_exhausted(error)
    if isinstance(error, socket.gaierror):
        return f"dial {network}: lookup {address.rpartition(':')[0]}: no such host"
    if isinstance(error, ssl.SSLError):
        return tls_error_text(error)
    if isinstance(error, OSError):
        return f"dial {network} {address}: connect: {os_error_text(error)}"
    return f"dial {network}: {error}"


CHECK_TYPE = builtin_type(check_types.TCP, TcpRunner, type_name="tcp")

"""HTTP/2 checks: passing if the server answers a PING frame (RFC 9113, section 6.7)."""

import asyncio
from functools import partial

from registry.agent.checks.base import BoundRunner
from registry.agent.checks.tcp import connect, dial_text
from registry.agent.outbound.overload import own_time
from registry.config import check_types
from registry.hooks import CheckResult
from registry.runtime.tasks import import_in_thread
from registry.values.catalog import CRITICAL, PASSING

_PAYLOAD = b"registry"
#: Most bytes read before the acknowledgement. Without a limit, our replies could fill the memory.
_BYTES_MAX = 32 * 1024


class H2PingRunner(BoundRunner):
    """Connects, sends a PING and waits for its acknowledgement."""

    async def run(self) -> CheckResult:
        with own_time():
            await import_in_thread("h2.connection")
        address = str(self.definition.plugin_settings["h2ping"])
        tls = self.definition.h2ping_use_tls
        reader = asyncio.StreamReader()
        protocol = partial(asyncio.StreamReaderProtocol, reader)
        try:
            writer, _ = await connect(self, protocol, address, tls=tls, alpn="h2")
        except (OSError, ValueError) as error:
            text = dial_text(address, error)
            return CheckResult(CRITICAL, f"Failed to dial to {address}: {text}")
        try:
            await _ping(reader, writer)
        except (OSError, ValueError) as error:
            return CheckResult(CRITICAL, f"HTTP2 ping failed: {error}")
        finally:
            writer.close()
        return CheckResult(PASSING, "HTTP2 ping was successful")

    def timed_out(self, timeout_ns: int) -> CheckResult:
        return CheckResult(CRITICAL, "HTTP2 ping failed: context deadline exceeded")


async def _ping(reader: asyncio.StreamReader, writer: asyncio.Transport) -> None:
    """Send a ping, and read until the server acknowledges it. Raises `OSError` or `ValueError`."""
    from h2.connection import H2Connection
    from h2.events import ConnectionTerminated, PingAckReceived
    from h2.exceptions import ProtocolError

    connection = H2Connection()
    connection.initiate_connection()
    connection.ping(_PAYLOAD)
    writer.write(connection.data_to_send())
    read_bytes = 0
    while data := await reader.read(4096):
        # The length of a first frame begins with 0. h2 would take "HTTP/1.1" for a long frame.
        if not read_bytes and data[0]:
            raise ValueError("the server does not speak HTTP/2")
        if (read_bytes := read_bytes + len(data)) > _BYTES_MAX:
            raise ValueError("the server sends frames, but no acknowledgement")
        try:
            events = connection.receive_data(data)
        except ProtocolError as error:
            raise ValueError(f"the server does not speak HTTP/2: {error}") from error
        writer.write(connection.data_to_send())
        if any(isinstance(it, PingAckReceived) and it.ping_data == _PAYLOAD for it in events):
            return
        if any(isinstance(it, ConnectionTerminated) for it in events):
            break
    raise ValueError("the server closed the connection")


CHECK_TYPE = check_types.H2PING.run_by(H2PingRunner, type_name="h2ping")

"""HTTP/2 checks: passing if the server answers a PING frame (RFC 9113, section 6.7).

A ping needs only a few simple frames, so this module encodes them itself.
"""

import asyncio
import struct
from functools import partial

from registry.agent.checks.base import BoundRunner
from registry.agent.checks.tcp import connect, dial_text
from registry.config import check_types
from registry.hooks import CheckResult
from registry.values.catalog import CRITICAL, PASSING

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
SETTINGS = 4
PING = 6
GOAWAY = 7
ACK = 1
_HEAD = struct.Struct(">BHBBI")  # length in three bytes, type, flags, stream
_PAYLOAD = b"registry"
#: Largest frame that a server may send, unless the client announces another limit.
_FRAME_BYTES_MAX = 16384
#: Most frames read before the acknowledgement. Without a limit, our replies could fill the memory.
_FRAMES_MAX = 1000


class H2PingRunner(BoundRunner):
    """Connects, sends a PING and waits for its acknowledgement."""

    async def run(self) -> CheckResult:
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
            writer.write(PREFACE + frame(SETTINGS) + frame(PING, payload=_PAYLOAD))
            await _acknowledged(reader, writer)
        except (OSError, EOFError, ValueError) as error:
            return CheckResult(CRITICAL, f"HTTP2 ping failed: {error}")
        finally:
            writer.close()
        return CheckResult(PASSING, "HTTP2 ping was successful")

    def timed_out(self, timeout_ns: int) -> CheckResult:
        return CheckResult(CRITICAL, "HTTP2 ping failed: context deadline exceeded")


def frame(kind: int, flags: int = 0, payload: bytes = b"") -> bytes:
    """Encode a frame of stream 0, the connection itself."""
    return _HEAD.pack(len(payload) >> 16, len(payload) & 0xFFFF, kind, flags, 0) + payload


async def _acknowledged(reader: asyncio.StreamReader, writer: asyncio.Transport) -> None:
    """Read until the server acknowledges our ping. Raises `EOFError`, `OSError`, `ValueError`."""
    for _ in range(_FRAMES_MAX):
        high, low, kind, flags, _ = _HEAD.unpack(await reader.readexactly(_HEAD.size))
        length = high << 16 | low
        if length > _FRAME_BYTES_MAX:
            raise ValueError("the server does not speak HTTP/2")
        payload = await reader.readexactly(length)
        if kind == PING and flags & ACK and payload == _PAYLOAD:
            return
        if kind == SETTINGS and not flags & ACK:
            writer.write(frame(SETTINGS, ACK))
        if kind == GOAWAY:
            raise ValueError("the server closed the connection")
    raise ValueError("the server sends frames, but no acknowledgement")


CHECK_TYPE = check_types.H2PING.run_by(H2PingRunner, type_name="h2ping")

"""Sends one message by TCP and reads the reply; resolves addresses.

Source: gossip.md, section 2.7.
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from collections.abc import Callable
from contextlib import suppress

from registry.membership.addresses import Address
from registry.membership.interfaces import OpenStream
from registry.membership.shell.long_streams import seal
from registry.membership.swim.stream_reading import StreamBuffer

_CHUNK_BYTES = 64 << 10


async def read_message(
    reader: asyncio.StreamReader,
    received: Callable[[int], None] = lambda byte_count: None,
    is_refused: Callable[[bytes], bool] = lambda beginning: False,
) -> bytes:
    """Read one complete message, or b"" if the peer closes first. Raises `RemoteProtocolError`.

    `received` is called with the size of each chunk. If `is_refused` returns True for the first
    chunk, only that is read and returned.
    """
    buffer = StreamBuffer()
    is_first = True
    while chunk := await reader.read(_CHUNK_BYTES):
        if is_first and is_refused(chunk):
            return chunk
        is_first = False
        received(len(chunk))
        message = buffer.feed(chunk)
        if message is not None:
            return message
    return b""


async def exchange_message(request: OpenStream) -> bytes:
    """Send a request and return the reply. Raises `OSError` and `RemoteProtocolError`."""
    data = await seal(request.content)
    reader, writer = await asyncio.open_connection(*request.address)
    try:
        writer.write(data)
        await writer.drain()
        reply = await read_message(reader) if request.expects_reply else b""
        writer.close()
        await writer.wait_closed()
        return reply
    finally:
        writer.transport.abort()


def dial_error(problem: Exception) -> str:
    """Return why an address could not be reached, in the words of the API."""
    if isinstance(problem, TimeoutError):
        return "i/o timeout"
    if isinstance(problem, ConnectionRefusedError):
        return "connect: connection refused"
    if isinstance(problem, OSError):
        return problem.strerror or str(problem)
    return f"the peer speaks another protocol, use the port serf_lan or serf_wan: {problem}"


async def resolve(text: str, default_port: int) -> list[Address]:
    """Return the addresses for `host`, `host:port`, `[v6]:port` or a plain IP address."""
    host, port = _split(text, default_port)
    with suppress(ValueError):
        return [(str(ipaddress.ip_address(host)), port)]
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(host, port, type=socket.SOCK_DGRAM)
    return list(dict.fromkeys((str(info[4][0]), int(info[4][1])) for info in found))


def _split(text: str, default_port: int) -> Address:
    with suppress(ValueError):
        return str(ipaddress.ip_address(text.strip("[]"))), default_port
    host, colon, port = text.rpartition(":")
    if not colon:
        return text, default_port
    if not port.isdigit() or not 0 < int(port) <= 65535:
        raise ValueError(f"invalid port {port!r}")
    return host.strip("[]"), int(port)

"""Options of the socket behind an asyncio transport."""

import asyncio
import socket
import struct
from contextlib import suppress


def set_reset_on_close(transport: asyncio.BaseTransport, *, is_on: bool) -> None:
    """Choose whether closing drops the unsent data, and shows the peer an error (a TCP reset)."""
    if sock := transport.get_extra_info("socket"):
        with suppress(OSError):  # the peer may have left
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_on, 0))

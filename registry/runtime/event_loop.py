"""The agent's event loop. Importing this module raises `ImportError` without uvloop."""

import socket
from contextlib import suppress
from typing import Any, override

import uvloop

from registry.runtime.network_defaults import keep_alive


class KeepaliveLoop(uvloop.Loop):
    """Turns on keepalive itself, because uvloop connects without Python's `socket` class."""

    @override
    async def create_connection(self, *arguments: Any, **options: Any) -> Any:
        transport: Any  # uvloop declares a wrong type
        transport, protocol = await super().create_connection(*arguments, **options)
        with suppress(OSError, ValueError):  # the peer may have left
            if not transport.is_closing() and (opened := transport.get_extra_info("socket")):
                # Borrow the descriptor: uvloop would duplicate it for each option.
                sock = socket.socket(fileno=opened.fileno())
                keep_alive(sock)
                sock.detach()
        return transport, protocol

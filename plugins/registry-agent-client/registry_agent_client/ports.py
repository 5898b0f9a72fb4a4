"""Finds the ports on which this process listens. This works only on Linux.

Connecting to the port would not be reliable: it may reach the previous process, or miss a port that
is mapped.
"""

import asyncio
import os
import socket
import sys
from contextlib import suppress

from .tasks import logger
from .timing import now

#: How long to wait for the registered port to open, before any listening port is accepted. Behind a
#: proxy or a port mapping, a process listens on a different port than it registers.
OTHER_PORT_S = 5.0
#: The ports are polled, because a web server does not tell its application when it listens.
POLL_S = 0.1


def listening() -> set[int] | None:
    """Return this process's listening ports, with 0 for a Unix socket, or None if unknown."""
    if sys.platform != "linux" or not os.path.isdir("/proc/self/fd"):
        return None
    ports = set()
    with suppress(OSError):  # the process may be out of file descriptors
        for name in os.listdir("/proc/self/fd"):
            # Wrap the descriptor. SOCK_NONBLOCK keeps Python from changing its blocking mode.
            with suppress(OSError):
                found = socket.SocketType(-1, socket.SOCK_NONBLOCK, 0, int(name))
                try:
                    if found.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                        ports.add(0 if found.family == socket.AF_UNIX else found.getsockname()[1])
                finally:
                    found.detach()
    return ports


async def wait_until_open(port: int) -> None:
    """Wait until this process listens on `port`. After `OTHER_PORT_S`, any port will do."""
    deadline = now() + OTHER_PORT_S
    has_warned = False
    while (ports := await asyncio.to_thread(listening)) is not None:
        if port in ports or (ports and now() > deadline):
            return
        if now() > deadline and not has_warned:
            has_warned = True
            logger.warning("the instance is critical until this process listens: port=%d", port)
        await asyncio.sleep(POLL_S)

"""What the client must know about gunicorn, whose master listens before any worker can answer."""

import asyncio
import os
import socket
from contextlib import closing, suppress
from typing import Any

from .signals import server_handler

#: The path of a Unix socket, or a tuple that begins with a host and a port.
Address = str | bytes | tuple[Any, ...]


def _process() -> Any:
    """Return gunicorn's master or worker object, which handles SIGTERM, or else None."""
    handler = server_handler()
    is_gunicorn = (getattr(handler, "__module__", None) or "").startswith("gunicorn.")
    return getattr(handler, "__self__", None) if is_gunicorn else None


def _is_master() -> bool:
    process = _process()
    return hasattr(process, "LISTENERS") and process.pid == os.getpid()


def is_worker() -> bool:
    """Whether this process is a worker, which gunicorn may replace without a signal."""
    return _process() is not None and not _is_master()


def master_address() -> Address | None:
    """Return an address on which this process listens, if it is gunicorn's master."""
    listeners: list[socket.socket] = _process().LISTENERS if _is_master() else []
    return listeners[0].getsockname() if listeners else None


async def wait_for_worker(address: Address) -> None:
    """Wait until a worker accepts a connection, as it does once it has loaded the application.

    The connection carries no request, so the worker just closes it. An error ends the wait too.
    """
    with suppress(OSError):
        if isinstance(address, tuple):
            reader, writer = await asyncio.open_connection(*address[:2])
        else:
            reader, writer = await asyncio.open_unix_connection(os.fsdecode(address))
        with closing(writer):
            writer.write_eof()
            await reader.read(1)

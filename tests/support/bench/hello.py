"""The unit of all rates: a bare ASGI application on uvicorn that answers with a constant."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import support
from registry.testing.ports import free_ports
from registry.testing.process import wait_until


async def app(scope: object, receive: object, send: Callable[[object], Awaitable[None]]) -> None:
    headers = [(b"content-length", b"2")]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": b"ok"})


@contextmanager
def hello_server() -> Iterator[str]:
    """Run the application in its own process, and yield its URL."""
    (port,) = free_ports(1)
    command = [sys.executable, "-m", "uvicorn", f"{__name__}:app", f"--port={port}"]
    command += ["--loop=uvloop", "--http=httptools", "--lifespan=off"]
    command += ["--no-access-log", "--log-level=error"]

    def listens() -> bool:
        with socket.socket() as connection:
            return connection.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(command, cwd=support.DIRECTORY) as process:
        try:
            wait_until(listens, "the start of uvicorn")
            yield f"http://127.0.0.1:{port}/"
        finally:
            process.kill()

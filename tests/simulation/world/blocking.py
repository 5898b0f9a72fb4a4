"""Blocking code, such as a command, in the simulated world: the world runs while the code waits."""

import asyncio
import io
import socket
import ssl
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from simulation.world.network import Address
from simulation.world.process import Process, current_process, running

_START_THREAD = threading.Thread.start


class RunFailed(BaseException):
    """Ends the blocking code, past its own handlers. The scheduler has the failure."""


def wait_for[T](work: Coroutine[Any, Any, T], limit_s: float | None = None) -> T:
    """Run the world until `work` has ended in the calling process. Raises `TimeoutError`."""
    process = current_process()
    scheduler = process.scheduler

    async def limited() -> T:
        try:
            async with asyncio.timeout(limit_s):
                return await work
        finally:
            scheduler.has_ended = True

    task = process.create_task(limited())
    scheduler.run()
    running.process = process
    if scheduler.failure:
        raise RunFailed
    scheduler.has_ended = False
    return task.result()


class _Socket(io.RawIOBase):
    """What `http.client` uses of a socket, for one request."""

    family = socket.AF_INET
    type = socket.SOCK_STREAM

    def __init__(self, address: Address, limit_s: float | None, *_: object) -> None:
        self._limit_s = limit_s
        self._has_file = False
        self._reader, self._writer = wait_for(asyncio.open_connection(*address), limit_s)

    def getsockopt(self, *option: int) -> int:
        return 0

    def setsockopt(self, *option: int) -> None:
        """Options have no effect."""

    def start_tls(self, context: ssl.SSLContext, server_hostname: str) -> _Socket:
        wait_for(self._writer.start_tls(context, server_hostname=server_hostname), self._limit_s)
        return self

    def sendall(self, data: bytes) -> None:
        self._writer.write(data)

    def makefile(self, mode: str) -> io.BufferedReader:
        self._has_file = True
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = wait_for(self._reader.read(len(buffer)), self._limit_s)
        buffer[: len(data)] = data
        return len(data)

    def close(self) -> None:
        """The second of two calls counts if there is a file, as for a real socket."""
        if not self._has_file:
            self._writer.close()
        self._has_file = False

    def __del__(self) -> None:
        """Only `close` closes."""


def run_now[T](pool: object, job: Callable[..., T], *arguments: Any, **options: Any) -> Future[T]:
    future: Future[T] = Future()
    try:
        future.set_result(job(*arguments, **options))
    except Exception as error:
        future.set_exception(error)
    return future


@contextmanager
def blocking_as(process: Process) -> Iterator[None]:
    """Let the block be this process. Its own threads are real, so they must not use the world."""

    def replaced(owner: Any, name: str, ours: Any) -> Any:
        theirs = getattr(owner, name)

        def call(*arguments: Any, **options: Any) -> Any:
            return (ours if running.process is process else theirs)(*arguments, **options)

        return patch.object(owner, name, call)

    with (
        patch.object(running, "process", process),
        replaced(time, "sleep", lambda seconds: wait_for(asyncio.sleep(seconds))),
        replaced(socket, "create_connection", _Socket),
        replaced(ssl.SSLContext, "wrap_socket", lambda tls, to, **name: to.start_tls(tls, **name)),
        replaced(ThreadPoolExecutor, "submit", run_now),
        replaced(threading.Thread, "start", _START_THREAD),
    ):
        yield

"""Runs the programs of script checks, as children of one helper: `registry.programs.reaper`."""

from __future__ import annotations

import asyncio
import itertools
import os
import socket
import subprocess
import sys
from collections.abc import Sequence
from typing import cast

from registry.agent.outbound.overload import own_time, raise_if_exhausted
from registry.agent.outbound.processes import REAP_SECONDS, CannotStart, Sink
from registry.errors import Overloaded
from registry.programs import reaper
from registry.programs.program import start_error
from registry.runtime import open_files
from registry.runtime.tasks import is_set_within

_REAPER_ENDED = "the process that runs scripts has ended"


class Scripts:
    """Runs an agent's scripts in a helper process, which is started or restarted on demand."""

    def __init__(self) -> None:
        self._reaper: _Reaper | None = None
        self._starting = asyncio.Lock()

    async def run(self, args: Sequence[str], output: Sink) -> int:
        """Run a program and return its exit status; negative: the signal that ended it.

        Its process group is killed when it exits, when this call is cancelled, and when the agent
        ends. Raises `CannotStart`, or `Overloaded` if the failure is not the program's fault.
        """
        async with self._starting:
            if self._reaper is None or self._reaper.has_ended:
                self._reaper = await _connect_to_new_reaper()
        try:
            return await self._reaper.run(args, output)
        except BlockingIOError as error:  # EAGAIN of `fork`
            raise Overloaded("cannot start any more processes") from error
        except OSError as error:
            raise_if_exhausted(error)
            raise CannotStart(start_error(args, error)) from error

    def close(self) -> None:
        if self._reaper is not None:
            self._reaper.close()


class _Run:
    """The state of one running script, as the reaper process reports it."""

    def __init__(self, output: Sink) -> None:
        self.output = output
        self.started, self.ended = asyncio.Event(), asyncio.Event()
        self.outcome: int | Exception = 0

    def end(self, outcome: int | Exception) -> None:
        self.outcome = outcome
        self.started.set()
        self.ended.set()


class _Reaper(asyncio.Protocol):
    """The connection to one reaper process."""

    _transport: asyncio.Transport

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        self._received = bytearray()
        self._numbers = itertools.count()
        self._runs: dict[int, _Run] = {}

    @property
    def has_ended(self) -> bool:
        return self._transport.is_closing()

    async def run(self, args: Sequence[str], output: Sink) -> int:
        if self.has_ended:
            raise Overloaded(_REAPER_ENDED)
        number = next(self._numbers)
        self._transport.write(reaper.encode("start", number, list(args)))
        run = self._runs[number] = _Run(output)
        try:
            # waiting for other scripts to start does not count towards the timeout
            with own_time():
                await run.started.wait()
            await run.ended.wait()
        finally:
            if not run.ended.is_set() and not self.has_ended:
                self._transport.write(reaper.encode("kill", number))
                if not await is_set_within(run.ended, REAP_SECONDS):
                    self.close()  # the reaper hangs: end it, which kills all its scripts
        if isinstance(run.outcome, Exception):
            raise run.outcome
        return run.outcome

    def close(self) -> None:
        self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._received += data
        for kind, number, value in reaper.take_messages(self._received):
            if kind == "started":
                self._runs[number].started.set()
            elif kind == "output":
                self._runs[number].output.write(value)
            elif kind == "failed":
                self._runs.pop(number).end(OSError(value, os.strerror(value)))
            else:
                self._runs.pop(number).end(value)

    def connection_lost(self, error: Exception | None) -> None:
        for run in self._runs.values():
            run.end(Overloaded(_REAPER_ENDED))
        self._process.kill()
        asyncio.get_running_loop().run_in_executor(None, self._process.wait)


async def _connect_to_new_reaper() -> _Reaper:
    try:
        ours, theirs = socket.socketpair()
        with ours, theirs:
            process, loop = _start_process(theirs), asyncio.get_running_loop()
            _, connection = await loop.create_connection(lambda: _Reaper(process), sock=ours.dup())
    except OSError as error:
        raise Overloaded(f"cannot start the process that runs scripts: {error}") from error
    return connection


def _start_process(channel: socket.socket) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [sys.executable, "-I", "-S", reaper.__file__, str(open_files.original_limit)],
        stdin=subprocess.DEVNULL,
        stdout=channel.fileno(),
        start_new_session=True,  # shield the reaper from signals to the agent's group
    )

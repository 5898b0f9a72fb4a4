"""Runs child processes for checks and watch handlers, each in its own process group.

Killing the group also kills the children of a script. Standard output and standard error share one
pipe, which the event loop reads.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Iterator, Mapping, Sequence
from typing import Protocol

#: The output is complete when the process ends, unless a child still holds the pipe open. This
#: limits the wait for such a child.
DRAIN_SECONDS = 0.25
#: A killed process ends at once, unless it hangs in the kernel. This limits the wait for it.
REAP_SECONDS = 5.0
READ_BYTES = 65536


class Sink(Protocol):
    """Receives the output of a process in pieces; must not block."""

    def write(self, data: bytes) -> object: ...


class CannotStart(Exception):
    """The program is missing or not executable; the text says which."""


async def run_process(
    args: Sequence[str],
    output: Sink,
    *,
    stdin: bytes = b"",
    environment: Mapping[str, str] | None = None,
) -> int:
    """Run a program and return its exit status; negative: the signal that ended it.

    Cancelling this call kills the whole process group first. Raises `CannotStart`.
    """
    with _pipe_into(output) as (write_fd, ended):
        process = await _start(args, write_fd, bool(stdin), environment)
        try:
            if process.stdin is not None:
                await _feed(process.stdin, stdin)
            status = await process.wait()
        except BaseException:
            await _kill_group(process)
            raise
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(DRAIN_SECONDS):
                await ended.wait()
        return status


async def _start(
    args: Sequence[str], write_fd: int, feeds: bool, environment: Mapping[str, str] | None
) -> asyncio.subprocess.Process:
    try:
        return await asyncio.create_subprocess_exec(
            *args,
            stdin=asyncio.subprocess.PIPE if feeds else asyncio.subprocess.DEVNULL,
            stdout=write_fd,
            stderr=write_fd,
            env=environment,
            start_new_session=True,
        )
    except (OSError, ValueError) as problem:
        raise CannotStart(_start_text(args[0], problem)) from problem
    finally:
        os.close(write_fd)  # the child has its own copy


def _start_text(program: str, problem: Exception) -> str:
    if isinstance(problem, FileNotFoundError) and "/" not in program:
        return f'exec: "{program}": executable file not found in $PATH'
    reason = problem.strerror if isinstance(problem, OSError) else str(problem)
    return f"fork/exec {program}: {(reason or str(problem)).lower()}"


async def _feed(stream: asyncio.StreamWriter, data: bytes) -> None:
    """Write all data. A program that closes its input early is not an error."""
    with contextlib.suppress(BrokenPipeError, ConnectionResetError):
        if not stream.is_closing():  # uvloop refuses to write after the program has ended
            stream.write(data)
            await stream.drain()
    stream.close()


async def _kill_group(process: asyncio.subprocess.Process) -> None:
    if process.returncode is not None:
        return
    # The process leads its group and was not reaped yet, so no other process can have this id.
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(REAP_SECONDS):
            await process.wait()


@contextlib.contextmanager
def _pipe_into(output: Sink) -> Iterator[tuple[int, asyncio.Event]]:
    """Open a pipe and pass its data to `output`. Yields its write end, and an event for end of
    file."""
    loop = asyncio.get_running_loop()
    read_fd, write_fd = os.pipe()
    os.set_blocking(read_fd, False)
    ended = asyncio.Event()

    def read() -> None:
        try:
            data = os.read(read_fd, READ_BYTES)
        except BlockingIOError:
            return
        if data:
            output.write(data)
        else:
            loop.remove_reader(read_fd)
            ended.set()

    loop.add_reader(read_fd, read)
    try:
        yield write_fd, ended
    finally:
        loop.remove_reader(read_fd)
        os.close(read_fd)

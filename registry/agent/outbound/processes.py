"""Runs programs for remote execution and dry-run starts (`registry.programs`).

Standard output and standard error share one pipe, which the event loop reads.
"""

import asyncio
import contextlib
import os
from collections.abc import Iterator, Sequence
from typing import Protocol

from registry.programs.program import Program
from registry.programs.start_errors import start_error
from registry.runtime.tasks import is_set_within

#: The time that a cancelled program has between SIGTERM and SIGKILL. The agent's exit waits for it.
GRACE_SECONDS = 2.0
#: How long to wait for the rest of the output after a program has exited. The pipe stays open as
#: long as a background child of the program holds it.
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
) -> int:
    """Run a program and return its exit status; negative: the signal that ended it.

    Cancelling this call ends the program and all its descendants first. A program that exits by
    itself may leave others running in the background. Raises `CannotStart`.
    """
    loop = asyncio.get_running_loop()
    exited = asyncio.Event()

    def report_exit() -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(exited.set)

    try:
        with _pipe_into(output) as (write_fd, drained):
            try:
                program = Program(
                    args,
                    stdin=stdin,
                    output=write_fd,
                    keeps_background=True,
                    grace_s=GRACE_SECONDS,
                    on_end=report_exit,
                )
            finally:
                os.close(write_fd)  # the program has its own copy
            try:
                await exited.wait()
            except BaseException:
                program.stop()
                await is_set_within(exited, REAP_SECONDS)
                raise
            await is_set_within(drained, DRAIN_SECONDS)
            return program.wait()
    except OSError as error:
        raise CannotStart(await asyncio.to_thread(start_error, args, error)) from error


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

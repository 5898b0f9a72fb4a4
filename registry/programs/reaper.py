"""The helper process that runs an agent's check scripts.

This file is itself run as a script, so it may import only the standard library.

Each script has a process group of its own. The reaper kills that group when the script exits, when
the agent asks for it, and when the agent's socket closes.

The agent does not start scripts itself, for three reasons. Its event loop would wait for each
`exec`. It could be killed before another process knows of the new script. And the script would
inherit the agent's raised limit of open files.

Each message is a kind, the number of the run, and a value:

    to the reaper   "start" with the words of the command; "kill"
    to the agent    "failed" with an errno; or "started", "output" with bytes, and "ended" with the
                    exit status
"""

from __future__ import annotations

import errno
import marshal
import os
import select
import signal
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

if sys.platform != "win32":  # this module is also imported on Windows
    import fcntl
    import resource

#: The size of each read. One read empties a pipe, because Linux limits pipes to this size.
READ_BYTES = 1 << 20

_LENGTH_BYTES = 4
_PR_SET_CHILD_SUBREAPER = 36
_SIGNALS = [int(number) for number in signal.valid_signals()]


def encode(kind: str, run: int, value: Any = None) -> bytes:
    data = marshal.dumps((kind, run, value))
    return len(data).to_bytes(_LENGTH_BYTES) + data


def take_messages(received: bytearray) -> Iterator[tuple[str, int, Any]]:
    """Remove the complete messages from `received`, and yield them."""
    while len(received) >= (end := _LENGTH_BYTES + int.from_bytes(received[:_LENGTH_BYTES])):
        message = marshal.loads(received[_LENGTH_BYTES:end])
        del received[:end]
        yield message


class Script:
    """A running script. Its standard output and standard error share one pipe."""

    def __init__(self, words: list[str], environment: dict[bytes, bytes], files_max: int) -> None:
        """Start the script. Raises `OSError`, or `ValueError` for invalid arguments."""
        self._descriptors: list[int] = []
        try:
            # The write end stays open here too, so that the end of file does not wake the reaper.
            self.output, writing = self._open_pipe()
            lifeline = self._open_pipe()
            self.pid = _spawn(words, environment, files_max, writing)
        except BaseException:
            self._close()
            raise
        os.set_blocking(self.output, False)
        _kill_on_close(lifeline, self.pid)

    def kill(self) -> None:
        with suppress(OSError):
            os.killpg(self.pid, signal.SIGKILL)
        self._close()

    def _open_pipe(self) -> tuple[int, int]:
        self._descriptors += (ends := os.pipe())
        return ends

    def _close(self) -> None:
        for descriptor in self._descriptors:
            os.close(descriptor)


def _spawn(words: list[str], environment: dict[bytes, bytes], files_max: int, output: int) -> int:
    # Redirect before lowering the file limit: `posix_spawn` cannot copy a descriptor above it.
    os.dup2(output, 1)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max or soft, hard))
    try:
        return os.posix_spawnp(
            words[0],
            words,
            environment,
            file_actions=[(os.POSIX_SPAWN_DUP2, 1, 2)],
            setpgroup=0,
            setsigdef=_SIGNALS,
        )
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def _kill_on_close(pipe: tuple[int, int], group: int) -> None:
    """Let Linux kill a process group when this pipe closes, even if the reaper itself is killed.

    When one end closes, the kernel signals the owner of the other end (fcntl(2), "Managing
    signals"). Here the owner is the group, and the signal is SIGKILL.
    """
    if sys.platform == "linux":
        with suppress(OSError):  # a sandbox may not support these calls
            for end in pipe:
                fcntl.fcntl(end, fcntl.F_SETOWN, -group)
                fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
                fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)


class Reaper:
    """Runs scripts for the agent at the other end of `channel`."""

    def __init__(self, channel: int, files_max: int) -> None:
        self._channel, self._files_max = channel, files_max
        self._environment = dict(os.environb)
        self._poll = select.poll()
        self._received, self._unsent = bytearray(), bytearray()
        self._scripts: dict[int, Script] = {}  # by run number
        self._runs_by_pid: dict[int, int] = {}  # kept until the script is reaped
        self._runs_by_output: dict[int, int] = {}

    def serve(self) -> None:
        """Run scripts until the agent ends, then raise `ConnectionError`."""
        exits, wakeup = os.pipe()
        os.set_blocking(wakeup, False)
        signal.set_wakeup_fd(wakeup, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda number, frame: None)
        self._poll.register(exits, select.POLLIN)
        self._poll.register(self._channel, select.POLLIN)
        try:
            while True:
                for descriptor, _ in self._poll.poll():
                    if descriptor == self._channel:
                        self._obey()
                    elif descriptor == exits:
                        os.read(exits, 4096)
                        self._collect()
                    elif descriptor in self._runs_by_output:
                        self._forward_output(self._runs_by_output[descriptor])
                while self._unsent:
                    del self._unsent[: os.write(self._channel, self._unsent)]
        finally:
            for script in self._scripts.values():
                script.kill()

    def _obey(self) -> None:
        if not (data := os.read(self._channel, READ_BYTES)):
            raise ConnectionError
        self._received += data
        for kind, run, words in take_messages(self._received):
            if kind == "start":
                self._start(run, words)
            else:
                self._end(run, -signal.SIGKILL)

    def _start(self, run: int, words: list[str]) -> None:
        try:
            script = Script(words, self._environment, self._files_max)
        except (OSError, ValueError) as error:
            self._unsent += encode("failed", run, getattr(error, "errno", errno.EINVAL))
            return
        self._scripts[run] = script
        self._runs_by_pid[script.pid] = self._runs_by_output[script.output] = run
        self._poll.register(script.output, select.POLLIN)
        self._unsent += encode("started", run)

    def _forward_output(self, run: int) -> None:
        with suppress(BlockingIOError):
            self._unsent += encode("output", run, os.read(self._scripts[run].output, READ_BYTES))

    def _collect(self) -> None:
        """Collect the scripts that have exited, and the orphans that this process has adopted."""
        with suppress(ChildProcessError):
            while (exited := os.waitpid(-1, os.WNOHANG))[0]:
                pid, status = exited
                if pid in self._runs_by_pid:
                    self._end(self._runs_by_pid.pop(pid), os.waitstatus_to_exitcode(status))

    def _end(self, run: int, status: int) -> None:
        if run in self._scripts:
            self._forward_output(run)
            script = self._scripts.pop(run)
            del self._runs_by_output[script.output]
            self._poll.unregister(script.output)
            script.kill()
            self._unsent += encode("ended", run, status)


def main() -> None:
    """Run the reaper.

    Standard output is the socket to the agent, and the argument is the scripts' limit of open
    files, or 0.
    """
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    # Adopt orphans here. Otherwise an agent that runs as PID 1 would get them and never reap them.
    if sys.platform == "linux":
        import ctypes

        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
    with suppress(ConnectionError):
        Reaper(os.dup(1), int(sys.argv[1])).serve()


if __name__ == "__main__":
    main()

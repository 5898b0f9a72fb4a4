"""The helper process that runs an agent's scripts: those of checks, and watch handlers.

This file is itself run as a script, so it may import only the standard library.

Each script has a process group of its own. While a check's script runs, the spawner kills that
group when the agent asks for it or ends. It never kills a handler, or what a finished script has
left running. A process dies if it writes to a pipe without a reader, so the spawner reads each
output until it closes, even after the agent has ended.

The agent does not start scripts itself, for three reasons. Its event loop would wait for each
`exec`. It could be killed before another process knows of the new script. And the script would
inherit the agent's raised limit of open files.

Each message is a kind, the number of the run, and a value:

    to the spawner   "start" with the fields of a `Job`; "kill"; "discard" the further output
    to the agent    "failed" with an errno; or "started", "output" and "errors" with bytes,
                    "ended" with the exit status, and last "closed", when the output has closed
"""

import errno
import marshal
import os
import select
import signal
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

if sys.platform != "win32":  # this module is also imported on Windows
    import fcntl
    import resource

#: The size of each read. One read empties a pipe, because Linux limits pipes to this size.
READ_BYTES = 1 << 20
#: A check's output up to this size is sent with its exit status, so that the agent wakes only once.
PENDING_BYTES_MAX = 4096
#: Most finished scripts whose output is still read. Each takes up to three file descriptors.
DRAINED_MAX = 256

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


class Job(NamedTuple):
    """What to run. Only a handler has `stdin`, and a pipe of its own for standard error."""

    words: tuple[str, ...]
    variables: dict[bytes, bytes]  # added to the environment
    is_handler: bool = False
    stdin: bytes = b""


class Script:
    """A script, from its start until it has exited and its output has closed."""

    def __init__(self, run: int, job: Job, environment: dict[bytes, bytes], files_max: int) -> None:
        """Start the script. Raises `OSError`, or `ValueError` for invalid arguments."""
        self.run = run
        self.words = job.words
        self.is_handler = job.is_handler
        self.is_running = True
        self.is_discarded = False
        self.pending = b""  # output that is not sent yet
        self.unwritten = memoryview(job.stdin)
        #: Our open ends of the script's pipes, each with its kind: "input", "output" or "errors".
        self.pipes: dict[int, str] = {}
        # The script's ends stay open here while it runs, so that its exit wakes the spawner once.
        self._held: list[int] = []
        self._lifeline: tuple[int, ...] = ()
        try:
            streams = {1: self._open_pipe("output")}
            if job.is_handler:
                streams[0] = self._open_pipe("input")
                streams[2] = self._open_pipe("errors")
            else:
                streams[2] = streams[1]
                self._lifeline = os.pipe()
                self._held += self._lifeline
            with _redirected(streams):
                self.pid = _spawn(job.words, environment | job.variables, files_max)
        except BaseException:
            for descriptor in (*self._held, *self.pipes):
                os.close(descriptor)
            raise
        _kill_on_close(self._lifeline, self.pid)

    def kill(self) -> None:
        with suppress(OSError):
            os.killpg(self.pid, signal.SIGKILL)

    def release(self) -> None:
        """Record the script's end. The rest of its process group may run on."""
        self.is_running = False
        for end in self._lifeline:
            fcntl.fcntl(end, fcntl.F_SETFL, 0)  # undoes `_kill_on_close`
        for descriptor in self._held:
            os.close(descriptor)

    def _open_pipe(self, kind: str) -> int:
        """Open a pipe, and return the script's end."""
        reading, writing = os.pipe()
        ours, theirs = (writing, reading) if kind == "input" else (reading, writing)
        self.pipes[ours] = kind
        self._held.append(theirs)
        os.set_blocking(ours, False)
        return theirs


@contextmanager
def _redirected(streams: dict[int, int]) -> Iterator[None]:
    """Replace our standard streams, by number, so that a script inherits them.

    `posix_spawn` itself cannot copy a descriptor that lies above the script's limit of open files.
    """
    saved: dict[int, int] = {}
    try:
        for number, descriptor in streams.items():
            saved[number] = os.dup(number)
            os.dup2(descriptor, number)
        yield
    finally:
        for number, descriptor in saved.items():
            os.dup2(descriptor, number)
            os.close(descriptor)


def _spawn(words: tuple[str, ...], environment: dict[bytes, bytes], files_max: int) -> int:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max or soft, hard))
    try:
        return os.posix_spawnp(words[0], words, environment, setpgroup=0, setsigdef=_SIGNALS)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def _kill_on_close(pipe: tuple[int, ...], group: int) -> None:
    """Let Linux kill a process group when this pipe closes, even if the spawner itself is killed.

    When one end closes, the kernel signals the owner of the other end (fcntl(2), "Managing
    signals"). Here the owner is the group, and the signal is SIGKILL.
    """
    if sys.platform == "linux":
        with suppress(OSError):  # a sandbox may not support these calls
            for end in pipe:
                fcntl.fcntl(end, fcntl.F_SETOWN, -group)
                fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
                fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)


class ScriptSpawner:
    """Runs scripts for the agent at the other end of `channel`."""

    def __init__(self, channel: int, files_max: int) -> None:
        self._channel = channel
        self._files_max = files_max
        self._environment = dict(os.environb)
        # Python sets this variable in the C locale (PEP 538).
        with suppress(OSError), open("/proc/self/environ", "rb") as file:
            if b"\0LC_CTYPE=" not in b"\0" + file.read():
                self._environment.pop(b"LC_CTYPE", None)
        self._buffer = memoryview(bytearray(READ_BYTES))
        self._poll = select.poll()
        self._received = bytearray()
        self._unsent = bytearray()
        self._scripts: dict[int, Script] = {}  # by run number
        self._by_pid: dict[int, Script] = {}  # kept until the script is reaped
        self._by_pipe: dict[int, Script] = {}
        self._drained: dict[int, Script] = {}  # finished, with open pipes; oldest first
        self._exits, wakeup = os.pipe()
        os.set_blocking(wakeup, False)
        signal.set_wakeup_fd(wakeup, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda number, frame: None)
        self._poll.register(self._exits, select.POLLIN)
        self._poll.register(channel, select.POLLIN)

    def serve(self) -> None:
        """Run scripts until the agent ends, then raise `ConnectionError`."""
        try:
            while True:
                self._step()
                while self._unsent:
                    del self._unsent[: os.write(self._channel, self._unsent)]
        finally:
            self._poll.unregister(self._channel)
            for script in list(self._scripts.values()):
                script.is_discarded = True
                if not script.is_handler:
                    self._kill(script)

    def drain(self) -> None:
        """Serve the pipes of the remaining processes until all are closed."""
        while self._scripts:
            self._step()

    def _step(self) -> None:
        for descriptor, _ in self._poll.poll():
            if descriptor == self._channel:
                self._obey()
            elif descriptor == self._exits:
                os.read(self._exits, 4096)
                self._collect()
            else:
                self._transfer(descriptor)

    def _read(self, descriptor: int) -> bytes:
        """Like `os.read`, which would map and unmap `READ_BYTES` of memory for each call."""
        return bytes(self._buffer[: os.readv(descriptor, [self._buffer])])

    def _obey(self) -> None:
        if not (data := self._read(self._channel)):
            raise ConnectionError
        self._received += data
        for kind, run, fields in take_messages(self._received):
            if kind == "start":
                self._start(run, Job(*fields))
            elif script := self._scripts.get(run):
                if kind == "kill":
                    self._kill(script)
                script.is_discarded = True

    def _start(self, run: int, job: Job) -> None:
        try:
            script = Script(run, job, self._environment, self._files_max)
        except (OSError, ValueError) as error:
            self._unsent += encode("failed", run, getattr(error, "errno", errno.EINVAL))
            return
        self._scripts[run] = script
        self._by_pid[script.pid] = script
        for pipe, kind in script.pipes.items():
            self._by_pipe[pipe] = script
            self._poll.register(pipe, select.POLLOUT if kind == "input" else select.POLLIN)
        self._unsent += encode("started", run)

    def _transfer(self, pipe: int) -> None:
        """Read or write a script's pipe once, if it is open and ready. Close it at its end."""
        if (script := self._by_pipe.get(pipe)) is None:
            return
        kind = script.pipes[pipe]
        try:
            if kind == "input":
                script.unwritten = script.unwritten[os.write(pipe, script.unwritten) :]
                if not script.unwritten:
                    self._close(pipe)
            elif not (data := self._read(pipe)):
                self._close(pipe)
            elif not script.is_discarded:
                self._forward(script, kind, data)
        except BlockingIOError:
            return
        except BrokenPipeError:  # a handler need not read its input
            self._close(pipe)

    def _forward(self, script: Script, kind: str, data: bytes) -> None:
        script.pending += data
        if script.is_handler or not script.is_running or len(script.pending) > PENDING_BYTES_MAX:
            self._unsent += encode(kind, script.run, script.pending)
            script.pending = b""

    def _close(self, pipe: int) -> None:
        script = self._by_pipe.pop(pipe)
        self._poll.unregister(pipe)
        os.close(pipe)
        if script.pipes.pop(pipe) == "input":
            script.unwritten.release()
        if not script.pipes:
            del self._scripts[script.run]
            del self._drained[script.run]
            self._unsent += encode("closed", script.run)

    def _collect(self) -> None:
        """Collect the scripts that have exited, and the orphans that this process has adopted."""
        with suppress(ChildProcessError):
            while (exited := os.waitpid(-1, os.WNOHANG))[0]:
                pid, status = exited
                if (script := self._by_pid.pop(pid, None)) and script.is_running:
                    self._end(script, os.waitstatus_to_exitcode(status))

    def _kill(self, script: Script) -> None:
        self._collect()  # the script may just have finished
        if script.is_running:
            script.kill()
            self._end(script, -signal.SIGKILL)

    def _end(self, script: Script, status: int) -> None:
        for pipe in list(script.pipes):
            self._transfer(pipe)  # the rest of the output
        script.release()
        if script.pending:
            self._forward(script, "output", b"")
        self._unsent += encode("ended", script.run, status)
        self._drained[script.run] = script
        for pipe in list(script.pipes):
            self._transfer(pipe)  # usually the end of file
        if len(self._drained) > DRAINED_MAX:
            self._evict()

    def _evict(self) -> None:
        """Close the oldest output of the command that has left the most outputs open."""
        counts = Counter(script.words for script in self._drained.values())
        oldest = max(self._drained.values(), key=lambda script: counts[script.words])
        for pipe in list(oldest.pipes):
            self._close(pipe)


def main() -> None:
    """Run the spawner.

    Standard output is the socket to the agent, and the argument is the scripts' limit of open
    files, or 0.
    """
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    # Adopt orphans here. Otherwise an agent that runs as PID 1 would get them and never reap them.
    if sys.platform == "linux":
        import ctypes

        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
    # A signal for the agent may reach this process too, as with `systemctl kill`.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)
    spawner = ScriptSpawner(os.dup(1), int(sys.argv[1]))
    with suppress(ConnectionError):
        spawner.serve()
    # Release the agent's log and working directory. Standard input is the null device.
    os.dup2(0, 2)
    os.chdir("/")
    spawner.drain()


if __name__ == "__main__":
    main()

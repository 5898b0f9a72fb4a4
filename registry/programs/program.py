"""`Program`: starts a program under a guardian, and reports its end."""

import atexit
import errno
import json
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from math import inf

from registry.programs import guardian
from registry.programs.guardian import DESCRIPTORS_MAX, GIVE_UP_S, descendants, now, send
from registry.runtime import open_files, start_state
from registry.runtime.process_names import RUN_FILE, named

#: The default time between SIGTERM and SIGKILL.
GRACE_S = 5.0

#: With these variables, systemd describes the sockets that it passes on (`sd_listen_fds`).
SOCKET_VARIABLES = ("LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES")


class Program:
    """One run of a program. It counts as ended when all processes that it started have ended.

    Only `wait` and the end of a `with` block, which stops the program, may block.

    - `stdin` is a file descriptor, or the whole input.
    - `output` gets standard output and standard error; with None the program inherits ours.
    - `inherited` are further file descriptors, which the program gets under the same numbers.
    - `shares_terminal` keeps the program in our process group, so it gets the terminal and Ctrl-C.
    - `executable` is the file to run, if that is not the first word.
    - With a `stop_signal`, each process stops its own children. The signal goes only to the
      program, and to each process whose parent has ended; one that ignores it gets SIGTERM.
      Without a `stop_signal`, SIGTERM goes to all at once.
    - `deadline` is the initial value of `set_deadline`.
    - `on_start` and `on_end` are called from another thread.

    When the program exits by itself, its remaining children are stopped. With `keeps_background`
    they run on, even after this process has ended. With `shares_terminal` too, that takes a call
    of `wait`, because the program may have died of a Ctrl-C that must also end its children.
    """

    def __init__(
        self,
        words: Sequence[str],
        *,
        executable: str | None = None,
        environment: Mapping[str, str] | None = None,
        stdin: int | bytes = b"",
        output: int | None = None,
        inherited: Sequence[int] = (),
        shares_terminal: bool = False,
        keeps_background: bool = False,
        stop_signal: int = 0,
        grace_s: float = GRACE_S,
        deadline: tuple[float, float] = (inf, inf),
        on_start: Callable[[], object] = lambda: None,
        on_end: Callable[[], object] = lambda: None,
    ) -> None:
        """Start the program. Raises `OSError` if we are out of file descriptors or threads."""
        if sys.platform == "win32":
            raise OSError(errno.ENOSYS, "running programs is not supported on Windows")
        #: Whether the deadline has stopped the program.
        self.has_expired = False
        #: With a `stop_signal`: whether the program has exited before processes that it started.
        self.has_left_processes = False
        self._grace_s = grace_s
        self._on_start = on_start
        self._on_end = on_end
        self._status = -int(signal.SIGKILL)
        self._errno = 0
        self._needs_release = shares_terminal
        self._ended = threading.Event()
        self._gone = threading.Event()
        variables = dict(inherited_environment() if environment is None else environment)
        self._job = {
            "executable": executable,
            "stop_signal": stop_signal,
            "takes_sockets": bool(inherited) and variables.get("LISTEN_PID") == str(os.getpid()),
            "words": list(words),
            "environment": variables,
            "directory": _directory(),
            "mask": start_state.mask(),
            "inherited": list(inherited),
            "shares_terminal": shares_terminal,
            "open_files": open_files.original_limit,
            "keeps_background": keeps_background,
            "grace_s": grace_s,
            "deadline": deadline,
        }
        self._sending = threading.Lock()
        #: Messages for the guardian, queued until the job itself is sent. None after that.
        self._pending: list[tuple[object, ...]] | None = []
        self._channel, theirs = _blocking_pair()
        self._descriptors = [theirs.detach()]
        try:
            self._descriptors.append(os.dup(stdin) if isinstance(stdin, int) else _input(stdin))
            for number in (1, 2):
                self._descriptors.append(os.dup(number if output is None else output))
            for number in inherited:
                self._descriptors.append(os.dup(number))
        except OSError:
            self._close_descriptors()
            self._channel.close()
            raise
        _running.add(self)
        try:
            threading.Thread(target=self._run, name="program", daemon=True).start()
        except RuntimeError as error:
            _running.discard(self)
            self._close_descriptors()
            self._channel.close()
            raise OSError(errno.EAGAIN, os.strerror(errno.EAGAIN)) from error

    def wait(self) -> int:
        """Wait for the program to end. Returns its exit status, or -N if signal N ended it.

        Raises `OSError` if the program could not be started.
        """
        self._ended.wait()
        if self._needs_release:
            self._send("release")
            self._needs_release = False
        if self._errno:
            raise OSError(self._errno, os.strerror(self._errno))
        return self._status

    def send_signal(self, number: int) -> None:
        """Send a signal to the program, but not to its children."""
        self._send("signal", number)

    def set_deadline(self, term_at: float, kill_at: float) -> None:
        """Schedule SIGTERM and SIGKILL, on the clock `guardian.now`.

        The guardian sends the signals, so this works even if this process is paused.
        """
        self._send("deadline", term_at, kill_at)

    def stop(self) -> None:
        """Stop the program and its descendants, and send SIGKILL after the grace time."""
        self._send("stop")

    def kill(self) -> None:
        self.set_deadline(now(), now())

    def __enter__(self) -> Program:
        return self

    def __exit__(self, *error: object) -> None:
        if self._needs_release or not self._ended.is_set():
            self.stop()
            self._gone.wait()

    def _send(self, *message: object) -> None:
        with self._sending:
            if self._pending is None:
                send(self._channel, *message)
            else:
                self._pending.append(message)

    def _run(self) -> None:
        try:
            self._start()
            self._follow()
        except OSError as error:
            self._errno = error.errno or errno.EIO
        finally:
            with self._sending:
                self._channel.close()
            _running.discard(self)
            self._gone.set()
            self._report_end()

    def _start(self) -> None:
        try:
            _spawner.request(self._descriptors)
        finally:
            self._close_descriptors()
        send(self._channel, self._job)
        with self._sending:
            for message in self._pending or ():
                send(self._channel, *message)
            self._pending = None

    def _follow(self) -> None:
        pid = 0
        with suppress(ConnectionError), self._channel.makefile("rb") as lines:
            for kind, *values in map(json.loads, lines):
                if kind == "started":
                    pid = values[0]
                    self._on_start()
                elif kind == "orphans":
                    self.has_left_processes = True
                elif kind == "failed":
                    raise OSError(values[0], "")
                else:
                    self._status, self.has_expired = values
                    self._report_end()
        if pid and not self._ended.is_set():
            self._kill_unguarded(pid)

    def _kill_unguarded(self, pid: int) -> None:
        """Kill the processes that can still be found after the guardian was killed."""
        targets = [-pid]
        if self._job["shares_terminal"] and sys.platform == "linux" and _running == {self}:
            targets = _spawner.descendants()  # the program has no process group of its own
        for target in targets:
            with suppress(OSError):
                os.kill(target, signal.SIGKILL)

    def _report_end(self) -> None:
        if not self._ended.is_set():
            self._ended.set()
            self._on_end()

    def _close_descriptors(self) -> None:
        while self._descriptors:
            os.close(self._descriptors.pop())


def user_shell() -> str:
    """Return `$SHELL`, or `/bin/sh` for a user without a shell, such as a service's account."""
    shell = start_state.environment().get("SHELL", "")
    return "/bin/sh" if os.path.basename(shell) in ("", "nologin", "false", "true") else shell


def inherited_descriptors() -> list[int]:
    """Return the file descriptors above 2 that this process was started with, as by `3>log`."""
    found = []
    with suppress(OSError):
        for number in sorted(map(int, os.listdir("/dev/fd"))):
            with suppress(OSError):  # the descriptor of the listing is closed again
                if number > 2 and os.get_inheritable(number):
                    found.append(number)
    return found[: DESCRIPTORS_MAX - 4]  # a request also has a socket and three streams


def inherited_environment() -> dict[str, str]:
    """Return the environment without the `LC_CTYPE` that Python sets in the C locale (PEP 538)."""
    environment = dict(start_state.environment())
    with suppress(OSError), open("/proc/self/environ", "rb") as file:
        environment.pop("LC_CTYPE", None)
        for variable in os.fsdecode(file.read()).split("\0"):
            if variable.startswith("LC_CTYPE="):
                environment["LC_CTYPE"] = variable.partition("=")[2]
    return environment


def _blocking_pair() -> tuple[socket.socket, socket.socket]:
    """Return connected sockets, without the default timeout that a plugin may have set."""
    pair = socket.socketpair()
    for each in pair:
        each.setblocking(True)
    return pair


def _directory() -> str:
    try:
        return start_state.directory() or os.getcwd()
    except OSError:  # the working directory was deleted
        return "."


def _input(data: bytes) -> int:
    """Return a file descriptor from which `data` can be read."""
    if not data:
        return os.open(os.devnull, os.O_RDONLY)
    reading, writing = os.pipe()

    def feed() -> None:
        # The program may exit without reading its input.
        with suppress(BrokenPipeError), open(writing, "wb") as pipe:
            pipe.write(data)

    threading.Thread(target=feed, name="program-input", daemon=True).start()
    return reading


class _Spawner:
    """The process that forks guardians. It starts with the first program, and ends with us."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._socket: socket.socket | None = None
        self._pid = 0

    def request(self, descriptors: list[int]) -> None:
        with self._lock:
            if self._socket is not None:
                with suppress(ConnectionError):  # the spawner was killed: start a new one below
                    socket.send_fds(self._socket, [b"."], descriptors)
                    return
                self.close()
            socket.send_fds(self._start(), [b"."], descriptors)

    def descendants(self) -> list[int]:
        return descendants(self._pid)

    def _start(self) -> socket.socket:
        python = [sys.executable, "-I", "-S", "-Xutf8", "-c", named("programs", RUN_FILE)]
        ours, theirs = _blocking_pair()
        with ours, theirs:
            self._pid = os.posix_spawn(
                sys.executable,
                [*python, guardian.__file__],
                start_state.environment(),
                file_actions=[
                    (os.POSIX_SPAWN_DUP2, theirs.fileno(), 0),
                    (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_RDWR, 0),
                    (os.POSIX_SPAWN_DUP2, 1, 2),
                ],
                setsigmask=signal.valid_signals(),
            )
            self._socket = ours.dup()
        return self._socket

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None
            with suppress(OSError):
                os.kill(self._pid, signal.SIGKILL)  # SIGKILL also ends a paused spawner
                os.waitpid(self._pid, 0)


_spawner = _Spawner()
#: The programs whose guardian is still running.
_running: set[Program] = set()


@atexit.register
def _stop_all() -> None:
    """Stop all programs before this process exits. After a crash, the guardians do that."""
    programs = list(_running)
    began = now()
    for program in programs:
        program.stop()
    with suppress(KeyboardInterrupt):
        for program in programs:
            program._gone.wait(began + program._grace_s + GIVE_UP_S - now())
    _spawner.close()

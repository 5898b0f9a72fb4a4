"""The helper processes that start programs for a command, and kill them when the command ends.

This file runs as a standalone script, so it may import only the standard library. After an
installation, a command of the last release that is still running may start it. So a new field of
the job needs a default for one release.

The spawner forks one guardian for each program, which is ten times cheaper than a new interpreter.
On Linux the guardian adopts orphans (`PR_SET_CHILD_SUBREAPER`), so it finds every process that the
program has started, also in other sessions. Elsewhere it reaches the program's process group.

Command and guardian exchange lines of JSON:

    to the guardian     the job, then ["signal", number], ["deadline", term_at, kill_at], ["stop"],
                        ["release"]
    to the command      ["failed", errno], or ["started", pid] and then ["ended", status, expired];
                        before that ["orphans"], if a job with a stop signal has left processes

A closed socket means "stop".

A program in the command's process group may die of a signal for the whole group, such as Ctrl-C,
before the command can send "stop". Only the command knows whether that has happened. So "stop"
still ends what such a program has left running, until the command has sent "release".
"""

import ctypes
import errno
import json
import os
import select
import signal
import socket
import sys
import time
from contextlib import suppress
from math import inf
from typing import Any, NoReturn

if sys.platform != "win32":  # the CLI also imports this module on Windows
    import resource

#: SIGKILL is repeated at this interval, because a process may fork just before it is killed.
KILL_AGAIN_S = 0.05
#: Give up on children that survive SIGKILL this long: they have another user or hang in the kernel.
GIVE_UP_S = 5.0
#: The most file descriptors in one request. Linux passes no more in one message.
DESCRIPTORS_MAX = 253

_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_prctl: Any = ctypes.CDLL(None).prctl if sys.platform == "linux" else None


def now() -> float:
    """The clock for deadlines. All processes share it, and it runs while the machine sleeps."""
    if sys.platform == "win32":
        return time.monotonic()
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def send(channel: socket.socket, *message: object) -> None:
    """Send one line. Does nothing if the other side has ended."""
    with suppress(OSError):
        channel.sendall(json.dumps(message).encode() + b"\n")


class Guardian:
    """Starts one program, and later ends it with all its descendants. See `Program` for options."""

    def __init__(self, channel: socket.socket) -> None:
        self._channel = channel
        self._received = b""
        self._is_connected = True
        self._pid = 0
        self._status: int | None = None
        self._term_at = self._kill_at = inf
        self._is_stopping = self._has_expired = False
        #: The children that have got the job's stop signal.
        self._signalled: set[int] = set()
        #: Whether the program has exited, and its background children are allowed to keep running.
        self._lingers = False
        while not (messages := self._receive()) and self._is_connected:
            pass
        self._job: dict[str, Any] = messages[0][0]
        self._term_at, self._kill_at = self._job["deadline"]
        self._needs_release: bool = self._job["shares_terminal"]
        self._early = messages[1:]

    def run(self, streams: list[int]) -> None:
        """Run the program, and return when it and all its descendants have ended."""
        if now() >= self._term_at:
            send(self._channel, "ended", -signal.SIGTERM, True)
            return
        signals = _signal_pipe(signal.SIGCHLD, signal.SIGTERM)
        try:
            self._start(streams)
        except OSError as error:
            send(self._channel, "failed", error.errno)
            return
        send(self._channel, "started", self._pid)
        self._obey(self._early)
        while self._step():
            self._wait(signals)
        if not _prctl and (self._is_stopping or not self._job["keeps_background"]):
            # Without a subreaper we cannot wait for the program's children, so kill them now.
            self._signal_all(signal.SIGKILL)
        if not self._lingers:
            send(self._channel, "ended", self._status, self._has_expired)

    def _start(self, streams: list[int]) -> None:
        _adopt_orphans()
        errors, errors_in_child = os.pipe()
        self._pid = os.fork()
        if self._pid == 0:
            _exec(self._job, streams, errors_in_child)
        # Leave the command's process group, so that a SIGKILL or SIGSTOP for that group misses us.
        os.setsid()
        for descriptor in (errors_in_child, *streams):
            os.close(descriptor)
        if number := os.read(errors, 16):
            os.waitpid(self._pid, 0)
            raise OSError(int(number), "")

    def _step(self) -> bool:
        """Reap ended children and send the signals that are due. Returns False when all is done."""
        if not self._reap():
            return False
        if self._status is not None and not (self._is_stopping or self._lingers):
            if self._job["keeps_background"]:
                self._lingers = True
                send(self._channel, "ended", self._status, False)
            else:
                if self._job["stop_signal"]:
                    send(self._channel, "orphans")
                self._stop()
        if self._lingers:  # stay only to reap the orphans
            self._term_at = inf
            return not self._is_stopping
        if not self._is_stopping and now() >= self._term_at:
            self._has_expired = True
            self._stop()
        if now() >= self._kill_at:
            self._signal_all(signal.SIGKILL)
        elif self._is_stopping and self._stops_in_turn():
            self._signal_new_children()
        return self._status is None or now() < self._kill_at + GIVE_UP_S

    def _wait(self, signals: int) -> None:
        left_s = (self._kill_at if self._is_stopping else self._term_at) - now()
        timeout_s = None if left_s == inf else left_s if left_s > 0 else KILL_AGAIN_S
        channel = self._channel.fileno()
        watched = [signals, channel] if self._is_connected else [signals]
        ready, _, _ = select.select(watched, [], [], timeout_s)
        if signals in ready and signal.SIGTERM in os.read(signals, 4096):
            self._stop()
        if channel in ready:
            self._obey(self._receive())

    def _receive(self) -> list[list[Any]]:
        data = b""
        with suppress(OSError):
            data = self._channel.recv(1 << 16)
        self._is_connected = bool(data)
        *lines, self._received = (self._received + data).split(b"\n")
        return [json.loads(line) for line in lines]

    def _obey(self, messages: list[list[Any]]) -> None:
        for kind, *values in messages:
            if kind == "signal" and self._status is None:
                number = values[0]
                if number == self._job["stop_signal"] and self._pid not in self._signalled:
                    self._signalled.add(self._pid)
                    number = _heeded(self._pid, number)
                with suppress(OSError):
                    os.kill(self._pid, number)
            elif kind == "stop":
                self._stop()
            elif kind == "release":
                self._needs_release = False
            elif kind == "deadline" and self._is_stopping:
                self._kill_at = min(self._kill_at, values[1])
            elif kind == "deadline":
                self._term_at, self._kill_at = values
        if not self._is_connected:
            self._stop()

    def _stop(self) -> None:
        if self._is_stopping:
            return
        self._is_stopping = True
        if self._needs_release:
            self._lingers = False
        self._kill_at = min(self._kill_at, now() + self._job["grace_s"])
        if now() < self._kill_at and not self._lingers and not self._stops_in_turn():
            # SIGCONT lets a paused process handle the SIGTERM.
            self._signal_all(signal.SIGTERM, signal.SIGCONT)

    def _stops_in_turn(self) -> bool:
        return bool(_prctl and self._job["stop_signal"])

    def _signal_new_children(self) -> None:
        """Send the stop signal once to each of our children: the program, and adopted orphans."""
        children = set(_children_by_parent().get(os.getpid(), ()))
        for pid in children - self._signalled:
            for number in (_heeded(pid, self._job["stop_signal"]), signal.SIGCONT):
                with suppress(OSError):
                    os.kill(pid, number)
        self._signalled = children

    def _reap(self) -> bool:
        """Collect the children that have ended. Returns whether any are left."""
        try:
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == self._pid and self._status is None:
                    self._status = os.waitstatus_to_exitcode(ended[1])
        except ChildProcessError:
            return False
        return True

    def _signal_all(self, *numbers: int) -> None:
        for pid in self._targets():
            for number in numbers:
                with suppress(OSError):
                    os.kill(pid, number)

    def _targets(self) -> list[int]:
        if not _prctl:
            if self._job["shares_terminal"]:
                return [self._pid] if self._status is None else []
            return [-self._pid]
        return descendants(os.getpid())


def _heeded(pid: int, stop_signal: int) -> int:
    """Return the stop signal, or SIGTERM if the process ignores it.

    Bash ignores SIGQUIT, and a shell starts its background jobs with SIGINT and SIGQUIT ignored.
    """
    with suppress(OSError, ValueError, IndexError), open(f"/proc/{pid}/status", "rb") as file:
        ignored = int(file.read().partition(b"\nSigIgn:")[2].split()[0], 16)
        if ignored >> (stop_signal - 1) & 1:
            return signal.SIGTERM
    return stop_signal


def _adopt_orphans() -> None:
    if _prctl:
        _prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))


def descendants(ancestor: int) -> list[int]:
    """The process ids of the descendants of a process, on Linux. Parents come first."""
    children = _children_by_parent()
    found = children.pop(ancestor, [])
    for pid in found:
        found.extend(children.pop(pid, ()))
    return found


def _children_by_parent() -> dict[int, list[int]]:
    children: dict[int, list[int]] = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError, ValueError), open(f"/proc/{name}/stat", "rb") as file:
            _, parent, *_ = file.read().rpartition(b")")[2].split()
            children.setdefault(int(parent), []).append(int(name))
    return children


def _signal_pipe(*numbers: int) -> int:
    """Return a pipe that receives the numbers of these signals."""
    receiving, sending = os.pipe()
    os.set_blocking(sending, False)
    signal.set_wakeup_fd(sending, warn_on_full_buffer=False)
    for number in numbers:
        signal.signal(number, lambda number, frame: None)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)
    return receiving


def _exec(job: dict[str, Any], streams: list[int], errors: int) -> NoReturn:
    """Replace this process by the program. On failure, write the errno to the pipe `errors`."""
    try:
        signal.set_wakeup_fd(-1)
        if _prctl:
            # Let the kernel kill the program if the guardian is killed.
            _prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
        if not job["shares_terminal"]:
            os.setsid()
        numbers = [0, 1, 2, *job["inherited"]]
        errors, *streams = (_moved_from(numbers, each) for each in (errors, *streams))
        for number, descriptor in zip(numbers, streams, strict=True):
            os.dup2(descriptor, number)
        with suppress(OSError):  # the user may have no access to the working directory
            os.chdir(job["directory"])
        if job["mask"] >= 0:
            os.umask(job["mask"])
        # Restore the default handlers. Python ignores SIGPIPE and SIGXFSZ, and `exec` keeps that.
        for number in (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        if files := job["open_files"]:
            hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
            resource.setrlimit(resource.RLIMIT_NOFILE, (files, hard))
        if job["takes_sockets"]:
            job["environment"]["LISTEN_PID"] = str(os.getpid())
            job["environment"].pop("LISTEN_PIDFDID", None)  # it names the command too
        os.execvpe(job["executable"] or job["words"][0], job["words"], job["environment"])
    except (OSError, ValueError) as error:
        os.write(errors, b"%d" % (getattr(error, "errno", None) or errno.EINVAL))
    finally:
        os._exit(127)


def _moved_from(numbers: list[int], descriptor: int) -> int:
    """Return the descriptor, or a copy of it, with a number that is not in `numbers`."""
    while descriptor in numbers:
        descriptor = os.dup(descriptor)
    return descriptor


def serve() -> None:
    """Fork a guardian for each request on standard input, until the command ends.

    A request carries the guardian's socket and the program's descriptors. Signals are blocked.
    """
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    _adopt_orphans()  # so that the command can find the processes of a killed guardian
    signal.signal(signal.SIGCHLD, _collect_guardians)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
    requests = socket.socket(fileno=0)
    while descriptors := socket.recv_fds(requests, 1, DESCRIPTORS_MAX)[1]:
        for descriptor in descriptors:
            os.set_inheritable(descriptor, False)
        with socket.socket(fileno=descriptors[0]) as channel:
            try:
                if os.fork() == 0:
                    _guard(channel, descriptors[1:])
            except OSError as error:
                send(channel, "failed", error.errno)
        for descriptor in descriptors[1:]:
            os.close(descriptor)


def _collect_guardians(*_: object) -> None:
    """Reap exited guardians. With `SIG_IGN` instead, their CPU time would go unaccounted."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _guard(channel: socket.socket, streams: list[int]) -> NoReturn:
    try:
        os.dup2(1, 0)  # replaces the spawner's socket by the null device
        Guardian(channel).run(streams)
    finally:
        os._exit(0)


if __name__ == "__main__":
    serve()

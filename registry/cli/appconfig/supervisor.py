"""Run a program with a configuration, and restart or signal it after changes.

The program may end, a signal arrive, the instance leave, or the configuration change.
The events reach the main thread through one queue. It is a `SimpleQueue`, because a signal handler
may add to it at any moment.

The program gets its own session, unless standard input is a terminal. In a separate session it
could not read from the terminal. In our session it receives Ctrl-C directly. Its children end with
it, and all of them end with this process (`registry.programs`).
"""

import math
import os
import shutil
import signal
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from queue import Empty, SimpleQueue
from types import FrameType
from typing import Protocol

from registry.cli.processes import handled_by, signals_named
from registry.programs.program import Program, inherited_descriptors

#: Signals that end the program and this command, as the stop signal does.
ENDING = signals_named("INT", "TERM")
#: Signals that are only passed on to the program.
PASSED_ON = signals_named("HUP", "QUIT", "USR1", "USR2", "WINCH")
#: Signals that a terminal sends to its whole foreground process group.
FROM_TERMINAL = signals_named("INT", "QUIT", "WINCH")
#: Signals that `handled_by` cannot take, although they may be the program's stop signal.
NEVER_HANDLED = set(signals_named("KILL", "STOP", "URG"))

#: If the program fails during a rollout, how long to wait for the release to be rolled back.
ROLL_BACK_S = 30.0

#: A failure this soon after a signal that was passed on is put down to the signal.
SIGNAL_EFFECT_S = 2.0

#: Exit statuses, as in shells.
NOT_FOUND, NOT_EXECUTABLE = 127, 126


@dataclass(frozen=True, slots=True)
class Ended:
    """The program and its children have ended."""


@dataclass(frozen=True, slots=True)
class Signalled:
    number: int


@dataclass(frozen=True, slots=True)
class Drained:
    """The instance has left discovery, so this program may be stopped."""

    program: Program


@dataclass(frozen=True, slots=True)
class Changed:
    """The event that a new configuration was installed, possibly with the same content."""

    variables: Mapping[str, str]
    release: int = 0
    digest: str = ""
    has_new_files: bool = False
    is_reloaded: bool = False  # whether -reload has told the program of the new files
    is_canary: bool = False
    unfilled: tuple[str, ...] = ()  # the names in -env that no value fills
    changes_left_out: tuple[str, ...] = ()  # changed values that the program does not get


Event = Ended | Signalled | Drained | Changed
Events = SimpleQueue[Event]


class Discovery(Protocol):
    """Takes the program's instance out of service discovery and back in. No method blocks."""

    def leave(self, then: Callable[[], None], *, is_final: bool) -> None:
        """Leave, and call `then` once the callers have had time to notice."""

    def rejoin(self) -> None:
        """Return as soon as the program that has just been started passes its check."""


class Supervisor:
    """Keeps one program running. `say` receives a line for each restart, with the reason.

    `on_running` receives a change once the program has it, and whether the program was started with
    that content. With a `reload_signal`, only new variables restart the program.
    `on_alive` learns of each start, and of each unwanted exit.
    `on_failure` receives "exited" and the release if the program fails during a rollout, and
    ("", 0) once it has another configuration.
    `canary_release` returns a release in its canary phase that the program may have without a
    `Changed`, or 0.

    SIGTERM and a restart stop the program in the same way: the instance leaves `discovery`, the
    program gets `stop_signal`, and it is killed after `grace_s`.
    """

    def __init__(
        self,
        words: Sequence[str],
        events: Events,
        *,
        base: Mapping[str, str],
        grace_s: float,
        stop_signal: int = signal.SIGTERM,
        say: Callable[[str], None],
        reload_signal: int = 0,
        on_running: Callable[[Changed, bool], None] = lambda change, is_applied: None,
        on_alive: Callable[[bool], None] = lambda is_alive: None,
        on_failure: Callable[[str, int], None] | None = None,
        canary_release: Callable[[], int] = lambda: 0,
        discovery: Discovery | None = None,
    ) -> None:
        self._words = words
        self._events = events
        self._base = base
        self._grace_s = grace_s
        self._stop_signal = stop_signal
        self._say = say
        self._on_terminal = sys.stdin.isatty()
        self._newest = Changed({})
        self._reload_signal = reload_signal
        self._on_running = on_running
        self._on_alive = on_alive
        self._on_failure = on_failure
        self._canary_release = canary_release
        self._ending = {*ENDING, stop_signal}
        #: The signals that were passed on to the running program, and when.
        self._passed_at: dict[int, float] = {}
        self._discovery = discovery
        self._is_applied = False
        self.is_ending = False  # whether a signal has told the supervisor to end
        self._is_stopping = False
        #: When to kill the program, once it has got the stop signal.
        self._kill_at: float | None = None

    def run(self, first: Changed) -> int:
        """Run the program and return its exit status, or 128 plus the number of the signal that
        ended it.

        Raises `OSError` if it cannot be started.
        """
        # Leave ignored signals ignored, as they are under nohup and in background jobs.
        caught = {*PASSED_ON, *map(signal.Signals, self._ending)} - NEVER_HANDLED
        heeded = [each for each in caught if signal.getsignal(each) is not signal.SIG_IGN]
        with handled_by(self._signalled, *heeded):
            return self._supervise(first)

    def _signalled(self, number: int, frame: FrameType | None) -> None:
        self._events.put(Signalled(number))

    def _supervise(self, first: Changed) -> int:
        program = self._start(first)
        if self._discovery:
            self._discovery.rejoin()
        while True:
            event = self._next_event()
            if event is None:
                self._say(f"the program did not end within {self._grace_s:g} s and is killed")
                self._kill_at = time.monotonic() + self._grace_s  # kill again if it survives
                program.kill()
            elif isinstance(event, Signalled):
                self._take_signal(event.number, program)
            elif isinstance(event, Drained):
                if event.program is program and self._kill_at is None:
                    self._send_stop_signal(program)
            elif isinstance(event, Changed):
                self._take(event, program)
            else:
                status = _status(program.wait())
                if status == 0 and program.has_left_processes and not self._is_stopping:
                    self._say(
                        "the program has gone into the background, so it was stopped; "
                        "make it stay in the foreground"
                    )
                is_unchanged = self._newest is first and self._canary_release() in (
                    0,
                    first.release,
                )
                is_done = status == 0 and is_unchanged  # a job that simply finished
                if self.is_ending or is_done or self._has_ended_on_signal(status):
                    return status
                if not self._is_stopping and not self._is_rolled_back(status):
                    return status
                self._is_stopping = False
                self._kill_at = None
                program = self._start(self._newest)
                if self._discovery:
                    self._discovery.rejoin()

    def _has_ended_on_signal(self, status: int) -> bool:
        """Whether a signal that was passed on has ended the program, and so no release has."""
        if status - 128 in self._passed_at:
            return True
        # A program may handle the signal, and exit in good order or, as Go does, with a failure.
        since = time.monotonic() - (SIGNAL_EFFECT_S if status else self._grace_s)
        return not self._is_stopping and any(at > since for at in self._passed_at.values())

    def _is_rolled_back(self, status: int) -> bool:
        """Report a canary's release as failed, and return whether another one arrives in time.

        The program has exited. If the sidecar exited too, the rollout would assume a scale-down,
        and try the release on the next instance.
        """
        release = self._canary_release() or (self._newest.release if self._newest.is_canary else 0)
        if not (release and self._on_failure):
            return False
        deadline = time.monotonic() + ROLL_BACK_S
        reason = f"release {release} is rejected: the program has exited with status {status}"
        self._say(f"{reason}; it restarts after a rollback or a newer release")
        self._on_alive(False)
        self._on_failure("exited", release)
        with suppress(Empty):
            while True:
                event = self._events.get(timeout=max(0.0, deadline - time.monotonic()))
                if isinstance(event, Signalled) and event.number in self._ending:
                    break
                if isinstance(event, Changed):
                    if event.is_canary and event.release == release:  # its reload has just ended
                        self._on_failure("exited", release)
                        continue
                    self._newest = event
                    self._on_failure("", 0)
                    return True
        return False

    def _take_signal(self, number: int, program: Program) -> None:
        if number == signal.SIGINT and _is_from_terminal(number):
            # The program has got Ctrl-C too. It may run on, or take any time to end.
            self._passed_at[number] = math.inf
            self.is_ending |= self._is_stopping
            return
        was_ending = self.is_ending
        self.is_ending = was_ending or number in self._ending
        if number not in self._ending:
            self._passed_at[number] = time.monotonic()
            if not _is_from_terminal(number):
                program.send_signal(number)
        elif was_ending:  # a second signal ends the wait for the callers
            self._send_stop_signal(program)
        elif not self._is_stopping:
            self._stop(program)

    def _stop(self, program: Program) -> None:
        self._is_stopping = True
        if self._discovery:
            drained = Drained(program)
            self._discovery.leave(lambda: self._events.put(drained), is_final=self.is_ending)
        else:
            self._send_stop_signal(program)

    def _send_stop_signal(self, program: Program) -> None:
        if self._kill_at is None:
            self._kill_at = time.monotonic() + self._grace_s
        program.send_signal(self._stop_signal)

    def _next_event(self) -> Event | None:
        """Return the next event, or None if a program did not stop in time."""
        if self._kill_at is None:
            return self._events.get()
        try:
            return self._events.get(timeout=max(0.0, self._kill_at - time.monotonic()))
        except Empty:
            return None

    def _take(self, change: Changed, program: Program) -> None:
        is_same = change.variables == self._newest.variables
        self._newest = change
        if self.is_ending or self._is_stopping:
            return
        self._is_applied &= not change.has_new_files
        if is_same and (change.is_reloaded or not change.has_new_files):
            self._on_running(change, self._is_applied)
        elif is_same and self._reload_signal:
            self._say("the files have changed, signalling the program")
            program.send_signal(self._reload_signal)
            self._on_running(change, False)
        else:
            self._say("the configuration has changed, restarting the program")
            self._stop(program)

    def _start(self, change: Changed) -> Program:
        def started() -> None:
            self._on_alive(True)
            self._on_running(change, True)

        self._newest = change
        self._is_applied = True
        self._passed_at.clear()
        return Program(
            self._words,
            # Look the program up in our own PATH, because the configuration may set another.
            executable=shutil.which(self._words[0]),
            environment={**self._base, **change.variables},
            stdin=0,
            inherited=inherited_descriptors(),
            stop_signal=self._stop_signal,
            shares_terminal=self._on_terminal,
            grace_s=self._grace_s,
            on_start=started,
            on_end=lambda: self._events.put(Ended()),
        )


def _is_from_terminal(number: int) -> bool:
    """Whether our terminal may have sent this signal, which the program then has got too."""
    try:
        return number in FROM_TERMINAL and os.tcgetpgrp(0) == os.getpgrp()
    except OSError:
        return False


def _status(returncode: int) -> int:
    return returncode if returncode >= 0 else 128 - returncode

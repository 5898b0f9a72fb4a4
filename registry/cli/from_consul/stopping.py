"""Stops old servers, by the operator's command or by hand, and verifies that they have stopped."""

from __future__ import annotations

import os
import shlex
import socket
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import compress

from registry.cli.command import CommandError
from registry.cli.from_consul.steps import OldServer
from registry.cli.output import say_now, warn
from registry.cli.processes import exit_text
from registry.programs.program import Program

#: Consul has no blocking read for the state of a process or of Raft.
POLL_S = 0.05

#: Longer than the first retransmission of a lost SYN, which comes after 1 s.
CONNECT_TIMEOUT_S = 1.5

#: For a server that has timed out before. A machine that is off must not prolong the pause.
SILENT_TIMEOUT_S = 0.2

STOP_TIMEOUT_S = 60.0

#: For a stop by hand. A run that has lost its terminal must not wait for ever.
BY_HAND_TIMEOUT_S = 900.0

#: From SIGTERM to SIGKILL for a stop command. `sudo` can pass on only the former.
GRACE_S = 0.5

HOW_TO_STOP = (
    "Send SIGKILL, or SIGTERM unless leave_on_terminate is set, and make sure nothing starts it\n"
    "again. Do not use `consul leave`, or a service unit that calls it."
)


class OldServers:
    """The servers that a switch replaces, as processes: which of them run, and stopping them.

    The end of a `with` block ends the stop commands. Later, one could stop a server that leads.
    """

    def __init__(self, stop_command: str = "", program: str = "Consul") -> None:
        """Without a command, the operator stops them. Messages call them `program`."""
        self.stop_command, self._program = stop_command, program
        self._commands: dict[str, _Command] = {}
        self._stopped: set[str] = set()
        self._silent: set[OldServer] = set()

    def __enter__(self) -> OldServers:
        return self

    def __exit__(self, *error: object) -> None:
        self._end_commands()

    def running(self, servers: Iterable[OldServer]) -> frozenset[str]:
        """Return the names of the servers whose RPC port accepts a connection."""
        distinct = list(set(servers))
        with ThreadPoolExecutor(len(distinct) or 1) as pool:
            listening = compress(distinct, pool.map(self._listens, distinct))
            return frozenset(server.name for server in listening)

    def _listens(self, server: OldServer) -> bool:
        timeout_s = SILENT_TIMEOUT_S if server in self._silent else CONNECT_TIMEOUT_S
        try:
            socket.create_connection((server.host, server.port), timeout_s).close()
        except TimeoutError:
            self._silent.add(server)
            return False
        except OSError:
            return False
        self._silent.discard(server)
        return True

    def stop(self, servers: Sequence[OldServer], watched: Sequence[OldServer] = ()) -> bool:
        """Return True as soon as the servers' ports are closed. Their commands may still run.

        Returns False at once if one of `watched` runs meanwhile.
        Raises `CommandError` if a server does not stop, or was stopped before and is back.
        """
        names = [server.name for server in servers]
        self.validate_not_back(names)
        stopping = self._stop_by_command if self.stop_command else self._stop_by_hand
        if any(self.running(watched) for _ in stopping(servers)):
            self._end_commands()
            return False
        self._stopped.update(names)
        return True

    def await_commands(self) -> None:
        """Let the stop commands do the rest of their work, such as disabling a service."""
        deadline = time.monotonic() + STOP_TIMEOUT_S
        for name, command in self._commands.items():
            if command.status(deadline - time.monotonic()) is None:
                warn(f"    The stop command for {name} timed out and was killed.")
        self._end_commands()

    def _end_commands(self) -> None:
        while self._commands:
            self._commands.popitem()[1].close()

    def validate_not_back(self, running: Iterable[str]) -> None:
        """Raise `CommandError` if one of the servers with these names was stopped before."""
        if again := sorted(self._stopped.intersection(running)):
            raise CommandError(
                f"{self._program} was started again on {', '.join(again)}. Stop it so that its "
                "supervisor does not restart it, such as with `systemctl disable --now`."
            )

    def _stop_by_hand(self, servers: Sequence[OldServer]) -> Iterator[None]:
        """Yields while a server still runs."""
        for server in servers:
            say_now(f"    Now stop {self._program} on {server.name} ({server.host}).")
        for _ in polls(BY_HAND_TIMEOUT_S):
            if not (left := sorted(self.running(servers))):
                return
            yield
        raise CommandError(f"{self._program} still runs on {', '.join(left)}.")

    def _stop_by_command(self, servers: Sequence[OldServer]) -> Iterator[None]:
        """Yields while a server still runs.

        A command's status counts only while its server runs: `ssh HOST poweroff` fails.
        """
        for server in servers:
            self._commands[server.name] = _Command(command_line(self.stop_command, server))
        for _ in polls(STOP_TIMEOUT_S):
            statuses = {name: command.status() for name, command in self._commands.items()}
            if not (left := sorted(self.running(servers))):
                return
            if failed := next((name for name in left if statuses[name]), None):
                reason = exit_text(statuses[failed] or 0)
                raise CommandError(f"The stop command for {failed} failed: {reason}.")
            yield
        raise CommandError(
            f"{self._program} still runs on {', '.join(left)}. Does the stop command name the "
            "right process, and does nothing start it again?"
        )


class _Command:
    """A shell command. It writes into a pipe, because a dead terminal would make it fail."""

    def __init__(self, line: str) -> None:
        self._ended = threading.Event()
        reading, writing = os.pipe()
        self._relay = threading.Thread(target=_relay, args=(reading,), daemon=True)
        self._relay.start()
        try:
            self._program = Program(
                ["/bin/sh", "-c", line],
                output=writing,
                shares_terminal=True,  # ssh and sudo may ask for a password
                keeps_background=True,
                grace_s=GRACE_S,
                on_end=self._ended.set,
            )
        finally:
            os.close(writing)

    def status(self, wait_s: float = 0) -> int | None:
        """Return the exit status, or None while the command runs."""
        return self._program.wait() if self._ended.wait(wait_s) else None

    def close(self) -> None:
        self._program.stop()
        self._ended.wait()
        self._relay.join(GRACE_S)  # a daemon may keep the pipe open


def _relay(pipe: int) -> None:
    while data := os.read(pipe, 4096):
        with suppress(OSError):
            os.write(2, data)
    os.close(pipe)


def command_line(template: str, server: OldServer) -> str:
    """Fill in `{name}` and `{address}`. A member chooses its own name, so both are quoted."""
    for field, word in ("{name}", server.name), ("{address}", server.host):
        if field in template and word.startswith("-"):
            raise CommandError(f"The command would mistake the server {word!r} for an option.")
    host = shlex.quote(server.host)
    parts = [part.replace("{address}", host) for part in template.split("{name}")]
    return shlex.quote(server.name).join(parts)


def polls(seconds: float, interval_s: float = POLL_S) -> Iterator[None]:
    """Yield now, and after each interval for so many seconds."""
    deadline = time.monotonic() + seconds
    yield
    while time.monotonic() < deadline:
        time.sleep(interval_s)
        yield

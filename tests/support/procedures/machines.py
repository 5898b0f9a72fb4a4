"""What a sequence needs from its hosts, and real processes that provide it."""

import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

import dns.exception
import dns.message
import dns.query

from registry.cli.init.cluster import Host
from registry.testing.agent_cluster import loopback_address

STOP_S = 60


class Machines(Protocol):
    """The hosts of agents. For random sequences, each has the log engine "postgres"."""

    def new_address(self) -> str: ...

    def start(self, host: Host, arguments: Sequence[str]) -> None:
        """Start `registry agent`."""

    def stop(self, host: Host, *, kills: bool) -> None:
        """Send SIGKILL, or SIGUSR2 for a restart, if the agent runs, and wait for its end."""

    def resolve(self, host: Host, service: str) -> list[str] | None:
        """Return the addresses that the agent's DNS has for a service, or None."""

    def note(self, event: str, detail: object = "") -> None: ...


class Processes:
    """Agents on loopback addresses."""

    def __init__(self, logs: Path, more_arguments: Sequence[str]) -> None:
        self._logs = logs
        self._more_arguments = more_arguments
        self._running: dict[Host, subprocess.Popen[bytes]] = {}

    def new_address(self) -> str:
        return loopback_address()

    def start(self, host: Host, arguments: Sequence[str]) -> None:
        command = [sys.executable, "-m", "registry", "agent", *arguments, *self._more_arguments]
        with open(self._logs / f"{host.name}.log", "ab") as log:
            self._running[host] = subprocess.Popen(command, cwd=self._logs, stdout=log, stderr=log)

    def stop(self, host: Host, *, kills: bool) -> None:
        self.end(host, signal.SIGKILL if kills else signal.SIGUSR2)

    def end(self, host: Host, number: signal.Signals) -> None:
        if process := self._running.get(host):
            process.send_signal(number)
            process.wait(STOP_S)

    def resolve(self, host: Host, service: str) -> list[str] | None:
        question = dns.message.make_query(f"{service}.service.consul", "A")
        try:
            reply = dns.query.udp(question, host.address, timeout=3, port=8600)
        except OSError, dns.exception.Timeout:
            return None
        return [str(record) for rows in reply.answer for record in rows]

    def note(self, event: str, detail: object = "") -> None:
        print(event, detail, flush=True)

    def close(self) -> None:
        for host in self._running:
            self.stop(host, kills=True)

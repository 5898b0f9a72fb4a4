"""A real etcd on the loopback address, for tests."""

import os
import shutil
import signal
import subprocess
from collections.abc import Sequence
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, Self

from registry.testing import free_ports, wait_until

from .messages import message_classes


def encoded(*values: int | bytes) -> bytes:
    """A message with these values in its first fields, for the calls of an administrator."""
    kinds = ("bytes" if isinstance(each, bytes) else "uint64" for each in values)
    fields = {f"f{number}": (number, kind) for number, kind in enumerate(kinds, 1)}
    given = (each if isinstance(each, bytes) else int(each) for each in values)
    message = message_classes({"Any": fields})["Any"](**dict(zip(fields, given, strict=True)))
    return bytes(message.SerializeToString())


def missing() -> str:
    """The reason to skip tests that need etcd, or ""."""
    return "" if shutil.which("etcd") else "etcd is not installed (Debian: etcd-server)"


class LocalEtcd:
    """A local etcd cluster whose members are numbered from 0. All methods block.

    Each member gets `arguments`; with `--cert-file=…` it serves TLS. Its log is `etcd-N.log`.
    """

    def __init__(
        self,
        directory: Path,
        members: int = 1,
        *,
        arguments: Sequence[str] = (),
        program: str = "etcd",
    ) -> None:
        self._program = program
        self._directory = Path(directory)
        self._arguments = arguments
        scheme = "https" if any(each.startswith("--cert-file") for each in arguments) else "http"
        self._endpoints = [f"{scheme}://127.0.0.1:{port}" for port in free_ports(members)]
        self._peers = [f"http://127.0.0.1:{port}" for port in free_ports(members)]
        self._metrics_ports = free_ports(members)
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._paused: set[int] = set()

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def settings(self) -> dict[str, Any]:
        """The value for `plugins.settings.etcd`."""
        return {"endpoints": list(self._endpoints)}

    def start(self, member: int | None = None) -> None:
        """Start one member or all. If a majority runs then, wait until they serve."""
        wanted = range(len(self._peers)) if member is None else [member]
        new = [each for each in wanted if each not in self._processes]
        for each in new:
            self._spawn(each)
        if 2 * len(self._running()) > len(self._peers):
            wait_until(lambda: all('"true"' in self._get(n, "/health") for n in new), "etcd serves")

    def stop(self) -> None:
        """Kill all members. Their data stays."""
        for member in list(self._processes):
            self.kill(member)

    def leader(self) -> int:
        """Wait until exactly one running member leads, and return its number."""
        leaders: list[int] = []

        def is_elected() -> bool:
            mark = "\netcd_server_is_leader 1"
            leaders[:] = [each for each in self._running() if mark in self._get(each, "/metrics")]
            return len(leaders) == 1

        wait_until(is_elected, "etcd has a leader")
        return leaders[0]

    def size_bytes(self, member: int = 0) -> int:
        """The size of a member's database, which the quota limits."""
        metrics = self._get(member, "/metrics")
        return int(float(metrics.split("\netcd_mvcc_db_total_size_in_bytes ")[1].split()[0]))

    def pid(self, member: int = 0) -> int:
        return self._processes[member].pid

    def kill(self, member: int) -> None:
        process = self._processes.pop(member)
        self._paused.discard(member)
        process.kill()
        process.wait()

    def pause(self, member: int) -> None:
        process = self._processes[member]
        process.send_signal(signal.SIGSTOP)
        if member not in self._paused:
            os.waitpid(process.pid, os.WUNTRACED)  # wait until all its threads have stopped
        self._paused.add(member)

    def resume(self, member: int) -> None:
        self._processes[member].send_signal(signal.SIGCONT)
        self._paused.discard(member)

    def _running(self) -> set[int]:
        return self._processes.keys() - self._paused

    def _spawn(self, member: int) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        flags = {
            "name": f"m{member}",
            "data-dir": self._directory / f"etcd-{member}",
            "listen-client-urls": self._endpoints[member],
            "advertise-client-urls": self._endpoints[member],
            "listen-peer-urls": self._peers[member],
            "initial-advertise-peer-urls": self._peers[member],
            "listen-metrics-urls": f"http://127.0.0.1:{self._metrics_ports[member]}",
            "initial-cluster": ",".join(f"m{n}={url}" for n, url in enumerate(self._peers)),
        }
        options = (f"--{key}={value}" for key, value in flags.items())
        command = [self._program, *options, *self._arguments]
        with self._log_path(member).open("ab") as log:
            self._processes[member] = subprocess.Popen(command, stdout=log, stderr=log)

    def _log_path(self, member: int) -> Path:
        return self._directory / f"etcd-{member}.log"

    def _get(self, member: int, path: str) -> str:
        """GET `path` from a member's metrics port. Returns "" if the member does not answer."""
        if self._processes[member].poll() is not None:
            raise AssertionError(f"etcd has exited: {self._log_path(member).read_text()[-2000:]}")
        try:
            with closing(HTTPConnection("127.0.0.1", self._metrics_ports[member], 2)) as connection:
                connection.request("GET", path)
                return connection.getresponse().read().decode()
        except OSError, HTTPException:
            return ""

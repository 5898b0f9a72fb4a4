"""Agents in real processes, for tests of crashes, signals, ports and command lines."""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType

from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.testing import agent_logs
from registry.testing.last_seen import LastSeen
from registry.testing.ports import free_ports

#: How much of the log is searched for the line that says that the agent is running.
LOG_BEGINNING_BYTES = 1 << 20

#: How long an agent or a cluster may take to start. Parallel tests start many agents at once.
START_LIMIT_S = 90.0

PORT_NAMES = ("http", "dns", "serf_lan", "serf_wan", "server")


def wait_until(
    condition: Callable[[], bool], what: str | Callable[[], str], *, seconds: float = 30.0
) -> None:
    """Poll a condition until it is true. Raises AssertionError with `what` on timeout.

    `what` may be a function; it is called only for the error message. The message ends with the
    values that the condition saw in its last try.
    """
    began_s = time.monotonic()
    while (waited_s := time.monotonic() - began_s) < seconds:
        if condition():
            return
        # Most conditions send requests, so a long wait must not keep a core busy.
        time.sleep(min(0.02 + waited_s / 20, 0.2))
    seen = LastSeen(condition)
    with seen.tracing():
        if condition():
            return
    missed = what if isinstance(what, str) else what()
    raise AssertionError(f"not within {seconds:g} s: {missed}{seen}")


def _environment() -> dict[str, str]:
    """Return the environment for an agent process. It enables .pyc files, for a faster start."""
    environment = {**os.environ, "PYTHONUNBUFFERED": "1"}
    if environment.pop("PYTHONDONTWRITEBYTECODE", ""):
        cache = Path(tempfile.gettempdir(), f"registry-bytecode-{os.getuid()}")
        environment.setdefault("PYTHONPYCACHEPREFIX", str(cache))
    return environment


class AgentProcess:
    """`registry agent` in its own directory, stopped by its own process id.

    `config` is merged with the ports on `address`; free ports are chosen unless `ports` is given.
    `arguments` are added at the end of the command line, `prefix` at its start. The prefix command
    must exec the agent, or signals would reach the wrong process. The log is in `log_path`.
    """

    def __init__(
        self,
        root: Path,
        *,
        arguments: Sequence[str] = ("-server", "-bootstrap"),
        config: dict[str, object] | None = None,
        name: str = "test-node",
        address: str = "127.0.0.1",
        ports: Mapping[str, int] | None = None,
        prefix: Sequence[str] = (),
    ) -> None:
        self.root = root
        self.name = name
        self.data_dir = root / "data"
        self.config_dir = root / "config.d"
        self.log_path = root / "agent.log"
        self.config_dir.mkdir(parents=True, exist_ok=True)
        self._config = config or {}
        self.move(address, ports)
        self._command = [*prefix, sys.executable, "-m", "registry", "agent"]
        self._command += ["-config-dir", str(self.config_dir), *arguments]
        self.process: subprocess.Popen[bytes] | None = None
        self._log_start = 0

    def move(self, address: str, ports: Mapping[str, int] | None = None) -> None:
        """From the next start, use this address and `ports`, or free ports if none are given."""
        self.address = address
        free = ports or zip(PORT_NAMES, free_ports(len(PORT_NAMES), address), strict=True)
        self.ports = dict(free)
        settings: dict[str, object] = {
            "node_name": self.name,
            "bind_addr": address,
            "client_addr": address,
            "data_dir": str(self.data_dir),
            "ports": self.ports,
            "performance": {"raft_multiplier": 1},
        }
        self.write_config("00-test.json", {**settings, **self._config})
        self.client = Client(Settings(address=self.http_address))

    @property
    def http_address(self) -> str:
        return f"{self.address}:{self.ports['http']}"

    @property
    def is_running(self) -> bool:
        """Return whether the process exists, in whatever state."""
        return self.process is not None and self.process.poll() is None

    def write_config(self, file_name: str, content: object) -> Path:
        path = self.config_dir / file_name
        # Write and rename, so that the agent never reads half a file.
        beside = self.config_dir.with_name(f"{self.config_dir.name}.new")
        beside.write_text(content if isinstance(content, str) else json.dumps(content))
        return beside.replace(path)

    def start(self, *, wait: bool = True) -> AgentProcess:
        with self.log_path.open("ab") as log:
            self._log_start = log.tell()
            self.process = subprocess.Popen(
                self._command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                cwd=self.root,
                env=_environment(),
            )
        agent_logs.note_start(self.name, self.log_path, self.process, self._log_start)
        if wait:
            wait_until(
                self.is_ready,
                lambda: f"a ready agent; log:\n{self.log_tail()}",
                seconds=START_LIMIT_S,
            )
        return self

    def is_ready(self) -> bool:
        """Return whether the agent has started completely and knows a leader.

        Raises AssertionError if the process has exited. HTTP alone proves too little: the agent
        answers it slightly before DNS and plugins have started.
        """
        self.check_running()
        with self.log_path.open("rb") as log:
            log.seek(self._log_start)
            if b"agent running!" not in log.read(LOG_BEGINNING_BYTES):
                return False
        with suppress(AgentUnreachable, ApiError):
            return bool(self.client.get("/v1/status/leader", timeout=2).json())
        return False

    def check_running(self) -> None:
        """Raise AssertionError, with the end of the log, if the process has exited."""
        assert self.is_running, f"the agent has ended:\n{self.log_tail()}"

    def log_tail(self, characters: int = 3000) -> str:
        return (
            self.log_path.read_text(errors="replace")[-characters:]
            if self.log_path.exists()
            else ""
        )

    def kill(self) -> None:
        """Send SIGKILL, so that the agent cannot write anything more."""
        self._end(signal.SIGKILL)

    def stop(self) -> int:
        """Send SIGTERM and return the exit status. A client agent leaves the cluster."""
        return self._end(signal.SIGTERM)

    def stop_for_restart(self) -> int:
        """Send SIGUSR2 and return the exit status.

        The node stays in the cluster for `restart_grace`.
        """
        return self._end(signal.SIGUSR2)

    def run(self, *words: str, status: int = 0) -> str:
        """Return the output of `registry WORDS` against this agent, standard error last.

        Raises `AssertionError` if the command exits with another status.
        """
        done = subprocess.run(
            [sys.executable, "-m", "registry", *words],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
            env={**_environment(), "REGISTRY_HTTP_ADDR": self.http_address},
        )
        printed = done.stdout + done.stderr
        assert done.returncode == status, printed
        return printed

    def _end(self, number: signal.Signals) -> int:
        if self.process is None:
            return 0
        if self.process.poll() is None:
            self.process.send_signal(number)
        try:
            return self.process.wait(20)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait(20)
            raise AssertionError(
                f"the agent did not stop by {number.name}:\n{self.log_tail()}"
            ) from None

    def __enter__(self) -> AgentProcess:
        try:
            return self.start()
        except BaseException:
            self.kill()
            raise

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.kill()

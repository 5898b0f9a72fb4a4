"""Real agents of either program, each on a loopback address of its own with the default ports."""

import http.client
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from glob import glob
from pathlib import Path
from typing import Any

from benchmarks.programs import Program

Config = dict[str, Any]

#: The management token of all scenes with access control.
MASTER = "5eed0000-0000-4000-8000-000000000001"

_COMMON: Config = {
    "log_level": "warn",
    "disable_update_check": True,
    "ports": {"serf_wan": -1},
    "performance": {"raft_multiplier": 5},
    "retry_interval": "1s",
    "limits": {"http_max_conns_per_client": 12000},
}


class Refused(RuntimeError):
    """An agent answered with another status than 200."""


@dataclass(frozen=True)
class Bench:
    """What all agents of a run share."""

    directory: Path  # temporary; has the certificates and the agents' data
    generator: Path
    seconds: float  # the measured time of a round; some rows take a multiple
    network: str  # the first three numbers of the agents' addresses
    members: int = 5000  # of the large gossip pool
    numbers: Iterator[int] = field(default_factory=itertools.count)

    def next_address(self) -> str:
        return f"{self.network}.{next(self.numbers) % 250 + 1}"

    def new_directory(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self.directory))


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process and its descendants, also of those that have ended."""
    try:
        own_s = time.clock_gettime(~pid << 3 | 2)  # the clock id of clock_getcpuclockid(3)
        ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
    except OSError:
        return 0
    return own_s + sum(map(int, ticks)) / 100 + sum(map(cpu_seconds, _children(pid)))


def written_bytes(pid: int) -> int:
    """Return how much a process has written to disks. Files in memory (tmpfs) do not count."""
    counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counters["write_bytes"])


def _children(pid: int) -> list[int]:
    found: list[int] = []
    for path in glob(f"/proc/{pid}/task/*/children"):
        with suppress(OSError):
            found += map(int, Path(path).read_text().split())
    return found


def poll(what: str, test: Callable[[], object], seconds: float = 60, pause_s: float = 0.05) -> None:
    """Call `test` until it is true, also after failed requests. Raises TimeoutError."""
    deadline = time.monotonic() + seconds
    last = None
    while time.monotonic() < deadline:
        try:
            if test():
                return
        except (OSError, Refused, http.client.HTTPException) as error:
            last = error
        time.sleep(pause_s)
    raise TimeoutError(f"{what}: not within {seconds:g} s ({last})")


class Agent:
    """One running agent."""

    def __init__(self, program: Program, bench: Bench, name: str, config: Config) -> None:
        self.name = name
        self.ip = bench.next_address()
        self.address = f"{self.ip}:8500"
        self.is_server = bool(config.get("server"))
        self.directory = bench.new_directory()
        self._program = program
        self._headers = {"X-Consul-Token": MASTER} if "acl" in config else {}
        own = {"node_name": name, "data_dir": str(self.directory / "data")}
        own |= {"bind_addr": self.ip, "client_addr": self.ip}
        settings = own | _COMMON | config | program.config
        (self.directory / "config.json").write_text(json.dumps(settings))
        self._process = self._start()

    def arguments(self) -> list[str]:
        return ["agent", f"-config-file={self.directory / 'config.json'}", *self._program.arguments]

    def _start(self) -> subprocess.Popen[bytes]:
        with (self.directory / "log").open("ab") as log:
            return subprocess.Popen(
                [*self._program.command, *self.arguments()],
                env=self._program.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    @property
    def pid(self) -> int:
        return self._process.pid

    def send(self, method: str, path: str, body: bytes | None, timeout: float = 90) -> bytes:
        """Return the response's body. Raises Refused, OSError, or RuntimeError if it has ended."""
        if self._process.poll() is not None:
            log = (self.directory / "log").read_text(errors="replace")[-300:]
            raise RuntimeError(f"{self.name} has ended with {self._process.returncode}: {log!r}")
        with closing(http.client.HTTPConnection(self.address, timeout=timeout)) as connection:
            connection.request(method, path, body, self._headers)
            response = connection.getresponse()
            data = response.read()
        if response.status != 200:
            raise Refused(f"{method} {path}: {response.status} {data[:150]!r}")
        return data

    def get(self, path: str) -> Any:
        return json.loads(self.send("GET", path, None))

    def get_bytes(self, path: str) -> bytes:
        return self.send("GET", path, None)

    def put(self, path: str, body: object) -> bytes:
        """Send bytes as they are, and other values as JSON."""
        return self.send("PUT", path, body if type(body) is bytes else json.dumps(body).encode())

    def ready(self) -> Agent:
        """Wait until a write through this agent succeeds."""
        poll(f"a write through {self.name}", lambda: self.send("PUT", "/v1/kv/ready", b"1", 10))
        return self

    def pids(self) -> list[int]:
        """Return the agent and its descendants."""
        found = [self.pid]
        for pid in found:
            found += _children(pid)
        return found

    def rss_mib(self) -> float:
        total_kib = 0
        for pid in self.pids():
            with suppress(OSError):
                status = Path(f"/proc/{pid}/status").read_text()
                total_kib += sum(map(int, re.findall(r"VmRSS:\s+(\d+)", status)))
        return total_kib / 1024

    def kill(self, how: signal.Signals = signal.SIGKILL) -> None:
        if self._process.poll() is None:
            os.killpg(self.pid, how)
            self._process.wait()

    def restart(self, how: signal.Signals = signal.SIGKILL) -> None:
        self.kill(how)
        self._process = self._start()


class Fleet:
    """The running agents of one program in one scene."""

    def __init__(self, program: Program, bench: Bench) -> None:
        self.program = program
        self.bench = bench
        self.agents: list[Agent] = []
        #: The process of each log engine. Its CPU time counts like an agent's.
        self.databases: dict[str, int] = {}
        #: Ends what else the rows have started.
        self.others = ExitStack()
        self._clients = itertools.count(1)

    @property
    def servers(self) -> list[Agent]:
        return [agent for agent in self.agents if agent.is_server]

    def pids(self) -> list[int]:
        return [*(agent.pid for agent in self.agents), *self.databases.values()]

    def start(self, config: Config) -> Agent:
        name = f"s{len(self.servers) + 1}" if config.get("server") else f"c{next(self._clients)}"
        self.agents.append(agent := Agent(self.program, self.bench, name, config))
        return agent

    def leave(self, agent: Agent) -> None:
        """Remove an agent after it has begun to leave, so that the others do not probe it."""
        with suppress(OSError, RuntimeError, http.client.HTTPException):
            agent.send("PUT", "/v1/agent/leave", None, timeout=0.3)
        self.kill(agent)

    def kill(self, agent: Agent) -> None:
        agent.kill()
        self.agents.remove(agent)
        shutil.rmtree(agent.directory, ignore_errors=True)

    def close(self) -> None:
        for agent in list(self.agents):
            self.kill(agent)
        self.others.close()

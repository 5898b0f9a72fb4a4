"""Servers of any program that has Consul's agent flags, and what Linux tells about them."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import msgspec

from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.testing.ports import free_ports
from registry.testing.process import wait_until
from support.bench import metered
from support.bench.lag import LagTrace, percentile_ms
from support.engines import engine_of, running_engine

HOST = "127.0.0.1"

#: The registry of this environment. `-P` keeps the script's folder out of the import path.
OURS = (sys.executable, "-P", metered.__file__)


class BenchAgent:
    """One server with its own directory and ports. `config` may be changed before `start`."""

    def __init__(self, command: Sequence[str], directory: Path, name: str) -> None:
        self.command = command
        self.directory = directory
        self.data_dir = directory / "data"
        self.http_port, self.serf_port, self.rpc_port, dns_port = free_ports(4)
        self.url = f"http://{HOST}:{self.http_port}"
        self.client = Client(Settings(address=f"{HOST}:{self.http_port}"))
        ports = {"http": self.http_port, "serf_lan": self.serf_port, "server": self.rpc_port}
        self.config: dict[str, object] = {
            "node_name": name,
            "data_dir": str(self.data_dir),
            "server": True,
            "bootstrap_expect": 1,
            "bind_addr": HOST,
            "client_addr": HOST,
            "log_level": "warn",
            "ports": {**ports, "dns": dns_port, "serf_wan": -1, "grpc": -1, "https": -1},
            "performance": {"raft_multiplier": 1},
            "limits": {"http_max_conns_per_client": 12000},
        }
        self.arguments: Sequence[str] = ()
        self.ready_s = 0.0
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        """The id of the process. Raises RuntimeError, with the log, if the agent does not run."""
        if self._process is None or self._process.poll() is not None:
            raise RuntimeError(f"the agent has ended:\n{self.log()[-3000:]}")
        return self._process.pid

    def log(self) -> str:
        return (self.directory / "log").read_text(errors="replace")

    def start(self, join: Sequence[BenchAgent] = ()) -> None:
        if join:
            self.config["retry_join"] = [f"{HOST}:{other.serf_port}" for other in join]
            self.config["retry_interval"] = "1s"
        path = self.directory / "config.json"
        path.write_text(json.dumps(self.config))
        with (self.directory / "log").open("wb") as log:
            self._process = subprocess.Popen(
                [*self.command, "agent", "-config-file", str(path), *self.arguments],
                stdout=log,
                stderr=log,
                cwd=self.directory,
                start_new_session=True,
            )

    def wait_ready(self) -> None:
        """Wait for the first acknowledged write, and note the time of the wait in `ready_s`."""
        began_s = time.perf_counter()
        wait_until(lambda: bool(self.pid) and self._accepts_writes(), "a leader", seconds=40)
        self.ready_s = time.perf_counter() - began_s

    def _accepts_writes(self) -> bool:
        with suppress(AgentUnreachable, ApiError):
            if self.client.get("/v1/status/leader", timeout=2).json():
                self.client.put("/v1/kv/warm", body=b"1", timeout=5)
                return True
        return False

    def kill(self) -> None:
        if self._process is not None and self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()

    def cpu_s(self) -> float:
        """The processor time of all threads. /proc has it only in steps of 10 ms."""
        return time.clock_gettime(~self.pid << 3 | 2)  # what clock_getcpuclockid(3) returns

    def wake_ups(self) -> dict[str, int]:
        """How often each thread has gone to sleep."""
        counts = {}
        for thread in Path(f"/proc/{self.pid}/task").iterdir():
            with suppress(OSError):  # the thread has just ended
                counts[thread.name] = _status(thread, "voluntary_ctxt_switches")
        return counts

    def wait_asleep(self) -> None:
        """Wait until the main thread has no work. Until then, `cpu_s` may lack its last slice."""
        path, deadline_s = Path(f"/proc/{self.pid}/status"), time.monotonic() + 60
        while "State:\tS" not in path.read_text():
            if time.monotonic() > deadline_s:
                raise RuntimeError("the agent stays busy without requests")
            time.sleep(0.0002)

    def resident_mib(self) -> float:
        """The resident memory of the agent and its children."""
        total_kib, pids = 0, [str(self.pid)]
        while pids:
            process = Path("/proc", pids.pop())
            with suppress(OSError):
                total_kib += _status(process, "VmRSS")
                pids += (process / "task" / process.name / "children").read_text().split()
        return total_kib / 1024


def _status(process: Path, field: str) -> int:
    found = re.search(rf"(?m)^{field}:\s+(\d+)", (process / "status").read_text())
    return int(found[1]) if found else 0


@contextmanager
def new_agent(command: Sequence[str], name: str = "n1") -> Iterator[BenchAgent]:
    """Yield an agent that is not started yet. Afterwards it is killed, and its files deleted."""
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        agent = BenchAgent(command, Path(directory), name)
        try:
            yield agent
        finally:
            agent.kill()


@contextmanager
def cluster(command: Sequence[str], size: int = 1, engine: str = "") -> Iterator[list[BenchAgent]]:
    """Yield new servers that accept writes, the leader first. A log engine is new, too."""
    with ExitStack() as stack:
        arguments = stack.enter_context(running_engine(engine)).founding_arguments if engine else ()
        agents = [stack.enter_context(new_agent(command, f"n{n + 1}")) for n in range(size)]
        for agent in agents:
            agent.config["bootstrap_expect"] = size
            agent.arguments = arguments
            agent.start([other for other in agents if other is not agent])
        for agent in agents:
            agent.wait_ready()
        assert not engine or engine_of(agents[0].client) == engine
        leader = agents[0].client.get("/v1/status/leader").json()
        yield sorted(agents, key=lambda agent: leader != f"{HOST}:{agent.rpc_port}")


@contextmanager
def lag_measured(agents: Sequence[BenchAgent], traces: list[LagTrace]) -> Iterator[None]:
    """Append the trace of the agent with the most lag in the block. Only ours have a meter."""
    ours = [agent for agent in agents if agent.command == OURS]
    for agent in ours:
        _switch_meter(agent)
    yield
    if found := [msgspec.json.decode(_switch_meter(agent), type=LagTrace) for agent in ours]:
        traces.append(max(found, key=lambda each: percentile_ms(each.late_ms, each.duration_ms)))


def _switch_meter(agent: BenchAgent) -> bytes:
    path = agent.directory / metered.FILE_NAME
    path.unlink(missing_ok=True)
    os.kill(agent.pid, metered.SWITCH)
    agent.client.get("/v1/status/leader")  # the signal does not wake a sleeping loop
    wait_until(path.exists, "an answer of the lag meter")
    return path.read_bytes()

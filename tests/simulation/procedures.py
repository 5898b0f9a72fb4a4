"""The sequences of `support/procedures` on simulated hosts, with real files, TLS and commands."""

import asyncio
import time
import traceback
from collections.abc import AsyncIterator, Sequence
from functools import cache
from importlib.metadata import entry_points
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest.mock import patch

from registry import builtins
from registry.agent.process.startup import AgentStartup, read_startup
from registry.cli.init.cluster import Host
from registry.plugins.threads import PluginThreads
from simulation.checks.logs import Logs
from simulation.cluster import plugin
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.lookups import look_up
from simulation.cluster.store import StoreDisk
from simulation.world.blocking import RunFailed, blocking_as, run_now, wait_for
from simulation.world.process import current_process
from support.procedures.machines import STOP_S
from support.procedures.sequence import random_steps, run_sequence
from support.procedures.site import Violation

#: These replace the settings of `init`. The audit log needs a thread. The timing of Raft is that of
#: a cluster on several hosts.
_SETTINGS = (
    '-hcl=storage_engine = "simulated"',
    "-hcl=audit { enabled = false }",
    "-hcl=performance { raft_multiplier = 5 }",
)


class _AgentFromFiles(Agent):
    arguments: Sequence[str]

    def read_startup(self) -> AgentStartup:
        startup = read_startup(self.arguments, {**builtins.load(), "simulation": plugin})
        if not Path(startup.loaded.config.data_dir, "store").exists():
            self.disk = StoreDisk()
        return startup


class _SimulatedMachines:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._agents: dict[Host, _AgentFromFiles] = {}
        self._addresses = (f"127.0.0.{number}" for number in range(11, 255))

    def new_address(self) -> str:
        return next(self._addresses)

    def start(self, host: Host, arguments: Sequence[str]) -> None:
        if host not in self._agents:
            self._agents[host] = _AgentFromFiles(self._cluster, host.name, host.address, {})
        agent = self._agents[host]
        agent.wall_offset_s = self._cluster.tester.host.wall_offset_s
        agent.clock_rate = 1
        agent.arguments = [*arguments, *_SETTINGS]
        agent.start()

    def stop(self, host: Host, *, kills: bool) -> None:
        agent = self._agents[host]
        if kills:
            agent.crash(loses_power=False)
        else:
            wait_for(agent.stop_for_restart(), STOP_S)

    def resolve(self, host: Host, service: str) -> list[str] | None:
        return wait_for(look_up(self._cluster, service, "A", self._agents[host]))

    def note(self, event: str, detail: object = "") -> None:
        self._cluster.note(event, detail)


async def _no_edits(*paths: object) -> AsyncIterator[set[str]]:
    yield await asyncio.Future[set[str]]()


def run_procedures(cluster: Cluster, steps: Sequence[str]) -> None:
    """Run the steps, or random ones, in a cluster without agents. This ends the scheduler's run."""
    rng = cluster.scheduler.rng("steps")
    steps = steps or random_steps(rng)
    cluster.checks.append(Logs(cluster))
    cluster.tester.host.wall_offset_s = int(time.time())  # OpenSSL reads the real clock
    with (
        TemporaryDirectory(prefix="registry-procedures-") as root,
        patch("os.fsync", lambda descriptor: None),
        patch("shutil.disk_usage", lambda path: SimpleNamespace(used=0, free=1 << 40)),
        patch("registry.agent.reloader.edits", _no_edits),
        patch("registry.plugins.discovery.entry_points", cache(entry_points)),
        patch.object(PluginThreads, "loop", lambda _: current_process()),
        patch.object(PluginThreads, "submit", lambda *call, pool: run_now(*call)),
        blocking_as(cluster.tester),
    ):
        # Only the first temporary file of a process draws random numbers.
        cluster.scheduler.continue_as(cluster.scheduler.seed)
        try:
            run_sequence(_SimulatedMachines(cluster), Path(root), cluster.rng, steps)
        except Violation as violation:
            rule, details = violation.args
            cluster.fail(rule, f"in {' '.join(steps)}: {details}")
        except Exception, RunFailed:
            cluster.fail("exception", traceback.format_exc())
    cluster.scheduler.has_ended = True

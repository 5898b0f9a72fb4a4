"""An operator who moves a `Fleet` to the registry and back, as `from-consul.md` says."""

import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from registry.testing.process import START_LIMIT_S, AgentProcess, wait_until
from support.from_consul.consul import MASTER_TOKEN
from support.from_consul.consul_fleet import Fleet
from support.loads.fleet_load import eventually

#: The beginning of the line that a run prints before each step.
BACK_IN_PLACE_STEPS = (
    "Checking",
    "Freezing writes",
    "Handing over",
    "Writing Consul's data directories",
    "Swapping",
    "Waiting for Consul's leader",
    "Waiting for the client agents",
)
#: In the log of a server that moves in place.
IN_PLACE_STEPS = ("read Consul's log", "Consul can no longer start", "moved from Consul")


class InPlace:
    """The servers of a running fleet keep their names, addresses, flags and files."""

    def __init__(self, fleet: Fleet, *, kills: bool = False) -> None:
        self._fleet = fleet
        self._kills = kills
        self._consuls = fleet.old.servers
        self._ours = fleet.ours

    def over(self) -> None:
        for consul in self._consuls:
            consul.kill()
        starts = {each: len(each.log_path.read_bytes()) for each in self._ours}
        for server in self._ours:
            server.start(wait=False)

        def having_logged(step: str) -> list[AgentProcess]:
            return [e for e, at in starts.items() if step.encode() in e.log_path.read_bytes()[at:]]

        for step in IN_PLACE_STEPS if self._kills else ():
            server = eventually(partial(having_logged, step), step)[0]
            server.kill()
            print(f"    killed {server.name} at: {step}")
            server.start(wait=False)
        for server in self._ours:
            wait_until(server.is_ready, server.log_tail, seconds=START_LIMIT_S)

    def back(self) -> None:
        pairs = {pair[0].name: pair for pair in zip(self._ours, self._consuls, strict=True)}
        with shell_command(lambda name: swap(*pairs[name])) as line:
            words = ["to-consul", "run", f"-swap-command={line}"]
            run_with_kills(self._ours[0], words, BACK_IN_PLACE_STEPS if self._kills else ())
        assert all(each.is_running for each in self._consuls)

    def client_back(self, number: int) -> None:
        ours = self._fleet.clients[number]
        consul = self._fleet.old.clients[number]
        with shell_command(lambda _: swap(ours, consul), consul.name) as start:
            run_with_kills(ours, ["to-consul", "client", f"-start-command={start}"])
        self._fleet.clients[number] = consul


def swap(ours: AgentProcess, consul: AgentProcess) -> None:
    ours.kill()
    if not consul.is_running:
        consul.start(wait=False)


def run_with_kills(agent: AgentProcess, words: Sequence[str], kills: Sequence[str] = ()) -> None:
    """Run a command of ours. Kill one run at each of these steps, and let the last one finish."""
    command = [sys.executable, "-m", "registry", *words[:2], f"-http-addr={agent.http_address}"]
    command += [f"-token={MASTER_TOKEN}", *words[2:]]
    for number in range(len(kills) + 1):
        # The last run may have been through this step before its kill arrived.
        fatal = tuple(f"==> {step}" for step in kills[number:])
        began = time.monotonic()
        with subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as run:
            assert run.stdout is not None
            try:
                for line in run.stdout:
                    print(f"    {time.monotonic() - began:4.1f} s  {line}", end="")
                    if line.startswith(fatal):
                        print("    killed")
                        break
                else:
                    assert run.wait() == 0, command
            finally:
                run.kill()


@contextmanager
def shell_command(action: Callable[[str], None], name: str = "{name}") -> Iterator[str]:
    """Yield a command that waits for `action(name)` in this process, as `systemctl` would."""
    is_over = threading.Event()

    def serve() -> None:
        while not is_over.wait(0.02):
            requests = list(Path(directory).iterdir())
            list(pool.map(action, [each.name for each in requests]))
            for each in requests:
                each.unlink()

    with TemporaryDirectory() as directory, ThreadPoolExecutor() as pool:
        serving = pool.submit(serve)
        path = f"{shlex.quote(directory)}/{name}"
        try:
            yield f": > {path}; while [ -e {path} ]; do sleep 0.05; done"
        finally:
            is_over.set()
            serving.result()

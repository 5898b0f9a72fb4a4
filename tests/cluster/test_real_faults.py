"""Real faults hit three servers, one fault in each round, while clients use every agent.

The history must be linearizable, no write may be lost, and the servers must end with equal state.
The report is `build/faults.html`. `REGISTRY_FAULT_SEED` replays the order of the faults, and
`REGISTRY_FAULTS` selects faults by their names, separated by commas.
"""

from __future__ import annotations

import asyncio
import os
import random
import time
import traceback
from contextlib import suppress
from pathlib import Path

import pytest

from registry.client import AgentUnreachable, ApiError
from registry.testing.agent_cluster import rpc_address
from registry.testing.process import AgentProcess, wait_until
from support.loads.history_load import HistoryClient, HistoryLoad, wait_for_equal_state
from support.loads.recording import Recorder
from support.network.netns import NamespaceNetwork, unavailable_reason
from support.real_faults.faults import RealFaults
from support.real_faults.report import FaultTimeline
from support.runs.campaign import size
from support.runs.seeds import seed_from

pytestmark = pytest.mark.slow

ROUNDS = size(3, 100)
SEED = seed_from("REGISTRY_FAULT_SEED")
CHOSEN = os.environ.get("REGISTRY_FAULTS", "")
REPORT = Path(__file__).parents[2] / "build" / "faults.html"


class FaultRounds:
    def __init__(self, faults: RealFaults, rng: random.Random) -> None:
        self._faults = faults
        self._cluster = faults.cluster
        self._rng = rng
        self.load = HistoryLoad(faults.cluster.agents, "faults/", random.Random(SEED))
        self.timeline = FaultTimeline(self.load.attempts)
        self.recorder = Recorder(random.Random(SEED), time.monotonic_ns)
        self._is_over = False

    async def run(self) -> None:
        names = CHOSEN.split(",") if CHOSEN else list(self._faults.by_name)
        assert set(names) <= set(self._faults.by_name), "REGISTRY_FAULTS has an unknown name"
        async with self.load.running(), asyncio.TaskGroup() as group:
            for number, server in enumerate(self._cluster.servers, 1):
                group.create_task(self._observe(number, server))
            for agent in self._cluster.agents:
                group.create_task(self._record(HistoryClient(self.load, agent)))
            for number in range(ROUNDS):
                if number % len(names) == 0:
                    self._rng.shuffle(names)
                await self._round(number + 1, names[number % len(names)])
            await self.load.progress()
            self._is_over = True  # a cancelled step would be missing from the history
        await self.recorder.read_all(HistoryClient(self.load, self._cluster.clients[0]).send_once)

    async def _record(self, client: HistoryClient) -> None:
        """Run the simulator's workload of keys, locks, sessions and transactions."""
        while not self._is_over:
            await self.recorder.step(client.send_once)
            await asyncio.sleep(0.4)

    async def _round(self, number: int, name: str) -> None:
        leader = await asyncio.to_thread(self._cluster.leader)
        victim = self._rng.choice([leader, leader, leader, *self._cluster.servers])
        target = "all links" if name in ("loss", "delay") else victim.name
        print(f"round {number}: {name} at {target}; {leader.name} leads", flush=True)
        duration_s = self._rng.uniform(1.5, 4.5)

        def impair() -> None:
            began_s = time.monotonic()
            try:
                for _ in self._faults.by_name[name](victim):
                    time.sleep(duration_s)
            finally:
                self.timeline.faults.append((began_s, time.monotonic(), name, target))

        async with self.load.full_speed():  # the fault begins while requests are under way
            fault = asyncio.get_running_loop().run_in_executor(None, impair)
            await asyncio.wait([fault], timeout=0.1)
        await fault
        await asyncio.to_thread(wait_until, self._is_whole, f"recovery from {name}", seconds=90)

    def _is_whole(self) -> bool:
        for agent in self._cluster.agents:
            agent.check_running()
        return self._cluster.is_whole()

    async def _observe(self, number: int, server: AgentProcess) -> None:
        client = server.client
        while not self._is_over:
            with suppress(AgentUnreachable, ApiError):
                answer = await asyncio.to_thread(client.get, "/v1/status/leader", timeout=1)
                if answer.json() == rpc_address(server):
                    self.timeline.leaders.append((time.monotonic(), number))
            await asyncio.sleep(0.25)


@pytest.mark.timeout(300 + 30 * ROUNDS)
def test_real_faults_lose_nothing(tmp_path: Path) -> None:
    if reason := unavailable_reason():
        pytest.skip(reason)
    rng = random.Random(SEED)
    with NamespaceNetwork(4, seed=SEED) as network:
        faults = RealFaults(network, tmp_path, rng)
        rounds = FaultRounds(faults, rng)
        verdict = "PASSED: linearizable, nothing lost, equal state"
        try:
            with faults.cluster as cluster:
                asyncio.run(rounds.run())
                assert rounds.load.violations(cluster.leader().client) == []
                assert rounds.recorder.violation() is None
                wait_for_equal_state(cluster.servers)
        except BaseException:
            verdict = f"FAILED; the logs are in {tmp_path}\n{traceback.format_exc()}"
            raise
        finally:
            calls = sum(len(part.calls) for part in rounds.recorder.rounds)
            summary = (
                f"{verdict}\n{len(rounds.timeline.faults)} rounds, REGISTRY_FAULT_SEED={SEED}\n"
                f"{rounds.load}\n{calls} calls in histories with locks and sessions (not drawn)\n"
                f"skipped: {faults.skipped or 'nothing'}"
            )
            REPORT.parent.mkdir(exist_ok=True)
            REPORT.write_text(rounds.timeline.html(summary))
            print(f"{summary}\nreport: {REPORT}")
    if faults.skipped:
        pytest.skip(f"the other faults passed; skipped {faults.skipped}")

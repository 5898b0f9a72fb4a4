"""Overlapping real faults hit five servers and two client agents, while clients use every agent.

All links have a delay. Each round has a fault of the network and one or two faults of processes,
which begin and end in random order. Our own checker and Porcupine must both find the histories
linearizable, no write may be lost, and the servers must end with equal state. Then the clients run
again with `?stale` reads, and Porcupine must reject that history.

The report is `build/faults.html`. `REGISTRY_FAULT_SEED` replays the order of the faults, and
`REGISTRY_FAULTS` selects faults by their names, separated by commas. If it names no fault of the
network, or none of a process, all faults of that kind stay selected.
"""

import asyncio
import os
import random
import time
import traceback
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import closing, suppress
from pathlib import Path

import msgspec
import pytest

from registry.client import AgentUnreachable, ApiError
from registry.testing.agent_cluster import AgentCluster, rpc_address
from registry.testing.process import AgentProcess, wait_until
from support.loads.history_load import WRITES, HistoryClient, HistoryLoad, wait_for_equal_state
from support.loads.linearizability import NEVER, Call, explain_violation
from support.loads.recording import Recorder
from support.network.netns import NamespaceNetwork, unavailable_reason
from support.porcupine import Porcupine, register_calls
from support.real_faults.faults import CLIENTS, DISK_FAULTS, HEALTHY, SERVERS, RealFaults
from support.real_faults.report import LANES, FaultTimeline, TimedFault
from support.runs.campaign import size
from support.runs.seeds import seed_from
from support.timing.waiting import until

pytestmark = pytest.mark.slow

ROUNDS = size(1, 100)
SEED = seed_from("REGISTRY_FAULT_SEED")
CHOSEN = set(filter(None, os.environ.get("REGISTRY_FAULTS", "").split(",")))
REPORT = Path(__file__).parents[3] / "build" / "faults.html"

#: The shortest time for which all faults of a round are in effect together.
OVERLAP_S_MIN = 2.0


class FaultRounds:
    def __init__(self, faults: RealFaults) -> None:
        self._by_name = faults.of_network | faults.of_process
        assert set(self._by_name) >= CHOSEN, "REGISTRY_FAULTS has an unknown name"
        self._cluster = faults.cluster
        self._rng = random.Random(SEED)
        self._network_names = self._deal(faults.of_network)
        self._process_names = self._deal(faults.of_process)
        self.load = HistoryLoad(faults.cluster.agents, "faults/", random.Random(SEED))
        self.timeline = FaultTimeline(self.load.attempts)
        self.recorder = Recorder(random.Random(SEED), time.monotonic_ns)
        self._is_over = False

    def _deal(self, names: Collection[str]) -> Iterator[str]:
        """Yield each selected name once before any name comes again."""
        deck = sorted(CHOSEN.intersection(names) or names)
        while True:
            yield from self._rng.sample(deck, len(deck))

    async def run(self) -> None:
        async with self.load.running(), asyncio.TaskGroup() as group:
            for number, server in enumerate(self._cluster.servers, 1):
                group.create_task(self._observe(number, server))
            for agent in self._cluster.agents:
                group.create_task(self._record(HistoryClient(self.load, agent)))
            await until(lambda: bool(self.timeline.leaders), "a leader", seconds=30)
            for number in range(1, ROUNDS + 1):
                print(f"round {number}", flush=True)
                await self._round()
            await self.load.progress()
            self._is_over = True  # a cancelled step would be missing from the history
        with closing(HistoryClient(self.load, self._cluster.clients[0])) as client:
            await self.recorder.read_all(client.read_until_answered)
            for key in self.load.keys:
                await client.succeed("consistent", key)

    def histories(self) -> dict[str, list[Call]]:
        return _registers(self.load) | {part.prefix: part.calls for part in self.recorder.rounds}

    async def _record(self, client: HistoryClient) -> None:
        """Run the simulator's workload of keys, locks, sessions and transactions."""
        while not self._is_over:
            await self.recorder.step(client.send_once)
            await asyncio.sleep(0.4)

    async def _round(self) -> None:
        async with self.load.full_speed():  # the first fault begins while requests are under way
            faults = asyncio.get_running_loop().run_in_executor(None, self._overlap)
            await asyncio.wait([faults], timeout=0.1)
        await faults
        await asyncio.to_thread(wait_until, self._is_whole, "recovery", seconds=90)

    def _overlap(self) -> None:
        """Begin the faults of a round, hold them together, and end them."""
        rng = self._rng
        names = [next(self._network_names), next(self._process_names)]
        if rng.random() < 0.5:
            names.append(rng.choice(("kill -9", "SIGSTOP")))
        plan = rng.sample(list(zip(LANES, names, strict=False)), len(names))
        plan.sort(key=lambda each: each[1] not in DISK_FAULTS)
        spared = list(self._cluster.agents)
        active = []
        for lane, name in plan:
            if active:
                time.sleep(rng.uniform(0, 3))  # often long enough for an election
            active.append(fault := self._inject(lane, name, self._victim(lane, spared)))
            next(fault)
        time.sleep(OVERLAP_S_MIN + rng.uniform(0, 3))
        for fault in rng.sample(active, len(active)):
            next(fault, None)
            time.sleep(rng.uniform(0, 1))

    def _victim(self, lane: str, spared: list[AgentProcess]) -> AgentProcess:
        """Choose a victim, often the latest leader. A process is removed from `spared`."""
        servers = self._cluster.servers
        leader = servers[self.timeline.leaders[-1][1] - 1]
        agents = [*[leader] * 4, *(self._cluster.agents if lane == "process 2" else servers)]
        if lane != "network":
            agents = [each for each in agents if each in spared]
        # Unlike `choice`, this draws as much for any leader, so the seed decides the later faults.
        [victim] = self._rng.choices(agents)
        if lane != "network":
            spared.remove(victim)
        return victim

    def _inject(self, lane: str, name: str, victim: AgentProcess) -> Iterator[None]:
        target = "all links" if name in ("loss", "delay") else victim.name
        print(f"  {name}: {target}; server{self.timeline.leaders[-1][1]} led last", flush=True)
        for _ in self._by_name[name](victim):
            start_s = time.monotonic()
            try:
                yield
            finally:
                self.timeline.faults.append(
                    TimedFault(lane, name, target, start_s, time.monotonic())
                )

    def _is_whole(self) -> bool:
        """Return whether all agents see each other, and Raft has each server's present address."""
        for agent in self._cluster.agents:
            agent.check_running()
        if not self._cluster.is_whole():
            return False
        peers = self._cluster.clients[0].client.get("/v1/status/peers", accept=(200, 500)).text
        return all(rpc_address(server) in peers for server in self._cluster.servers)

    async def _observe(self, number: int, server: AgentProcess) -> None:
        client = server.client
        while not self._is_over:
            with suppress(AgentUnreachable, ApiError):
                answer = await asyncio.to_thread(client.get, "/v1/status/leader", timeout=1)
                if answer.json() == rpc_address(server):
                    self.timeline.leaders.append((time.monotonic(), number))
            await asyncio.sleep(0.25)


def _registers(load: HistoryLoad) -> dict[str, list[Call]]:
    return {key: register_calls(history) for key, history in load.histories.items()}


async def run_with_stale_reads(cluster: AgentCluster, network: NamespaceNetwork) -> HistoryLoad:
    """Run the same clients with `?stale`, until a read has certainly returned an old value."""
    load = HistoryLoad(cluster.agents, "stale/", random.Random(SEED), reads=("stale",))
    async with load.running():
        await load.progress()
    # So far, only chance has made reads stale. An isolated server misses every further write.
    isolated, connected, *_ = cluster.followers()
    network.isolate(isolated.address)
    key = load.keys[0]
    with closing(HistoryClient(load, isolated)) as reader:
        async with asyncio.timeout(60):
            while True:
                await load.write_all_keys(connected)
                await reader.succeed("stale", key)
                if explain_violation(load.histories[key]):
                    return load


@pytest.mark.essential
@pytest.mark.timeout(900 + 60 * ROUNDS)
def test_real_faults_lose_nothing(tmp_path: Path) -> None:
    if reason := unavailable_reason():
        pytest.skip(reason)
    porcupine = Porcupine()
    with NamespaceNetwork(SERVERS + CLIENTS, seed=SEED, healthy=HEALTHY) as network:
        faults = RealFaults(network, tmp_path, random.Random(SEED))
        rounds = FaultRounds(faults)
        lines = ["PASSED: linearizable, nothing lost, equal state"]
        try:
            with faults.cluster as cluster:
                asyncio.run(rounds.run())
                histories = rounds.histories()
                (tmp_path / "histories.json").write_bytes(msgspec.json.encode(histories))
                verdicts = porcupine.judge(histories)
                lines.append(f"Porcupine on these histories: {dict(Counter(verdicts.values()))}")
                assert rounds.load.violations(cluster.leader().client) == []
                assert rounds.recorder.violation() is None
                assert {name: verdicts[name] for name in histories if verdicts[name] != "Ok"} == {}
                wait_for_equal_state(cluster.servers)
                assert_it_was_tried(rounds)

                stale = asyncio.run(run_with_stale_reads(cluster, network))
                verdicts = porcupine.judge(_registers(stale))
                lines.append(f"Porcupine on a run with ?stale reads: {verdicts}; {stale}")
                assert verdicts[stale.keys[0]] == "Illegal"
        except BaseException:
            lines[0] = f"FAILED; the logs are in {tmp_path}\n{traceback.format_exc()}"
            raise
        finally:
            lines[1:1] = describe(rounds)
            summary = "\n".join([*lines, f"skipped: {faults.skipped or 'nothing'}"])
            REPORT.parent.mkdir(exist_ok=True)
            REPORT.write_text(rounds.timeline.html(summary))
            print(f"{summary}\nreport: {REPORT}")
    if faults.skipped:
        pytest.skip(f"the other faults passed; skipped {faults.skipped}")


def assert_it_was_tried(rounds: FaultRounds) -> None:
    """Fail if the faults did not overlap, or if the cluster did little but refuse meanwhile.

    Each round has waited for successes through every agent. But its faults may leave no majority,
    so only ten rounds or more must have successes during the overlaps.
    """
    timeline = rounds.timeline
    assert sum(end_s - start_s >= OVERLAP_S_MIN for start_s, end_s in timeline.overlaps()) == ROUNDS
    is_write = Counter(each.kind in WRITES for each in timeline.successes_in_overlaps())
    assert min(is_write[True], is_write[False]) >= 50 * (ROUNDS // 10), is_write
    is_refused = lock_answers(rounds)
    assert min(is_refused[True], is_refused[False]) >= 10 * (ROUNDS // 10), is_refused


def lock_answers(rounds: FaultRounds) -> Counter[bool]:
    """Count the refused (True) and the granted (False) requests for a lock."""
    calls = (call for part in rounds.recorder.rounds for call in part.calls if call.end != NEVER)
    return Counter(call.is_refused for call in calls if call.steps[0].verb == "lock")


def describe(rounds: FaultRounds) -> list[str]:
    timeline = rounds.timeline
    overlaps = timeline.overlaps()
    is_write = Counter(each.kind in WRITES for each in timeline.successes_in_overlaps())
    locks = lock_answers(rounds)
    calls = sum(len(part.calls) for part in rounds.recorder.rounds)
    return [
        f"{len(timeline.faults)} faults, REGISTRY_FAULT_SEED={SEED}",
        str(rounds.load),
        f"{len(overlaps)} overlaps of {sum(end - start for start, end in overlaps):.0f} s in all; "
        f"{is_write[False]} reads and {is_write[True]} writes succeeded within them",
        f"{calls} calls in histories with locks and sessions (not drawn); "
        f"{locks[False]} locks were granted, and {locks[True]} refused",
    ]

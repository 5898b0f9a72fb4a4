"""Three servers and a client agent on a real engine, while servers or the engine fail.

In their campaign, the `test_history_*` tests repeat their fault 30 times.
"""

import asyncio
import os
import random
import signal
import statistics
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import dns.message
import dns.query
import pytest

from registry.client import ApiError
from registry.hooks import LogTrimmed
from registry.testing.agent_cluster import AgentCluster, alive_seen_by, loopback_address
from registry.testing.process import AgentProcess, wait_until
from support.loads.history_load import (
    READS,
    WRITES,
    HistoryClient,
    HistoryLoad,
    receipt_operations,
    wait_for_equal_state,
)
from support.log_engines.chosen_engine import skip_without
from support.log_engines.engines import RunningEngine, engine_of, running_engine
from support.runs.campaign import assert_in_time, size
from support.runs.seeds import seed_from

ROUNDS = size(1, 30)
SEED = seed_from("REGISTRY_ENGINE_SEED")

CONFIG = {
    "raft_snapshot_threshold": 32,
    "raft_trailing_logs": 8,
    "raft_snapshot_interval": "500ms",
    "performance": {"raft_multiplier": 1, "leave_drain_time": "100ms"},
    "autopilot": {"server_stabilization_time": "1s"},
}

#: A lease lasts 2 s.
FOLLOWER_PAUSE_S = 2.5
#: The leader waits 4 s for its engine, and an agent holds a request for 7 s without a leader.
REFUSAL_S_MAX = 15

pytestmark = [
    pytest.mark.timeout(120 + 30 * ROUNDS),
    pytest.mark.fresh_interpreter,
    pytest.mark.essential,
]


@contextmanager
def paused(*pids: int) -> Iterator[None]:
    def send(number: signal.Signals) -> None:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    send(signal.SIGSTOP)
    try:
        yield
    finally:
        send(signal.SIGCONT)


class Scene:
    """A cluster, its engine, and the load of one test."""

    def __init__(self, name: str, cluster: AgentCluster, engine: RunningEngine) -> None:
        self.name = name
        self.cluster = cluster
        self.engine = engine
        self.client = cluster.clients[0].client
        self.load = HistoryLoad(cluster.agents, f"{time.monotonic_ns()}/", random.Random(SEED))

    async def survive(self, fault: Callable[[int], Awaitable[None]], rounds: int = ROUNDS) -> None:
        """Repeat a fault under load, then check the history and the state of all servers."""
        took_s = []
        async with self.load.running():
            for number in range(rounds):
                began_s = time.monotonic()
                await fault(number)
                await self.load.progress()
                took_s.append(time.monotonic() - began_s)
            await self.wait_until_trimmed()
        violations = self.load.violations(self.client)
        print(
            f"\n{self.engine.name} {self.name}: {rounds} rounds of "
            f"{statistics.median(took_s):.1f} s (median), {max(took_s):.1f} s (most); "
            f"{self.load}; {len(violations)} violations; seed {SEED}"
        )
        assert not violations
        wait_for_equal_state(self.cluster.servers)
        assert engine_of(self.client) == self.engine.name
        for agent in self.cluster.agents:
            assert "Traceback" not in agent.log_path.read_text(), agent.log_path

    async def wait_until_trimmed(self) -> None:
        """Wait until the engine has deleted the first write of this test."""
        log = self.engine.open(self.client.get("/v1/operator/log").json()["Name"])
        try:
            with pytest.raises(LogTrimmed):  # noqa: PT012 - it polls for this error
                async with asyncio.timeout(30):
                    # The log began with the cluster, so positions are just below the indexes.
                    while True:
                        await log.read(min(self.load.receipts.values()))
                        await asyncio.sleep(0.1)
        finally:
            await log.close()

    async def victim_and_other(self, number: int) -> tuple[AgentProcess, AgentProcess]:
        leader = await asyncio.to_thread(self.cluster.leader)
        follower = [each for each in self.cluster.servers if each is not leader][number % 2]
        return (follower, leader) if hits_a_follower(number) else (leader, follower)


def hits_a_follower(number: int) -> bool:
    return number % 6 == 5


def refusal_of_a_write(agent: AgentProcess) -> str:
    with pytest.raises(ApiError) as caught:
        agent.client.put("/v1/kv/refused", body=b"1", timeout=REFUSAL_S_MAX)
    return str(caught.value)


def resolve(agent: AgentProcess, name: str) -> list[str]:
    query = dns.message.make_query(name, "A")
    found = dns.query.udp(query, agent.address, timeout=10, port=agent.ports["dns"])
    return [record.to_text() for records in found.answer for record in records]


def is_voter(agent: AgentProcess) -> bool:
    servers = agent.client.get("/v1/operator/raft/configuration").json()["Servers"]
    return any(each["Node"] == agent.name and each["Voter"] for each in servers)


@pytest.fixture(scope="class")
def engine(request: pytest.FixtureRequest) -> Iterator[RunningEngine]:
    name = request.cls.name
    skip_without(name)
    with running_engine(name, **({"members": 3} if name == "etcd" else {})) as running:
        yield running


@pytest.fixture(scope="class")
def cluster(
    engine: RunningEngine, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[AgentCluster]:
    root = tmp_path_factory.mktemp(engine.name)
    arguments = engine.founding_arguments
    with AgentCluster(root, clients=1, config=CONFIG, server_arguments=arguments) as running:
        yield running


@pytest.fixture
def scene(request: pytest.FixtureRequest, cluster: AgentCluster, engine: RunningEngine) -> Scene:
    return Scene(request.node.name, cluster.start(), engine)


class OnEachEngine:
    def pause(self, engine: RunningEngine, stack: ExitStack) -> None:
        """Pause all processes of the engine until the stack ends."""
        raise NotImplementedError

    async def test_history_with_killed_servers(self, scene: Scene) -> None:
        async def kill(number: int) -> None:
            victim, other = await scene.victim_and_other(number)
            async with scene.load.full_speed():
                await asyncio.to_thread(victim.kill)
            if number % 2 == 0:  # otherwise it returns while its old lease still holds
                await scene.load.write_all_keys(other)
            await asyncio.to_thread(victim.start)

        await scene.survive(kill)

    async def test_history_with_paused_servers(self, scene: Scene) -> None:
        """When the server wakes up, its data is old and requests of each kind wait for it."""
        load = scene.load
        key = scene.load.keys[0]

        async def pause(number: int) -> None:
            victim, other = await scene.victim_and_other(number)
            assert victim.process is not None
            late = {kind: HistoryClient(load, victim) for kind in READS + WRITES}
            with ExitStack() as connections, ExitStack() as pausing:
                for kind, client in late.items():
                    await connections.enter_context(closing(client)).succeed(kind, key)
                async with load.full_speed():
                    pausing.enter_context(paused(victim.process.pid))
                if hits_a_follower(number):
                    await asyncio.sleep(FOLLOWER_PAUSE_S)  # the fault itself
                await load.write_all_keys(other)
                answers = asyncio.gather(*(each.attempt(kind, key) for kind, each in late.items()))
                await load.write_all_keys(other)  # meanwhile, the late requests are sent
                pausing.close()
                await answers

        await scene.survive(pause)

    @pytest.mark.parametrize("how", [pytest.param("stopped", marks=pytest.mark.campaign), "paused"])
    async def test_without_the_engine_the_cluster_is_read_only(
        self, scene: Scene, how: str
    ) -> None:
        agents = scene.cluster.agents
        engine = scene.engine
        node = {"Node": "shop", "Address": "10.0.0.7", "Service": {"Service": "web"}}
        scene.client.put("/v1/catalog/register", json_body=node)
        scene.client.kv_put("kept", how.encode())
        wait_for_equal_state(scene.cluster.servers)

        def assert_readable() -> None:
            for agent in agents:
                began_s = time.monotonic()
                assert agent.client.get("/v1/kv/kept?raw&stale").text == how
                assert_in_time(time.monotonic() - began_s, 2, "a stale read")
                assert resolve(agent, "web.service.consul") == ["10.0.0.7"]

        def outage() -> None:
            with ExitStack() as stack, ThreadPoolExecutor(len(agents)) as threads:
                if how == "paused":
                    self.pause(engine, stack)
                else:
                    engine.server.stop()
                    stack.callback(engine.server.start)
                assert_readable()
                for _ in ("while a server still leads", "without a leader"):
                    refusals = list(threads.map(refusal_of_a_write, agents))
                    expected = f"the log engine {engine.name} is unavailable"
                    assert all(expected in each for each in refusals), refusals
                    assert_readable()

        await scene.survive(lambda _: asyncio.to_thread(outage), rounds=1)

    @pytest.mark.campaign
    async def test_the_engine_stops_first_and_starts_last(self, scene: Scene) -> None:
        cluster = scene.cluster

        def restart_everything() -> None:
            scene.engine.server.stop()
            try:
                with ThreadPoolExecutor() as threads:
                    assert set(threads.map(AgentProcess.stop_for_restart, cluster.agents)) == {0}
                for agent in reversed(cluster.agents):
                    agent.start(wait=False)
                wait_until(
                    lambda: all(len(alive_seen_by(each)) >= 4 for each in cluster.agents),
                    "agents that find each other without the engine",
                )
            finally:
                scene.engine.server.start()
            cluster.start()

        async def restart(_: int) -> None:
            async with scene.load.full_speed():
                await asyncio.to_thread(restart_everything)

        await scene.survive(restart, rounds=1)

    @pytest.mark.campaign
    async def test_a_new_server_joins_after_trimming(self, scene: Scene, tmp_path: Path) -> None:
        cluster = scene.cluster
        arguments = ("-server", *scene.engine.arguments)
        new = AgentProcess(tmp_path, name="new", address=loopback_address(), arguments=arguments)
        joining = cluster.servers[0].config_dir / "10-cluster.json"
        new.write_config(joining.name, joining.read_text())

        async def join(_: int) -> None:
            await scene.load.progress()
            await scene.wait_until_trimmed()
            await asyncio.to_thread(new.start)
            await asyncio.to_thread(wait_until, lambda: is_voter(new), "a fourth voter")

        try:
            await scene.survive(join, rounds=1)
            wait_for_equal_state([*cluster.servers, new])
            new.run("leave")
        finally:
            new.kill()


class TestPostgres(OnEachEngine):
    name = "postgres"

    def pause(self, engine: RunningEngine, stack: ExitStack) -> None:
        pid = int((engine.server.data_dir / "postmaster.pid").read_text().split()[0])
        stack.enter_context(paused(pid))
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text()
        stack.enter_context(paused(*map(int, children.split())))

    @pytest.mark.parametrize("how", [pytest.param("clean", marks=pytest.mark.campaign), "crash"])
    async def test_history_with_restarts_of_the_engine(self, scene: Scene, how: str) -> None:
        async def restart(_: int) -> None:
            async with scene.load.full_speed():
                await asyncio.to_thread(scene.engine.server.restart, crash=how == "crash")

        await scene.survive(restart)

    async def test_the_checks_find_lost_and_repeated_writes(self, scene: Scene) -> None:
        load = scene.load
        client = scene.client
        await load.write_all_keys(scene.cluster.clients[0])
        old = client.kv_get(load.keys[0])
        await load.write_all_keys(scene.cluster.clients[0])
        lost, repeated, *_ = load.receipts
        client.kv_delete(lost)
        client.put("/v1/txn", json_body=receipt_operations(repeated))
        client.kv_put(load.keys[0], old)
        assert [each.partition(":")[0] for each in load.violations(client)] == [
            f"{lost} is lost",
            f"{repeated} was applied twice",
            f"{load.keys[0]} is not linearizable",
        ]


class TestEtcd(OnEachEngine):
    name = "etcd"

    def pause(self, engine: RunningEngine, stack: ExitStack) -> None:
        for member in range(3):
            engine.server.pause(member)
            stack.callback(engine.server.resume, member)

    # The servers' side of these two is the same on each engine, so `TestPostgres` is enough for CI.

    @pytest.mark.campaign
    async def test_history_with_paused_servers(self, scene: Scene) -> None:
        await super().test_history_with_paused_servers(scene)

    @pytest.mark.campaign
    @pytest.mark.parametrize("how", ["stopped", "paused"])
    async def test_without_the_engine_the_cluster_is_read_only(
        self, scene: Scene, how: str
    ) -> None:
        await super().test_without_the_engine_the_cluster_is_read_only(scene, how)

    async def test_history_with_killed_leaders_of_the_engine(self, scene: Scene) -> None:
        etcd = scene.engine.server

        async def kill(_: int) -> None:
            member = await asyncio.to_thread(etcd.leader)
            async with scene.load.full_speed():
                await asyncio.to_thread(etcd.kill, member)
            await scene.load.progress()
            await asyncio.to_thread(etcd.start, member)

        await scene.survive(kill)

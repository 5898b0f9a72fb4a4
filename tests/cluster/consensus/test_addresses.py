"""A cluster in which all agents restart with other addresses, as containers do.

Three servers and a client agent are stopped and restarted, with new addresses and with each
other's. `REGISTRY_ADDRESS_SEED` replays the random choices.
"""

import asyncio
import random
import shutil
import signal
import statistics
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import permutations
from pathlib import Path

import pytest
from msgspec import structs

from registry.calls.cluster import PeersCall
from registry.client import AgentUnreachable, ApiError
from registry.errors import Unreachable
from registry.raft.messages import (
    AppendReply,
    HeartbeatReply,
    HeartbeatRequest,
    TimeoutNow,
    VoteRequest,
)
from registry.rpc.connection import dial
from registry.rpc.server import RpcServer
from registry.rpc.stream import Hello
from registry.server.peers.raft_transport import encode_message
from registry.testing.agent_cluster import AgentCluster, Host, loopback_address, rpc_address
from registry.testing.process import AgentProcess, wait_until
from registry.values.telemetry.recorder import NullRecorder
from support.log_engines.chosen_engine import ClusterOnChosenEngine, chosen_arguments
from support.runs.campaign import assert_in_time, size
from support.runs.seeds import seed_from

pytestmark = [pytest.mark.slow, pytest.mark.cluster(kind=ClusterOnChosenEngine, clients=1)]

ROUNDS = size(1, 20)
SEED = seed_from("REGISTRY_ADDRESS_SEED")

#: Limits for the measured times in seconds, after the start of the last agent.
WRITE_MAX = 15.0
CONFIGURED_MAX = 30.0

#: How long to wait for a write, or for the voters.
PATIENCE_S = 60.0

#: Maximum pause between the starts of two agents.
START_PAUSE_MAX = 0.5


def new_addresses(cluster: AgentCluster, rng: random.Random) -> list[Host]:
    return [Host(loopback_address()) for _ in cluster.agents]


def each_others_addresses(cluster: AgentCluster, rng: random.Random) -> list[Host]:
    """Rotate the servers' addresses, so that none keeps its own. The client gets a new one."""
    hosts = [Host(server.address, server.ports) for server in cluster.servers]
    by = rng.randrange(1, len(hosts))
    return [*hosts[by:], *hosts[:by], Host(loopback_address())]


@pytest.mark.timeout(60 + 60 * ROUNDS)
@pytest.mark.parametrize("choose", [new_addresses, each_others_addresses])
def test_a_cluster_continues_after_all_addresses_changed(
    cluster: AgentCluster,
    choose: Callable[[AgentCluster, random.Random], list[Host]],
    capsys: pytest.CaptureFixture[str],
) -> None:
    rng = random.Random(f"{SEED} {choose.__name__}")
    (client,) = cluster.clients
    wrote_after = []
    configured_after = []
    for number in range(ROUNDS):
        prefix = f"{choose.__name__}/{number}"
        client.client.put(f"/v1/kv/{prefix}/before", body=b"1")
        stop_all(cluster, kill=rng.random() < 0.5)
        cluster.move(choose(cluster, rng))
        with watched_voters(cluster) as fewest:
            for agent in rng.sample(cluster.agents, len(cluster.agents)):
                agent.start(wait=False)
                time.sleep(rng.uniform(0, START_PAUSE_MAX))
            began = time.monotonic()
            wait_for_write(cluster, f"{prefix}/after")
            wrote_after.append(time.monotonic() - began)
            wait_for_voters(cluster)
            configured_after.append(time.monotonic() - began)
        assert min(fewest) >= 2, f"voters were removed, seed {SEED}"
        keys = client.client.get(f"/v1/kv/{choose.__name__}?keys").json()
        assert len(keys) == 2 * (number + 1)
    with capsys.disabled():
        print(
            f"\n{choose.__name__}: {ROUNDS} times, next write after {max(wrote_after):.1f} s at "
            f"most, all voters listed at their addresses after {max(configured_after):.1f} s at "
            f"most; seed {SEED}"
        )
    assert_in_time(max(wrote_after), WRITE_MAX, "the next write")
    assert_in_time(max(configured_after), CONFIGURED_MAX, "the new configuration")


def stop_all(cluster: AgentCluster, *, kill: bool) -> None:
    """Stop all agents at the same time, for a restart or by a power failure."""
    with ThreadPoolExecutor() as threads:
        list(
            threads.map(
                AgentProcess.kill if kill else AgentProcess.stop_for_restart, cluster.agents
            )
        )


def wait_for_write(cluster: AgentCluster, key: str) -> None:
    (client,) = cluster.clients
    wait_until(lambda: wrote(client, key), logs(cluster), seconds=PATIENCE_S)


def wait_for_voters(cluster: AgentCluster) -> None:
    """Wait until the configuration has all servers as voters with their own addresses."""
    (client,) = cluster.clients
    expected = {server.name: rpc_address(server) for server in cluster.servers}
    wait_until(
        lambda: voters(client) == expected,
        lambda: f"voters {expected}; there are {voters(client)}\n{logs(cluster)()}",
        seconds=PATIENCE_S,
    )


def wrote(agent: AgentProcess, key: str) -> bool:
    with suppress(AgentUnreachable, ApiError):
        return bool(agent.client.put(f"/v1/kv/{key}", body=b"1", timeout=WRITE_MAX).json())
    return False


def voters(agent: AgentProcess) -> dict[str, str]:
    """Return names and addresses of the voters; empty if the agent does not answer."""
    with suppress(AgentUnreachable, ApiError):
        found = agent.client.get("/v1/operator/raft/configuration", timeout=2).json()["Servers"]
        return {server["Node"]: server["Address"] for server in found if server["Voter"]}
    return {}


@contextmanager
def watched_voters(cluster: AgentCluster) -> Iterator[list[int]]:
    """Record the number of voters that the servers list, until the block ends."""
    counts: list[int] = []
    over = threading.Event()

    def look() -> None:
        while not over.wait(0.05):
            counts.extend(count for server in cluster.servers if (count := count_voters(server)))

    with ThreadPoolExecutor(1) as thread:
        looking = thread.submit(look)
        try:
            yield counts
        finally:
            over.set()
            looking.result()


def count_voters(server: AgentProcess) -> int:
    with suppress(AgentUnreachable, ApiError):
        found = server.client.get("/v1/operator/raft/configuration", timeout=2).json()["Servers"]
        return sum(server["Voter"] for server in found)
    return 0


def logs(cluster: AgentCluster) -> Callable[[], str]:
    return lambda: "\n".join(f"--- {each.name}\n{each.log_tail()}" for each in cluster.agents)


def kill_and_move(cluster: AgentCluster, moving: AgentProcess) -> None:
    moving.kill()
    hosts = [Host(agent.address, agent.ports) for agent in cluster.agents]
    hosts[cluster.agents.index(moving)] = Host(loopback_address())
    cluster.move(hosts)


def test_a_single_server_rejoins_from_a_new_address(cluster: AgentCluster) -> None:
    """The old address does not answer, which the other servers must detect first."""
    moving = cluster.followers()[0]
    kill_and_move(cluster, moving)
    with watched_voters(cluster) as fewest:
        moving.start(wait=False)
        wait_for_voters(cluster)
        wait_until(lambda: moving.is_ready(), logs(cluster))
    assert min(fewest) == 3


def test_a_wiped_server_with_a_configured_id_rejoins_from_a_new_address(tmp_path: Path) -> None:
    """This happens to a container without a volume."""
    with ClusterOnChosenEngine(tmp_path, clients=1) as cluster:
        moving = cluster.followers()[0]
        assert wrote(moving, "before")
        moving.write_config("20-id.json", {"node_id": node_id(moving)})
        kill_and_move(cluster, moving)
        shutil.rmtree(moving.data_dir)
        moving.start(wait=False)
        wait_until(moving.is_ready, logs(cluster), seconds=PATIENCE_S)
        wait_for_voters(cluster)
        wait_until(lambda: moving.client.get("/v1/kv/before?stale", accept=(200, 404)).body, "data")


# False and copied servers


@pytest.fixture(scope="module")
def steady(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentCluster]:
    """A cluster that keeps its leader on a busy machine, and while a disk is copied."""
    root = tmp_path_factory.mktemp("steady")
    config = {"performance": {"raft_multiplier": 5}}
    with ClusterOnChosenEngine(root, clients=1, config=config) as cluster:
        wait_for_voters(cluster)
        yield cluster


@dataclass(frozen=True, slots=True)
class Leadership:
    """The current leader, its term, and the voters."""

    term: str
    leader: str
    voters: Mapping[str, str]

    @classmethod
    def of(cls, cluster: AgentCluster) -> Leadership:
        (client,) = cluster.clients
        leader = cluster.leader()
        return cls(raft_block(leader)["term"], leader.name, voters(client))


def raft_block(agent: AgentProcess) -> dict[str, str]:
    found: dict[str, str] = agent.client.get("/v1/agent/self").json()["Stats"]["raft"]
    return found


def node_id(agent: AgentProcess) -> str:
    return str(agent.client.get("/v1/agent/self").json()["Config"]["NodeID"])


def forged_messages(sender: str, receiver: str, cluster_id: str) -> list[bytes]:
    """Return messages that would depose a leader or request its log, if a peer had sent them."""
    who = {"sender": sender, "receiver": receiver, "term": 1 << 40, "cluster_id": cluster_id}
    return [
        encode_message(message)
        for message in (
            VoteRequest(**who, last_index=1 << 40, last_term=1 << 40, transfer=True),
            HeartbeatRequest(**who),
            HeartbeatReply(**who),
            AppendReply(**who, success=False, rejected_prev=1),
            TimeoutNow(**who),
        )
    ]


@pytest.mark.essential
async def test_connections_with_false_server_names_have_no_effect(steady: AgentCluster) -> None:
    """For each server, two connections claim to be the other two servers at another address."""
    before = await asyncio.to_thread(Leadership.of, steady)
    ids = {server.name: node_id(server) for server in steady.servers}
    (client,) = steady.clients
    heard: list[bytes] = []
    listener = RpcServer(Hello("dc1", "stranger"), NullRecorder(), hello_error=lambda hello: "")
    listener.serve({}, {"raft": lambda caller, body: heard.append(body)})
    elsewhere = f"127.0.0.1:{listener.bind('127.0.0.1', 0)}"
    latencies = []
    async with asyncio.TaskGroup() as group:
        listening = group.create_task(listener.run())
        connections = []
        for server, other in permutations(steady.servers, 2):
            hello = Hello("dc1", other.name, ids[other.name], elsewhere)
            listener.hello = hello
            connection = await dial(rpc_address(server), hello)
            cluster_id = (await PeersCall().send(connection)).cluster_id
            assert cluster_id
            messages = forged_messages(ids[other.name], ids[server.name], cluster_id)
            connection.notify("raft", messages)
            connections.append(connection)
            with pytest.raises(Unreachable, match="is that a copy of its disk"):
                await dial(rpc_address(server), structs.replace(hello, nonce="guessed"))
        for number in range(50):
            began = time.monotonic()
            assert await asyncio.to_thread(wrote, client, f"strangers/{number}")
            latencies.append(time.monotonic() - began)
            await asyncio.sleep(0.02)
        for connection in connections:
            assert connection.is_open
            connection.close()
        listening.cancel()
    assert heard == []
    assert await asyncio.to_thread(Leadership.of, steady) == before
    assert_in_time(max(latencies), 1, "the slowest write")
    assert_in_time(statistics.median(latencies), 0.2, "the median write")


@pytest.mark.essential
@pytest.mark.parametrize("name", ["", "copy"], ids=["same-name", "other-name"])
def test_a_copy_of_a_running_server_is_ignored(
    steady: AgentCluster, tmp_path: Path, name: str
) -> None:
    """This happens if a backup of a server's disk is started beside the server."""
    before = Leadership.of(steady)
    original = steady.leader() if name else steady.followers()[0]
    copy = AgentProcess(
        tmp_path,
        name=name or original.name,
        arguments=("-server", "-bootstrap-expect=3", *chosen_arguments()),
        address=loopback_address(),
    )
    copied = original.config_dir / "10-cluster.json"
    copy.write_config(copied.name, copied.read_text())
    copy_disk(original, copy.data_dir)
    copy.start(wait=False)
    try:
        wait_until(
            lambda: "a copy" in copy.log_path.read_text(),
            lambda: f"a copy that says what it is:\n{copy.log_tail(6000)}\n{logs(steady)()}",
        )
        (client,) = steady.clients
        for number in range(20):
            assert wrote(client, f"copies/{number}")
            time.sleep(0.05)
        assert Leadership.of(steady) == before
        assert raft_block(original)["term"] == before.term
    finally:
        copy.kill()


def copy_disk(agent: AgentProcess, to: Path) -> None:
    """Copy the data directory while the agent is paused."""
    assert agent.process is not None
    agent.process.send_signal(signal.SIGSTOP)
    try:
        shutil.copytree(agent.data_dir, to)
    finally:
        agent.process.send_signal(signal.SIGCONT)

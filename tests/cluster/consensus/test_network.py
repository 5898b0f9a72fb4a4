"""Three servers and two client agents in network namespaces, with network failures between them.

Real agents with default ports have their own addresses; `support.network.netns` cuts, delays and
impairs the links. Meanwhile a client at every agent writes and reads the same key. The history of
that key must be linearizable: no default or consistent read may be stale on any side of a
partition, and no acknowledged write may be lost.

Its campaign has longer and worse failures. `REGISTRY_NETWORK_SEED` replays the losses.
"""

import itertools
import os
import random
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from registry.client import ApiError, Response
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.loads.linearizability import NEVER, Operation, explain_violation
from support.network.frame_relay import Link
from support.network.netns import NamespaceNetwork, unavailable_reason
from support.runs.campaign import IS_LONG, assert_in_time
from support.runs.seeds import seed_from

SEED = seed_from("REGISTRY_NETWORK_SEED")

#: Time after which a client considers an agent hung. An agent may need 4 s to detect that its
#: server is silent, 3 s for the next server, and 7 s to hold the request.
HANG_S = 20.0
#: Minimum duration of a partition. After 30 s the members stop gossiping to dead members, so only
#: Serf's reconnect attempts can end the partition.
PARTITION_S = 45.0 if IS_LONG else 0.0
#: Duration of the other failures.
BAD_S = 60.0 if IS_LONG else 8.0
ONE_WAY_S = 10.0 if IS_LONG else 3.0

KEY = "network/value"
#: Member statuses after a failure, and after the later removal.
FAILED, LEFT = 4, 3

#: Exits with status 0 if the given host answers at all, even by refusing the connection.
PING = """
import socket, sys
try:
    socket.create_connection((sys.argv[1], 9), 0.5)
except ConnectionRefusedError:
    sys.exit(0)
except TimeoutError:
    sys.exit(1)
"""


pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


class RegisterClient(threading.Thread):
    """Writes a key through one agent, reads it in both modes, and records all operations."""

    def __init__(self, agent: AgentProcess, key: str, ending: threading.Event) -> None:
        super().__init__(name=agent.name, daemon=True)
        self.agent = agent
        self._key = key
        self.operations: list[Operation] = []
        #: Start and end times of the acknowledged writes.
        self.written: list[tuple[float, float]] = []
        self.failures: list[str] = []
        self.error: Exception | None = None
        self._ending = ending

    def run(self) -> None:
        number = 0
        try:
            while not self._ending.wait(0.02):
                number += 1
                self._write(f"{self.name}:{number}")
                self._read(consistent=number % 2 == 0)
        except Exception as error:
            self.error = error

    def _write(self, value: str) -> None:
        began = time.monotonic_ns()
        ended = NEVER
        try:
            url = f"/v1/kv/{self._key}"
            response = self.agent.client.put(url, body=value.encode(), timeout=HANG_S)
            assert response.json() is True
            ended = time.monotonic_ns()
            self.written.append((began / 1e9, ended / 1e9))
        except ApiError as error:
            self._failed(error)
        self.operations.append(Operation(True, value, began, ended))

    def _read(self, *, consistent: bool) -> None:
        began = time.monotonic_ns()
        try:
            response = self.agent.client.get(
                f"/v1/kv/{self._key}",
                {"raw": True, "consistent": consistent},
                accept=(200, 404),
                timeout=HANG_S,
            )
        except ApiError as error:
            self._failed(error)
        else:
            value = response.text if response.status == 200 else None
            self.operations.append(Operation(False, value, began, time.monotonic_ns()))

    def _failed(self, error: ApiError) -> None:
        """Record an acceptable error of a network failure.

        Other errors, including a timeout, are raised.
        """
        text = error.text.strip()
        if error.status != 500 or not text.startswith(("No cluster leader", "outcome unknown")):
            raise error
        self.failures.append(text)


class Traffic:
    """One client per agent, all with the same key. Each test uses a new key."""

    _numbers = itertools.count(1)

    def __init__(self, agents: Sequence[AgentProcess]) -> None:
        self._ending = threading.Event()
        key = f"network/register{next(self._numbers)}"
        self._clients = {agent.name: RegisterClient(agent, key, self._ending) for agent in agents}

    @contextmanager
    def running(self) -> Iterator[Traffic]:
        """Run the clients until the block ends, then check the history of the key."""
        for client in self._clients.values():
            client.start()
        try:
            wait_until(lambda: self.all_written(self._clients, since=0.0), "a write at each agent")
            yield self
        finally:
            self._ending.set()
            for client in self._clients.values():
                client.join(2 * HANG_S)
        self._check_history()

    def all_written(self, names: Iterable[str], *, since: float) -> bool:
        """Return whether each agent has acknowledged a write that began after `since`."""
        return all(self._first_after(name, since) is not None for name in names)

    def slowest_start(self, names: Sequence[str], since: float) -> float:
        """Return the seconds from `since` until the last of the agents acknowledged a new write."""
        moments = [self._first_after(name, since) for name in names]
        return max(moment for moment in moments if moment is not None) - since

    @property
    def writes(self) -> int:
        return sum(len(client.written) for client in self._clients.values())

    @property
    def failures(self) -> int:
        return sum(len(client.failures) for client in self._clients.values())

    def _first_after(self, name: str, since: float) -> float | None:
        client = self._clients[name]
        if client.error is not None:
            raise client.error
        return next((ended for began, ended in client.written if began > since), None)

    def _check_history(self) -> None:
        history = []
        for client in self._clients.values():
            if client.error is not None:
                raise AssertionError(f"at {client.name}, seed {SEED}") from client.error
            assert not client.is_alive(), f"{client.name} hangs, seed {SEED}"
            history += client.operations
        violation = explain_violation(history)
        assert violation is None, f"{violation}, seed {SEED}"


@pytest.fixture(scope="module")
def network() -> Iterator[NamespaceNetwork]:
    if reason := unavailable_reason():
        pytest.skip(reason)
    with NamespaceNetwork(5, seed=SEED) as network:
        yield network


@pytest.fixture(scope="module")
def running(
    network: NamespaceNetwork, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[AgentCluster]:
    root = tmp_path_factory.mktemp("network")
    with network.cluster(root, clients=2) as cluster:
        yield cluster


@pytest.fixture
def cluster(network: NamespaceNetwork, running: AgentCluster) -> AgentCluster:
    """The shared cluster, with all links and agents restored."""
    network.heal()
    wait_until(lambda: running.is_whole() and all_vote(running), "one cluster", seconds=90)
    return running


@pytest.fixture
def tell(capsys: pytest.CaptureFixture[str]) -> Callable[[str], None]:
    def write(text: str) -> None:
        with capsys.disabled():
            print(f"\nnetwork: {text}, seed {SEED}")

    return write


@pytest.mark.essential
def test_an_isolated_leader_steps_down_and_rejoins(
    cluster: AgentCluster, network: NamespaceNetwork, tell: Callable[[str], None]
) -> None:
    leader, stays, goes = cluster.leader(), *cluster.clients
    minority = [leader, goes]
    majority = [agent for agent in cluster.agents if agent not in minority]
    stays.client.kv_put(KEY, b"old")
    index = stays.client.get(f"/v1/kv/{KEY}").index
    with Traffic(cluster.agents).running() as traffic, ThreadPoolExecutor() as threads:
        blocking = threads.submit(
            stays.client.get, f"/v1/kv/{KEY}", {"raw": True, "index": index, "wait": "5m"}
        )
        began = time.monotonic()
        network.partition(addresses(minority), addresses(majority))
        cut_at = time.monotonic()
        wait_until(lambda: raft(leader)["state"] != "Leader", "the leader steps down", seconds=10)
        stepped_down_s = time.monotonic() - cut_at
        going_on = [agent.name for agent in majority]
        wait_until(
            lambda: traffic.all_written(going_on, since=cut_at), "the majority writes", seconds=20
        )
        gap_s = traffic.slowest_start(going_on, cut_at)

        stays.client.kv_put(KEY, b"new")
        assert blocking.result(timeout=10).body == b"new"

        asked = [
            threads.submit(ask, agent, KEY, {"raw": True, mode: True})
            for agent in minority
            for mode in ("default", "consistent")
        ]
        asked_at = time.monotonic()
        stale = leader.client.get(f"/v1/kv/{KEY}", {"raw": True, "stale": True}, timeout=HANG_S)
        answered_at = time.monotonic()
        assert (stale.body, stale.headers["x-consul-knownleader"]) == (b"old", "false")
        # The leader's last answered heartbeat began before the cut, but not long before.
        contact_s = int(stale.headers["x-consul-lastcontact"]) / 1000
        assert asked_at - cut_at - 0.001 <= contact_s <= answered_at - began + 1.0
        assert ask(goes, KEY, {"raw": True, "stale": True}).text == "old"
        for answer in asked:
            assert refusal(answer) == "No cluster leader"

        wait_until(
            lambda: (
                serf_health(stays, goes) == "critical" and serf_health(stays, leader) == "critical"
            ),
            "the separated agents are marked as failed",
            seconds=90,
        )
        declared_s = time.monotonic() - cut_at
        wait_until(lambda: statuses(stays, minority) <= {FAILED, LEFT}, "gossip tells the client")
        if IS_LONG:
            wait_until(
                lambda: statuses(leader, majority) == statuses(goes, majority) == {FAILED},
                "the minority marks the others as failed",
                seconds=90,
            )
        wait_until(lambda: time.monotonic() > cut_at + PARTITION_S, "time", seconds=PARTITION_S + 1)

        network.heal()
        healed_at = time.monotonic()
        wait_until(cluster.is_whole, "one cluster again", seconds=90)
        whole_s = time.monotonic() - healed_at
        all_names = [agent.name for agent in cluster.agents]
        wait_until(lambda: traffic.all_written(all_names, since=healed_at), "all write again")
        wait_until(
            lambda: all(serf_health(stays, agent) == "passing" for agent in minority),
            "the rejoined agents are healthy",
        )
        assert raft(leader)["state"] == "Follower"
        assert [ask(agent, KEY, {"raw": True}).text for agent in cluster.agents] == ["new"] * 5
    tell(
        f"leader cut off: stepped down after {stepped_down_s:.2f} s, writes went on after "
        f"{gap_s:.2f} s, declared failed after {declared_s:.1f} s, one cluster {whole_s:.1f} s "
        f"after the network, {traffic.writes} writes, {traffic.failures} requests refused"
    )
    assert_in_time(gap_s, 5, "the gap between writes")


def test_an_isolated_client_agent_returns_errors(
    cluster: AgentCluster, network: NamespaceNetwork, tell: Callable[[str], None]
) -> None:
    alone, other = cluster.clients
    alone.client.kv_put(KEY, b"old")
    with ThreadPoolExecutor() as threads:
        network.partition([alone.address], addresses(cluster.servers))
        began = time.monotonic()
        asked = [
            threads.submit(ask, alone, KEY, {"raw": True, mode: True})
            for mode in ("default", "consistent", "stale")
        ]
        written = threads.submit(alone.client.put, f"/v1/kv/{KEY}", body=b"lost", timeout=HANG_S)
        other.client.kv_put(KEY, b"new")
        for answer in asked:
            assert refusal(answer) == "No cluster leader"
        assert refusal(written).startswith(("No cluster leader", "outcome unknown"))
        refused_s = time.monotonic() - began
        network.heal()
        healed_at = time.monotonic()
        wait_until(lambda: ask_or_none(alone, KEY) == "new", "it is served again")
    tell(
        f"client cut off: refused after {refused_s:.1f} s, "
        f"served {time.monotonic() - healed_at:.1f} s after the network"
    )


def test_a_slow_and_lossy_network_allows_writes(
    cluster: AgentCluster, network: NamespaceNetwork, tell: Callable[[str], None]
) -> None:
    link = Link(delay_ms=50, jitter_ms=10, loss=0.2 if IS_LONG else 0.1)
    cluster.leader()
    before = term(cluster)
    with Traffic(cluster.agents).running() as traffic:
        network.impair(link)
        began = time.monotonic()
        time.sleep(BAD_S)  # the duration of the failure itself
        ended = time.monotonic()
        all_names = [agent.name for agent in cluster.agents]
        wait_until(lambda: traffic.all_written(all_names, since=ended), "writes in a bad network")
        counts = network.heal()
        wait_until(cluster.is_whole, "one cluster", seconds=90)
    elections = term(cluster) - before
    tell(
        f"{link.delay_ms:.0f} ms each way, {link.loss:.0%} lost: {traffic.writes} writes, "
        f"{traffic.failures} requests refused, {elections} elections in {ended - began:.0f} s, "
        f"{counts.dropped} frames lost so far"
    )
    # With timeouts of 1 to 2 s, only the loss of several heartbeats in a row causes an election.
    assert elections <= 2 + BAD_S / 10


@pytest.mark.parametrize(
    ("who", "is_mute"),
    [
        pytest.param("follower", False, id="deaf-follower"),
        pytest.param("leader", True, id="mute-leader"),
        pytest.param("follower", True, id="mute-follower", marks=pytest.mark.campaign),
        pytest.param("leader", False, id="deaf-leader", marks=pytest.mark.campaign),
    ],
)
def test_a_link_cut_in_one_direction_does_not_stop_writes(
    cluster: AgentCluster,
    network: NamespaceNetwork,
    tell: Callable[[str], None],
    who: str,
    is_mute: bool,
) -> None:
    one = cluster.leader() if who == "leader" else cluster.followers()[0]
    others = [agent for agent in cluster.agents if agent is not one]
    before = term(cluster)
    with Traffic(others).running() as traffic:
        if is_mute:
            network.cut(one.address, addresses(others))
        else:
            for other in others:
                network.cut(other.address, [one.address])
        cut_at = time.monotonic()
        names = [agent.name for agent in others]
        wait_until(lambda: traffic.all_written(names, since=cut_at), "the others write")
        gap_s = traffic.slowest_start(names, cut_at)
        wait_until(lambda: time.monotonic() > cut_at + ONE_WAY_S, "time")
        network.heal()
        healed_at = time.monotonic()
        wait_until(cluster.is_whole, "one cluster again", seconds=90)
        whole_s = time.monotonic() - healed_at
    elections = term(cluster) - before
    tell(
        f"{'mute' if is_mute else 'deaf'} {who}: writes went on after {gap_s:.2f} s, one cluster "
        f"{whole_s:.1f} s after the network, {elections} elections"
    )
    # A server that receives nothing would campaign forever; pre-vote keeps it from raising the term
    # (9.6).
    assert elections <= (2 if who == "leader" else 1)


def test_an_unstable_link_causes_no_elections(
    cluster: AgentCluster, network: NamespaceNetwork, tell: Callable[[str], None]
) -> None:
    follower = cluster.followers()[0]
    others = [agent for agent in cluster.agents if agent is not follower]
    before = term(cluster)
    rng = random.Random(SEED)
    with Traffic(others).running() as traffic:
        for _ in range(40 if IS_LONG else 5):
            network.isolate(follower.address)
            time.sleep(rng.uniform(0.2, 1.5))  # the loose contact itself
            network.heal()
            time.sleep(rng.uniform(0.05, 0.5))
        ended = time.monotonic()
        names = [agent.name for agent in others]
        wait_until(lambda: traffic.all_written(names, since=ended), "the others write")
        wait_until(cluster.is_whole, "one cluster again", seconds=90)
        whole_s = time.monotonic() - ended
    elections = term(cluster) - before
    tell(f"loose contact: one cluster after {whole_s:.1f} s, {elections} elections")
    assert elections <= 1


@pytest.mark.parametrize("bind", ["0.0.0.0", None], ids=["advertised", "bound"])
def test_an_agent_says_that_its_host_has_lost_its_address(tmp_path: Path, bind: str | None) -> None:
    if reason := unavailable_reason():
        pytest.skip(reason)
    with NamespaceNetwork(2, seed=SEED) as network:
        cluster = network.cluster(tmp_path, clients=1)
        [client] = cluster.clients
        client.write_config("30-bind.json", {"bind_addr": bind or client.address})
        with cluster:
            network.move(client.address)
            said = f"restart the agent with the new address: address={client.address}"
            wait_until(lambda: said in client.log_path.read_text(), client.log_tail)
            assert "no longer has" not in cluster.servers[0].log_path.read_text()


def test_leaving_a_network_deletes_its_namespaces() -> None:
    if reason := unavailable_reason():
        pytest.skip(reason)
    before = own_namespaces()
    with suppress(KeyError), NamespaceNetwork(2, seed=SEED) as network:
        here, there = network.hosts
        ping = [*here.prefix, sys.executable, "-c", PING, there.address]
        assert subprocess.run(ping, check=False).returncode == 0
        network.cut(there.address, [here.address])
        assert subprocess.run(ping, check=False).returncode == 1
        assert len(own_namespaces() - before) == 3
        raise KeyError  # cleanup must work after any exception
    assert own_namespaces() == before


def own_namespaces() -> set[str]:
    """Return the namespaces of this process, without those of other test workers."""
    done = subprocess.run(["ip", "netns", "list"], capture_output=True, text=True, check=True)
    return {name for name in done.stdout.split() if f"-{os.getpid()}-" in name}


def addresses(agents: Sequence[AgentProcess]) -> list[str]:
    return [agent.address for agent in agents]


def raft(agent: AgentProcess) -> dict[str, Any]:
    """Return an agent's Raft statistics."""
    stats: dict[str, Any] = agent.client.get("/v1/agent/self", timeout=HANG_S).json()["Stats"]
    return dict(stats["raft"])


def all_vote(cluster: AgentCluster) -> bool:
    """Return whether every server is a voter.

    A removed server must first be stable for some time.
    """
    configuration = cluster.leader().client.get("/v1/operator/raft/configuration", timeout=HANG_S)
    return [server["Voter"] for server in configuration.json()["Servers"]] == [True] * 3


def term(cluster: AgentCluster) -> int:
    return max(int(raft(server)["term"]) for server in cluster.servers)


def ask(agent: AgentProcess, key: str, parameters: dict[str, Any]) -> Response:
    """Read a key. The mode "default" is an unknown parameter without effect."""
    return agent.client.get(f"/v1/kv/{key}", parameters, timeout=HANG_S)


def ask_or_none(agent: AgentProcess, key: str) -> str | None:
    try:
        return ask(agent, key, {"raw": True}).text
    except ApiError:
        return None


def refusal(answer: Future[Response]) -> str:
    """Return the error text of a response, which must have status 500."""
    with pytest.raises(ApiError) as raised:
        answer.result()
    assert raised.value.status == 500
    return raised.value.text.strip()


def serf_health(asked: AgentProcess, agent: AgentProcess) -> str:
    """Return the status of a node's `serfHealth` in the catalog, or "" if the node is missing."""
    try:
        checks = asked.client.get(f"/v1/health/node/{agent.name}", timeout=HANG_S).json()
    except ApiError:
        return "not known"
    return next((each["Status"] for each in checks if each["CheckID"] == "serfHealth"), "")


def statuses(asked: AgentProcess, agents: Sequence[AgentProcess]) -> set[int]:
    """Return the statuses of members as one agent sees them."""
    names = {agent.name for agent in agents}
    members = asked.client.get("/v1/agent/members", timeout=HANG_S).json()
    return {member["Status"] for member in members if member["Name"] in names}

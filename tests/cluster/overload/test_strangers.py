"""Attacks on every port of a live cluster: it must keep its leader, its data and its speed.

The possible attacks depend on the cluster's protection. With a gossip key, attackers cannot use
gossip. Without one they can act as members, and without access control as clients. These actions
are then allowed, and not tested here:

- operator requests: `remove-peer` with the id of a server, `force-leave`, a restore;
- writes to the catalog and the KV store on behalf of others;
- members that do not exist; they appear as failed nodes until an operator removes them.
  Thousands of them also swallow the gossip with which a real member refutes a false claim.

Other attacks must fail even without protection. Gossip messages never change the leader, the voters
or the addresses of servers. An attacker cannot become a server without answering as one. The memory
that one attacker can occupy is limited. An agent neither exits nor raises exceptions because of
received data.

Its campaign runs all attacks several times in random order; `REGISTRY_STRANGERS_SEED` replays one.
"""

import random
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import psutil
import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.loads.steady_load import SteadyLoad
from support.log_engines.chosen_engine import ClusterOnChosenEngine
from support.runs.campaign import assert_in_time, size
from support.runs.seeds import seed_from
from support.strangers import Stranger, Target, dns, gossip, http, server_port

pytestmark = [
    pytest.mark.slow,
    pytest.mark.alone,
    pytest.mark.fresh_interpreter,
    pytest.mark.essential,
]

ROUNDS = size(1, 10)
SEED = seed_from("REGISTRY_STRANGERS_SEED")
RECORDINGS = Path(__file__).parents[2] / "unit" / "membership" / "testdata" / "gossip"

#: Limit for the 95th percentile of the latency of writes and default reads during an attack.
LATENCY_MAX_S = 0.2
#: The kernel hands over new connections in order, so one or two requests wait for the 1,500 of a
#: flood. The limit is half of the second after which TCP resends, or a Kubernetes probe fails.
FLOOD_LATENCY_MAX_S = 0.5
#: Minimum number of measured requests per attack.
REQUESTS_MIN = 20
#: Limits for the memory and the log that attacks can make an agent use.
MEMORY_MAX_BYTES = 300 << 20
LOG_MAX_BYTES = 4 << 20
#: Gossip that quickly detects false nodes and false addresses.
QUICK_GOSSIP = {"probe_interval": "200ms", "probe_timeout": "100ms", "suspicion_mult": 2}
#: Time until all agents see each other again at their own addresses.
AGREE_MAX_S = 30.0


def doing_nothing(target: Target) -> None:
    """No attack, for comparison."""
    time.sleep(1)


TABLE: tuple[Stranger, ...] = (
    doing_nothing,
    *server_port.STRANGERS,
    *gossip.strangers(RECORDINGS),
    *dns.STRANGERS,
    *http.STRANGERS,
)

#: Among thousands of invented members, gossip may keep these claims for minutes.
FALSE_CLAIMS = (
    gossip.accuses_servers,
    gossip.names_servers_elsewhere,
    gossip.changes_tags_of_servers,
    gossip.makes_servers_leave,
)


def rows() -> list[Stranger]:
    """Return each attack once, or in a campaign several times in random order."""
    rng = random.Random(SEED)
    rounds = [list(TABLE) for _ in range(ROUNDS)]
    for each in rounds[1:]:
        rng.shuffle(each)
    return [stranger for each in rounds for stranger in each]


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The state that attacks must not change: the leader, its term, and the voters with their
    addresses.

    Servers are identified by id. Their names come from gossip, where an attacker can hide them for
    a moment.
    """

    leader: str
    term: str
    servers: tuple[tuple[str, str, bool], ...]

    @classmethod
    def of(cls, cluster: AgentCluster) -> ClusterState:
        leader = cluster.leader()
        servers = sorted((s["ID"], s["Address"], s["Voter"]) for s in listed_servers(leader))
        term = leader.client.get("/v1/agent/self").json()["Stats"]["raft"]["term"]
        return cls(leader.name, term, tuple(servers))


def listed_servers(agent: AgentProcess) -> list[dict[str, Any]]:
    found = agent.client.get("/v1/operator/raft/configuration").json()
    return cast("list[dict[str, Any]]", found["Servers"])


@dataclass(slots=True)
class Attacked:
    """A cluster under load, and its state before the first attack."""

    cluster: AgentCluster
    load: SteadyLoad
    target: Target
    standing: ClusterState
    memory: dict[str, int]
    is_flooded: bool = False

    def check(self, began_at: float, *, gossip_heals: bool) -> float:
        """Check the cluster after an attack that began at `began_at`, and return the latency.

        Raises AssertionError for any other effect of the attack.
        """
        wait_until(
            lambda: len(self.load.since(began_at)) >= REQUESTS_MIN, "the load goes on", seconds=30
        )
        took = self.load.since(began_at)
        failures, self.load.failures = self.load.failures, []
        assert not failures, failures[:5]
        assert ClusterState.of(self.cluster) == self.standing
        slow = took[int((len(took) - 1) * 0.95)]
        print(f"median {took[len(took) // 2] * 1000:.0f} ms, 95 % {slow * 1000:.0f} ms, "
              f"max {took[-1] * 1000:.0f} ms of {len(took)}")  # fmt: skip
        there = {(agent.name, agent.address) for agent in self.cluster.agents}
        for agent in self.cluster.agents:
            wait_until(
                lambda agent=agent: not gossip_heals or there <= alive_at(agent),
                lambda agent=agent: f"{agent.name} sees all, not {alive_at(agent)}",
                seconds=AGREE_MAX_S,
            )
            kept = memory_of(agent) - self.memory[agent.name]
            assert kept < MEMORY_MAX_BYTES, f"{agent.name} keeps {kept >> 20} MiB"
            log = agent.log_path.read_text(errors="replace")
            assert "Traceback" not in log, log[log.index("Traceback") - 500 :][:5000]
            assert len(log) < LOG_MAX_BYTES, f"{agent.name} has logged {len(log)} characters"
        names = {server.name for server in self.cluster.servers}
        wait_until(
            lambda: (
                not gossip_heals
                or {s["Node"] for s in listed_servers(self.cluster.leader())} == names
            ),
            "the servers are listed with their names",
            seconds=AGREE_MAX_S,
        )
        assert ClusterState.of(self.cluster) == self.standing
        return slow


def alive_at(agent: AgentProcess) -> set[tuple[str, str]]:
    """Return names and addresses of the members that an agent sees alive."""
    members = agent.client.get("/v1/agent/members").json()
    return {(member["Name"], member["Addr"]) for member in members if member["Status"] == 1}


def memory_of(agent: AgentProcess) -> int:
    assert agent.process is not None
    return int(psutil.Process(agent.process.pid).memory_info().rss)


class Arena:
    """Provides one cluster for all attacks, and a new one after a successful attack."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._count = 0
        self.attacked: Attacked | None = None

    def begin(self) -> Attacked:
        if self.attacked is None:
            self._count += 1
            cluster = ClusterOnChosenEngine(
                self._root / str(self._count), clients=1, config={"gossip_lan": QUICK_GOSSIP}
            ).__enter__()
            ids = {
                agent.name: agent.client.get("/v1/agent/self").json()["Config"]["NodeID"]
                for agent in cluster.agents
            }
            wait_until(
                lambda: sum(s[2] for s in ClusterState.of(cluster).servers) == 3, "three voters"
            )
            load = SteadyLoad(cluster.agents).__enter__()
            target = Target(cluster, ids, random.Random(SEED))
            memory = {agent.name: memory_of(agent) for agent in cluster.agents}
            self.attacked = Attacked(cluster, load, target, ClusterState.of(cluster), memory)
        return self.attacked

    def end(self) -> None:
        if self.attacked is not None:
            attacked, self.attacked = self.attacked, None
            attacked.load.__exit__(None, None, None)
            attacked.cluster.kill()


@pytest.fixture(scope="module")
def arena(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Arena]:
    arena = Arena(tmp_path_factory.mktemp("strangers"))
    try:
        yield arena
    finally:
        arena.end()


@pytest.mark.parametrize("stranger", rows(), ids=lambda stranger: stranger.__name__)
def test_an_attack_does_no_harm(arena: Arena, stranger: Stranger) -> None:
    attacked = arena.begin()
    attacked.is_flooded |= stranger is gossip.joins_with_thousands
    gossip_heals = not (attacked.is_flooded and stranger in FALSE_CLAIMS)
    try:
        began_at = time.monotonic()
        stranger(attacked.target)
        latency_s = attacked.check(began_at, gossip_heals=gossip_heals)
        is_flood = stranger is http.opens_thousands_of_connections
        limit_s = FLOOD_LATENCY_MAX_S if is_flood else LATENCY_MAX_S
        assert_in_time(latency_s, limit_s, "95 % of the requests")
    except BaseException:
        arena.end()
        raise
    if not gossip_heals:
        lost = attacked.load.lost()
        arena.end()
        assert lost == []


def test_no_acknowledged_write_is_lost(arena: Arena) -> None:
    attacked = arena.begin()
    assert attacked.load.lost() == []

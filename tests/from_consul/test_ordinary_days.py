"""The same ordinary days, with default settings, on the registry and on Consul.

Instances and locks of a node that goes must go, and all others must stay. Each day has its own
cluster, and all run at the same time. `-k reboot` runs a single day. The campaign `timing` also
runs each day on Consul, and requires the registry to be as fast.

A time counts from the signal. If the agent cannot say that it goes, it counts from gossip's
verdict, because that comes after a random time.
"""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from signal import SIGKILL, SIGTERM

import pytest

from registry.testing.agent_cluster import AgentCluster, alive_seen_by
from registry.testing.process import START_LIMIT_S, AgentProcess, wait_until
from support.from_consul.consul import ConsulCluster
from support.from_consul.days import Site
from support.runs.campaign import IS_CAMPAIGN, assert_in_time

pytestmark = pytest.mark.slow

LATER_S_MAX = 2
KINDS = (ConsulCluster, AgentCluster) if IS_CAMPAIGN else (AgentCluster,)


def wait_for_exit(agent: AgentProcess) -> None:
    wait_until(lambda: not agent.is_running, f"the end of {agent.name}")


def measure_loss(site: Site, *agents: AgentProcess) -> None:
    for agent in agents:
        site.measure_removal(agent, site.verdict_s(agent))
        site.measure_takeover(agent, site.verdict_s(agent))


def stop(site: Site) -> None:
    """All client agents but the observer get SIGTERM."""
    agents = site.cluster.clients[1:]
    signal_s = site.send(SIGTERM, *agents)
    for agent in agents:
        site.measure_removal(agent, signal_s)
        site.measure_takeover(agent, signal_s)


def kill(site: Site) -> None:
    """All client agents but the observer are killed."""
    agents = [each for each in site.cluster.clients if each is not site.observer]
    site.send(SIGKILL, *agents)
    measure_loss(site, *agents)


def reboot(site: Site) -> None:
    """The node returns with its data directory, but the program that held its lock does not."""
    agent = site.cluster.clients[1]
    signal_s = site.send(SIGTERM, agent)
    site.measure_removal(agent, signal_s)
    wait_for_exit(agent)
    site.measure_start(agent)
    site.measure_takeover(agent, signal_s)


def power_cycle(site: Site) -> None:
    """The node is killed, and returns after gossip's verdict."""
    agent = site.cluster.clients[1]
    site.send(SIGKILL, agent)
    site.measure_removal(agent, site.verdict_s(agent))
    wait_for_exit(agent)
    site.measure_start(agent)
    site.measure_takeover(agent, site.verdict_s(agent))


def replace(site: Site) -> None:
    """A node is killed, and a new one starts at once, with another name and address."""
    agent = site.cluster.clients[1]
    site.send(SIGKILL, agent)
    site.measure_start(site.spare)
    measure_loss(site, agent)


def kill_leader(site: Site) -> None:
    leader = site.cluster.leader()
    site.send(SIGKILL, leader)
    measure_loss(site, leader)


def compose_down_and_up(site: Site) -> None:
    """The server keeps its volume, and the client gets a new name.

    The server stops first, so it never hears that the client has left. The time counts from when
    its gossip runs again without that client, so it includes the election.
    """
    server, client = site.cluster.agents
    for agent in (server, client):
        site.send(SIGTERM, agent)
        wait_for_exit(agent)
    server.start(wait=False)
    wait_until(lambda: alive_seen_by(server) == {server.name}, "the server", seconds=START_LIMIT_S)
    verdict_s = time.monotonic()
    site.measure_start(site.spare)
    site.measure_removal(client, verdict_s)
    site.measure_takeover(client, verdict_s)


@dataclass(frozen=True)
class Day:
    live: Callable[[Site], None]
    servers: int = 1
    clients: int = 2
    asks_server: bool = False


DAYS = {
    "stop": Day(stop),
    "scale_in": Day(stop, clients=3),
    "reboot": Day(reboot),
    "kill": Day(kill),
    "kill_two_of_three": Day(kill, clients=3),
    "kill_all_clients": Day(kill, asks_server=True),
    "kill_leader": Day(kill_leader, servers=3, clients=0, asks_server=True),
    "power_cycle": Day(power_cycle),
    "replace": Day(replace),
    "compose": Day(compose_down_and_up, clients=1, asks_server=True),
}

#: The delays that were measured, for each day and kind of cluster.
Results = dict[tuple[str, type[AgentCluster]], Future[dict[str, float]]]


def live(day: Day, site: Site) -> dict[str, float]:
    with site.observed():
        day.live(site)
    return site.delays_s


@pytest.fixture(scope="module")
def results(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Results]:
    """Run the selected days. They begin when all clusters are up, because starts need the cores."""
    names = {
        item.callspec.id
        for item in request.session.items
        if isinstance(item, pytest.Function) and item.path == request.path
    }
    with ThreadPoolExecutor(2 * len(names)) as threads, ExitStack() as stack:
        sites = {}
        for name in names:
            day = DAYS[name]
            for make in KINDS:
                root = tmp_path_factory.mktemp(f"{name}-{make.__name__}")
                site = sites[name, make] = Site(
                    make,
                    root,
                    servers=day.servers,
                    clients=day.clients,
                    asks_server=day.asks_server,
                )
                stack.callback(site.close)
        list(threads.map(Site.prepare, sites.values()))
        yield {key: threads.submit(live, DAYS[key[0]], site) for key, site in sites.items()}


@pytest.mark.parametrize("name", DAYS)
def test_a_day_removes_only_what_has_gone(name: str, results: Results) -> None:
    assert "lock taken over" in results[name, AgentCluster].result()


@pytest.mark.campaign
@pytest.mark.parametrize("name", DAYS)
def test_a_day_is_as_fast_as_with_consul(
    name: str, results: Results, capsys: pytest.CaptureFixture[str]
) -> None:
    consul, ours = (results[name, make].result() for make in (ConsulCluster, AgentCluster))
    with capsys.disabled():
        print(f"\n{name:20} registry   Consul")
        for row in consul:
            print(f"  {row:18} {ours[row]:6.1f} s {consul[row]:6.1f} s")
    for row in consul:
        assert_in_time(ours[row], consul[row] + LATER_S_MAX, row)

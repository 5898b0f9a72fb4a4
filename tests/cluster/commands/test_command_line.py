"""Commands that involve several agents: a server and a client agent in their own processes."""

import re
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import product
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess, wait_until
from support.agents.commands import command

pytestmark = pytest.mark.slow

SERVICE = {"service": {"name": "web", "tags": ["blue"]}}


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[AgentProcess, AgentProcess]]:
    """A server "one", and a client agent "two" with a service. Both accept `exec`."""
    root = tmp_path_factory.mktemp("agents")
    on: dict[str, object] = {"disable_remote_exec": False, "sync_coordinate_interval_min": "1s"}
    # With the gossip of -dev, a client that stalls for half a second fails and loses its sessions.
    patient = {**on, "data_dir": "", "gossip_lan": {"suspicion_mult": 100}}
    with AgentProcess(root / "one", arguments=("-dev",), config=patient, name="one") as server:
        first = f"127.0.0.1:{server.ports['serf_lan']}"
        config = {**on, **SERVICE, "start_join": [first]}
        with AgentProcess(root / "two", arguments=(), config=config, name="two") as client:
            yield server, client


def finished(output: str) -> set[str]:
    return set(re.findall(r"==> (\w+): finished with exit code 0", output))


#: The filters of `exec`, and the nodes that they choose.
FILTERS: dict[str, set[str]] = {
    "": {"one", "two"},
    "-node=^one$": {"one"},
    "-service=web -tag=blue": {"two"},
    "-service=web -tag=red": set(),
}
Outputs = dict[tuple[int, str], Future[str]]


@pytest.fixture(scope="module")
def executed(agents: tuple[AgentProcess, AgentProcess]) -> Outputs:
    """Runs all cases at once, since each command waits for more nodes until its `-wait` ends."""

    def run(asked: int, filters: str) -> str:
        # The command gives up on nodes that answer later.
        wait, status = ("-wait=5s", 0) if FILTERS[filters] else ("-wait=2s", 2)
        return agents[asked].run("exec", wait, *filters.split(), "echo hello", status=status)

    cases = list(product((0, 1), FILTERS))
    with ThreadPoolExecutor(len(cases)) as threads:
        return {case: threads.submit(run, *case) for case in cases}


@pytest.mark.parametrize("asked", [0, 1], ids=["server", "client"])
@pytest.mark.parametrize("filters", FILTERS)
def test_exec_on_many_nodes(executed: Outputs, asked: int, filters: str) -> None:
    output = executed[asked, filters].result()
    nodes = FILTERS[filters]
    assert finished(output) == nodes
    assert set(re.findall(r"    (\w+): hello", output)) == nodes
    assert f"{len(nodes)} / {len(nodes)} node(s) completed" in output


def test_an_event_reaches_only_matching_agents(agents: tuple[AgentProcess, AgentProcess]) -> None:
    def seen(agent: AgentProcess, name: str) -> bool:
        return bool(agent.client.get("/v1/event/list", {"name": name}).json())

    one, two = agents
    command(one, "event", "-name=filtered", "-service=web")
    command(one, "event", "-name=everybody")
    wait_until(lambda: all(seen(agent, "everybody") for agent in agents), "the event everywhere")
    wait_until(lambda: seen(two, "filtered"), "the event at the node with the service")
    assert not seen(one, "filtered")


def test_rtt_estimates_the_time_between_two_nodes(
    agents: tuple[AgentProcess, AgentProcess],
) -> None:
    def known() -> set[str]:
        found = agents[1].client.get("/v1/coordinate/nodes").json()
        return {entry["Node"] for entry in found}

    wait_until(lambda: known() == {"one", "two"}, "coordinates of both", seconds=60)
    shape = r"Estimated one <-> two rtt: \d+\.\d{3} ms \(using LAN coordinates\)\n"
    for agent in agents:
        assert re.fullmatch(shape, command(agent, "rtt", "one", "two"))


def test_a_client_agent_forwards_server_commands(
    agents: tuple[AgentProcess, AgentProcess], tmp_path: Path
) -> None:
    server, client = agents
    assert client.run("lock", "-n=2", "places", "echo held") == "held\n"
    assert command(client, "operator", "raft", "list-peers") == command(
        server, "operator", "raft", "list-peers"
    )
    file = str(tmp_path / "back.snap")
    command(client, "kv", "put", "before", "1")
    assert command(client, "snapshot", "save", file).startswith("Saved and verified snapshot")
    command(client, "kv", "put", "before", "2")
    assert command(client, "snapshot", "restore", file) == "Restored snapshot\n"
    assert command(client, "kv", "get", "before") == "1\n"

"""Complete agents in one cluster: gossip, consensus, the API and the commands work together.

There are three servers and two client agents with encrypted gossip. The last test takes the cluster
apart; the others restore its state.
"""

import json
import re
import stat
import threading
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest

from registry.client import AgentUnreachable, ApiError
from registry.testing.agent_cluster import AgentCluster, loopback_address, rpc_address
from registry.testing.process import AgentProcess, wait_until
from support.agents.commands import command
from support.log_engines.chosen_engine import SPARE_SERVERS, ClusterOnChosenEngine, chosen_arguments

KEY, OTHER_KEY, WRONG_KEY = (b64encode(bytes([byte]) * 32).decode() for byte in b"kow")

#: Gossip that suspects a member quickly, but lets it stall for four seconds. The gossip interval is
#: that of a LAN, since the timeout of queries depends on it.
QUICK = {
    "gossip_interval": "200ms",
    "probe_interval": "200ms",
    "probe_timeout": "100ms",
    "suspicion_mult": 20,
}


CONFIG = {
    "encrypt": KEY,
    "gossip_lan": QUICK,
    "gossip_wan": QUICK,
    "performance": {"raft_multiplier": 5, "leave_drain_time": "200ms"},
    "telemetry": {"prometheus_retention_time": "1h"},
    "autopilot": {"server_stabilization_time": "1s"},
}


def add_watch(cluster: AgentCluster) -> None:
    client = cluster.clients[0]
    heard = ["sh", "-c", f"cat >> {client.root.parent / 'heard'}"]
    client.write_config(
        "20-own.json",
        {
            "service": {"name": "web", "tags": ["blue"]},
            "watches": [{"type": "event", "name": "deploy", "args": heard}],
            "enable_script_checks": True,
        },
    )


def wait_until_settled(cluster: AgentCluster) -> None:
    wait_until(lambda: all(map(is_settled, cluster.servers)), "the WAN pool and the catalog")


pytestmark = [
    pytest.mark.slow,
    pytest.mark.cluster(
        kind=ClusterOnChosenEngine,
        clients=2,
        config=CONFIG,
        before_start=add_watch,
        prepare=wait_until_settled,
    ),
]


def is_settled(server: AgentProcess) -> bool:
    """Return whether all servers are in its WAN pool, and all agents in the catalog."""
    wan = server.client.get("/v1/agent/members?wan=1").json()
    nodes = server.client.get("/v1/catalog/nodes").json()
    return [each["Status"] for each in wan] == [1] * 3 and len(nodes) == 5


def statuses(agent: AgentProcess) -> dict[str, str]:
    """Return the status of each member, as `members` prints it."""
    rows = (line.split() for line in command(agent, "members").splitlines()[1:])
    return {row[0]: row[2] for row in rows}


def peers(agent: AgentProcess) -> dict[str, tuple[str, str]]:
    """Return state and vote of each server, as `operator raft list-peers` prints them."""
    rows = command(agent, "operator", "raft", "list-peers").splitlines()[1:]
    # A log engine's warnings follow the table, on standard error.
    return {row[0]: (row[3], row[4]) for row in map(str.split, rows) if row[0] != "Warning:"}


def serf_health(agent: AgentProcess, node: str) -> str:
    """Return the status of a node's `serfHealth` in the catalog, or "" if the node is missing."""
    checks = agent.client.get(f"/v1/health/node/{node}").json()
    found = [check["Status"] for check in checks if check["CheckID"] == "serfHealth"]
    return str(found[0]) if found else ""


def node_id(agent: AgentProcess) -> str:
    return str(agent.client.get("/v1/agent/self").json()["Config"]["NodeID"])


def keys(agent: AgentProcess) -> dict[str, dict[str, int]]:
    """Return the keys of each pool, and how many nodes have each."""
    pools = agent.client.get("/v1/operator/keyring").json()
    return {"WAN" if pool["WAN"] else "LAN": pool["Keys"] for pool in pools}


# Encryption


@pytest.mark.essential
def test_keyring_files_are_readable_only_by_the_owner(cluster: AgentCluster) -> None:
    server = cluster.servers[0]
    client = cluster.clients[0]
    files = {path.name for path in (server.data_dir / "serf").glob("*.keyring")}
    assert files == {"local.keyring", "remote.keyring"}
    assert [path.name for path in (client.data_dir / "serf").glob("*.keyring")] == ["local.keyring"]
    ring = client.data_dir / "serf" / "local.keyring"
    assert json.loads(ring.read_text()) == [KEY]
    assert stat.S_IMODE(ring.stat().st_mode) == 0o600


def test_the_gossip_key_is_rotated_under_load(cluster: AgentCluster) -> None:
    server = cluster.servers[0]
    client = cluster.clients[0]
    done = threading.Event()
    problems: list[Exception] = []
    sent = 0

    def traffic() -> None:
        nonlocal sent
        while not done.is_set():
            try:
                assert client.client.kv_put(f"traffic/{sent}", b"")
                client.client.put("/v1/event/fire/traffic")
            except (ApiError, AgentUnreachable, AssertionError) as error:
                problems.append(error)
            sent += 1

    thread = threading.Thread(target=traffic)
    thread.start()
    try:
        assert "Installing new gossip" in command(
            server, "keyring", f"-install={OTHER_KEY}", "-relay-factor=2"
        )
        assert keys(server) == {"WAN": {KEY: 3, OTHER_KEY: 3}, "LAN": {KEY: 5, OTHER_KEY: 5}}
        command(server, "keyring", f"-use={OTHER_KEY}")
        refused = command(server, "keyring", f"-remove={OTHER_KEY}", status=1)
        assert "5/5 nodes reported failure" in refused
        assert "Removing the primary key is not allowed" in refused
        command(server, "keyring", f"-remove={KEY}")
        listed = command(client, "keyring", "-list")
        pools = ["WAN:", f"  {OTHER_KEY} [3/3]", "", "dc1 (LAN):", f"  {OTHER_KEY} [5/5]"]
        assert listed.splitlines()[2:] == pools
    finally:
        # Restore the configured key for the other tests.
        for step in (f"-install={KEY}", f"-use={KEY}", f"-remove={OTHER_KEY}"):
            command(server, "keyring", step)
        done.set()
        thread.join()
    assert keys(server) == {"WAN": {KEY: 3}, "LAN": {KEY: 5}}
    assert (sent > 0, problems) == (True, [])
    assert set(statuses(server).values()) == {"alive"}


@pytest.mark.parametrize(
    ("method", "query", "body", "status", "text"),
    [
        pytest.param("GET", "relay-factor=6", None, 400, "Relay factor must be", id="too many"),
        pytest.param("PUT", "", {"Key": WRONG_KEY}, 500, "is not in the keyring", id="not there"),
        pytest.param("POST", "", {"Key": "c2hvcnQ="}, 500, "key size must be", id="too short"),
        pytest.param("POST", "local-only=1", {"Key": KEY}, 400, "local-only", id="local change"),
    ],
)
def test_invalid_keyring_requests_are_rejected(
    cluster: AgentCluster, method: str, query: str, body: Any, status: int, text: str
) -> None:
    with pytest.raises(ApiError, match=text) as caught:
        cluster.clients[0].client.request(method, f"/v1/operator/keyring?{query}", json_body=body)
    assert caught.value.status == status


def test_an_agent_with_another_key_is_rejected(cluster: AgentCluster, tmp_path: Path) -> None:
    target = cluster.servers[0]
    stranger = AgentProcess(
        tmp_path,
        name="stranger",
        address=loopback_address(),
        arguments=("-retry-max=1", "-retry-interval=100ms", f"-encrypt={WRONG_KEY}"),
        config={"retry_join": [f"{target.address}:{target.ports['serf_lan']}"]},
    )
    stranger.start(wait=False)
    assert stranger.process is not None
    assert stranger.process.wait(30) == 1
    line = stranger.log_tail().splitlines()[-1]
    assert "max join retry exhausted, exiting" in line
    assert "stranger" not in statuses(target)


def test_an_agent_keeps_its_key_after_a_restart(cluster: AgentCluster) -> None:
    agent = cluster.clients[1]
    agent.kill()
    path = agent.config_dir / "10-cluster.json"
    original = json.loads(path.read_text())
    path.write_text(json.dumps({**original, "encrypt": ""}))
    agent.start()
    wait_until(cluster.is_whole, "it is back in the pool")
    assert set(statuses(agent).values()) == {"alive"}
    assert len(statuses(agent)) == 5
    assert agent.client.get("/v1/agent/self").json()["Stats"]["serf_lan"]["encrypted"] == "true"
    path.write_text(json.dumps(original))


# Information about agents


def test_statistics_show_the_role_of_the_agent(cluster: AgentCluster) -> None:
    leader = cluster.leader()
    follower = cluster.followers()[0]
    client = cluster.clients[0]
    known: dict[str, dict[str, Any]] = {
        agent.name: agent.client.get("/v1/agent/self").json()["Stats"]
        for agent in (leader, follower, client)
    }
    for agent, state, leads in ((leader, "Leader", "true"), (follower, "Follower", "false")):
        stats = known[agent.name]
        assert (stats["raft"]["state"], stats["raft"]["num_peers"]) == (state, "2")
        assert rpc_address(follower) in stats["raft"]["latest_configuration"]
        assert (stats["consul"]["leader"], stats["consul"]["bootstrap"]) == (leads, "false")
        assert stats["consul"]["leader_addr"] == rpc_address(leader)
        assert (stats["serf_lan"]["members"], stats["serf_wan"]["members"]) == ("5", "3")
    stats = known[client.name]
    assert (stats["consul"]["known_servers"], stats["consul"]["server"]) == ("3", "false")
    assert not {"raft", "serf_wan"} & stats.keys()
    assert "known_servers = 3\n" in command(client, "info")


def test_rpc_calls_are_counted(cluster: AgentCluster) -> None:
    leader = cluster.leader()
    follower = cluster.followers()[0]
    client = cluster.clients[0]
    for agent in (client, follower):
        agent.client.kv_put("counted", b"")
        agent.client.kv_get("counted")

    def measured(agent: AgentProcess) -> dict[str, float]:
        text = agent.client.get("/v1/agent/metrics?format=prometheus").text
        return {name: float(value) for name, value in re.findall(r"^(\w+) (\S+)$", text, re.M)}

    assert measured(client)["consul_client_rpc"] >= 2
    found = measured(leader)
    assert found["consul_rpc_accept_conn"] >= 2
    assert found["consul_rpc_request"] >= found["consul_rpc_query"] > 0
    gauges = {name.removeprefix("consul_"): each for name, each in found.items()}
    assert gauges["autopilot_failure_tolerance"] in range(SPARE_SERVERS + 1)
    assert {"rpc_queries_blocking", "autopilot_healthy"} <= gauges.keys()

    def has_applied_all() -> bool:
        now = measured(leader)
        return now["consul_raft_applied_index"] == now["consul_raft_last_index"] > 0

    wait_until(has_applied_all, "no entry is under way")  # agents also write their coordinates


def test_coordinates_are_shared(cluster: AgentCluster) -> None:
    client = cluster.clients[0]

    def moved() -> bool:
        coordinate = client.client.get("/v1/agent/self").json()["Coord"]
        return any(coordinate["Vec"]) or coordinate["Height"] != 1e-05

    wait_until(moved, "its coordinate left the origin")
    near = client.client.get("/v1/catalog/nodes?near=_agent").json()
    assert len(near) == 5
    shape = r"Estimated server1 <-> client1 rtt: \d+\.\d{3} ms \(using LAN coordinates\)\n"
    wait_until(lambda: len(client.client.get("/v1/coordinate/nodes").json()) == 5, "all are placed")
    assert re.fullmatch(shape, command(client, "rtt", "server1"))


def test_events_reach_only_matching_agents(cluster: AgentCluster) -> None:
    server, client, other = cluster.servers[0], *cluster.clients

    def listed(agent: AgentProcess, name: str) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = agent.client.get(f"/v1/event/list?name={name}").json()
        return found

    before = other.client.get("/v1/event/list?name=local").index
    command(server, "event", "-name=deploy", "-service=^web$", "-tag=blue", "payload")
    wait_until(lambda: bool(listed(client, "deploy")), "the event where the service is")
    heard = client.root.parent / "heard"
    wait_until(lambda: heard.exists() and "deploy" in heard.read_text(), "its watch has run")
    command(client, "event", "-name=local", "-node=^client2$")
    changed = other.client.get(f"/v1/event/list?name=local&index={before}&wait=30s")
    assert changed.json()[-1]["Name"] == "local"
    assert changed.index != before
    command(client, "event", "-name=last")
    wait_until(lambda: bool(listed(server, "last")), "an event for all")
    assert listed(other, "deploy") == listed(server, "local") == []


def test_autopilot_settings_apply_to_the_whole_cluster(cluster: AgentCluster) -> None:
    client = cluster.clients[0]
    follower = cluster.followers()[0]
    command(client, "operator", "autopilot", "set-config", "-max-trailing-logs=500")
    assert "MaxTrailingLogs = 500\n" in command(follower, "operator", "autopilot", "get-config")
    for agent in (client, follower):
        found = agent.client.request("GET", "/v1/operator/autopilot/health", accept=(200, 429))
        health = found.json()
        shown = {each["Name"]: (each["Leader"], each["Voter"]) for each in health["Servers"]}
        leads = cluster.leader().name
        assert shown == {each.name: (each.name == leads, True) for each in cluster.servers}
        assert all(each["SerfStatus"] == "alive" for each in health["Servers"])

    def is_healthy() -> bool:
        found = client.client.request("GET", "/v1/operator/autopilot/health", accept=(200, 429))
        return found.status == 200 and found.json()["FailureTolerance"] == SPARE_SERVERS

    wait_until(is_healthy, "all servers are well")


# Taking the cluster apart


@pytest.mark.essential
@pytest.mark.slow
def test_agents_and_servers_are_lost_and_replaced(cluster: AgentCluster, tmp_path: Path) -> None:
    client, lost = cluster.clients
    cluster.clients[0].client.kv_put("kept", b"here")
    # An agent that dies is critical, and is removed after an operator's force-leave.
    lost.kill()
    wait_until(lambda: statuses(client)["client2"] == "failed", "its death is noticed")
    wait_until(
        lambda: serf_health(client, "client2") == "critical", "so the catalog says", seconds=60
    )
    command(client, "force-leave", "client2")
    wait_until(lambda: statuses(client)["client2"] == "left", "it is said to have left")
    wait_until(lambda: serf_health(client, "client2") == "", "it is out of the catalog")
    command(client, "force-leave", "-prune", "client2")
    wait_until(lambda: "client2" not in statuses(client), "it is forgotten")
    gone = command(client, "force-leave", "client2", status=1)
    assert "No node found with name 'client2'" in gone

    # A dead server is removed after another one has taken its place.
    dead = cluster.followers()[0]
    dead.kill()
    wait_until(lambda: statuses(client)[dead.name] == "failed", "its death is noticed")
    fourth = AgentProcess(
        tmp_path / "server4",
        name="server4",
        address=loopback_address(),
        arguments=("-server", *chosen_arguments()),
    )
    fourth.write_config("10-cluster.json", (dead.config_dir / "10-cluster.json").read_text())
    fourth.start(wait=False)
    try:
        voting = {each.name for each in cluster.servers} - {dead.name} | {"server4"}
        wait_until(
            lambda: {name for name, (_, vote) in peers(client).items() if vote == "true"} == voting,
            lambda: f"server4 instead of {dead.name}: {peers(client)}",
            seconds=60,
        )
        assert set(peers(client)) == voting
        wait_until(lambda: statuses(client)[dead.name] == "left", "the dead one is given up")

        # Two of three servers are lost, one of them forever: an operator starts a new cluster with
        # the rest.
        rest = [each for each in cluster.servers if each is not dead]
        fourth.kill()
        listed = [{"id": node_id(each), "address": rpc_address(each)} for each in rest]
        for server in rest:
            server.kill()
            (server.data_dir / "raft" / "peers.json").write_text(json.dumps(listed))
            server.start(wait=False)
        for server in rest:
            wait_until(server.is_ready, lambda: f"both lead on: {rest[0].log_tail()}")
        wait_until(lambda: len(peers(client)) == 2, "they are the cluster")
        assert client.client.kv_get("kept") == b"here"

        # A leader that leaves transfers its leadership. It is removed before the command ends,
        # although a cluster of two needs both servers to agree.
        leader = cluster.leader()
        (last,) = (each for each in rest if each is not leader)
        wait_until(lambda: statuses(last).get("client1") == "alive", "it knows the client again")
        leaving = threading.Thread(target=leader.run, args=("leave",))
        leaving.start()
        assert client.stop() == 0
        leaving.join()
        assert leader.process is not None
        assert leader.process.wait(20) == 0
        assert "this server was removed from the raft configuration" in leader.log_path.read_text()
        assert peers(last) == {last.name: ("leader", "true")}
        both = {leader.name: "left", "client1": "left"}
        wait_until(lambda: both.items() <= statuses(last).items(), "both have left")
        wait_until(lambda: serf_health(last, leader.name) == "", "it is out of the catalog")
        wait_until(lambda: serf_health(last, "client1") == "", "so is the client")
        assert last.client.kv_get("kept") == b"here"
    finally:
        fourth.kill()

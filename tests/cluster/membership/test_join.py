"""How agents rejoin, how a cluster is bootstrapped only once, and which data agents forget."""

from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from registry.testing.agent_cluster import alive_seen_by, loopback_address
from registry.testing.process import AgentProcess, wait_until

pytestmark = pytest.mark.slow

Make = Callable[..., AgentProcess]


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Make]:
    with ExitStack() as stack:

        def one(name: str, *arguments: str, **config: object) -> AgentProcess:
            agent = AgentProcess(
                tmp_path / name,
                name=name,
                arguments=arguments,
                config=config,
                address=loopback_address(),
            )
            stack.callback(agent.kill)
            return agent

        yield one


def restarted(agent: AgentProcess, config: dict[str, object]) -> None:
    """Restart the agent with this configuration."""
    agent.write_config("20-own.json", config)
    agent.start(wait=False)


def test_agents_rejoin_after_a_kill_and_after_a_leave(make: Make) -> None:
    gossip = loopback_address()
    server = make("server", "-server", "-bootstrap", f"-serf-lan-bind={gossip}")
    server.write_config("20-own.json", {"advertise_addr": gossip, "advertise_addr_wan": "10.9.8.7"})
    server.write_config("20-rpc.json", {"bind_addr": "0.0.0.0"})
    server.start()
    seen = {each["Name"]: each for each in server.client.get("/v1/agent/members").json()}
    assert (seen["server"]["Addr"], seen["server"]["Status"]) == (gossip, 1)
    (wan,) = server.client.get("/v1/agent/members?wan=1").json()
    assert wan["Addr"] == "10.9.8.7"

    joining = {"start_join": [f"{gossip}:{server.ports['serf_lan']}"]}
    client = make("client", "-rejoin")
    client.write_config("20-own.json", joining)
    client.start()
    both = {"server", "client"}
    assert alive_seen_by(client) == both
    snapshot = client.data_dir / "serf" / "local.snapshot"
    wait_until(
        lambda: snapshot.exists() and "alive: server " in snapshot.read_text(),
        "it has saved the known members",
    )
    # After a kill, and without join addresses, it rejoins the members that it knew.
    client.kill()
    restarted(client, {"start_join": []})
    wait_until(lambda: alive_seen_by(client) == both, "it is back after a crash")
    assert client.client.kv_put("a", b"")
    # After a leave, it rejoins because of its configuration.
    client.client.put("/v1/agent/leave")
    assert client.process is not None
    assert client.process.wait(20) == 0
    wait_until(lambda: alive_seen_by(server) == {"server"}, "it is seen to have left")
    client.start(wait=False)
    wait_until(lambda: alive_seen_by(client) == both, "it is back after a leave")


@pytest.mark.essential
def test_a_cluster_is_bootstrapped_only_once(make: Make) -> None:
    first = make("first", "-server", "-bootstrap-expect=1")
    first.start()
    assert first.client.kv_put("kept", b"here")
    first.kill()
    restarted(first, {"bootstrap_expect": 1})
    wait_until(first.is_ready, "it leads again")
    lan = f"{first.address}:{first.ports['serf_lan']}"
    later = [make(f"later{number}", "-server", "-bootstrap-expect=2") for number in range(2)]
    for server in later:
        server.write_config("20-own.json", {"start_join": [lan]})
        server.start(wait=False)
    for server in later:
        wait_until(server.is_ready, "it knows the leader")
        assert server.client.kv_get("kept") == b"here"
    peers = first.client.get("/v1/operator/raft/configuration").json()["Servers"]
    assert sorted(peer["Node"] for peer in peers) == ["first", "later0", "later1"]
    assert [peer["Node"] for peer in peers if peer["Leader"]] == ["first"]
    assert not any("founded a cluster" in server.log_path.read_text() for server in later)


def test_servers_with_different_bootstrap_expect_wait(make: Make) -> None:
    two = make("two", "-server", "-bootstrap-expect=2")
    two.start(wait=False)
    three = make("three", "-server", "-bootstrap-expect=3")
    three.write_config("20-own.json", {"retry_join": [f"{two.address}:{two.ports['serf_lan']}"]})
    three.write_config("20-when.json", {"retry_interval": "200ms"})
    three.start(wait=False)

    def has_logged(server: AgentProcess, line: str) -> bool:
        return line in server.log_tail()

    wait_until(lambda: has_logged(two, "three has -bootstrap-expect=3, and this"), two.log_tail)
    wait_until(lambda: has_logged(three, "two has -bootstrap-expect=2, and this"), three.log_tail)
    for server in (two, three):
        assert server.client.get("/v1/status/leader").json() == ""


def test_without_a_keyring_file_installed_keys_are_forgotten(make: Make) -> None:
    configured, installed = (b64encode(bytes([byte]) * 16).decode() for byte in b"ci")
    agent = make("agent", "-server", "-bootstrap", "-disable-keyring-file", encrypt=configured)
    agent.start()
    agent.run("keyring", f"-install={installed}")
    agent.run("keyring", f"-use={installed}")
    assert f"{installed} [1/1]" in agent.run("keyring", "-list")
    assert list((agent.data_dir / "serf").glob("*.keyring")) == []
    agent.kill()
    agent.start()
    listed = agent.run("keyring", "-list")
    assert f"{configured} [1/1]" in listed
    assert installed not in listed


def has_failed(server: AgentProcess, servers: list[AgentProcess]) -> bool:
    return not any(server.name in alive_seen_by(each) for each in servers if each.is_running)


def is_no_peer(server: AgentProcess, asked: AgentProcess) -> bool:
    return server.name not in asked.run("operator", "raft", "list-peers")


def test_an_operator_can_remove_a_dead_server(make: Make) -> None:
    """Autopilot's cleanup is disabled, so an operator removes the servers, by address or by id."""
    quick = {"probe_interval": "200ms", "probe_timeout": "100ms", "suspicion_mult": 2}
    settings = {"autopilot": {"cleanup_dead_servers": False}, "gossip_lan": quick}
    expect = "-bootstrap-expect=4"
    servers = [make(f"s{number}", "-server", expect, **settings) for number in "1234"]
    lan = f"{servers[0].address}:{servers[0].ports['serf_lan']}"
    for server in servers:
        server.write_config("20-own.json", {"retry_join": [lan], "retry_interval": "200ms"})
        server.start(wait=False)
    for server in servers:
        wait_until(server.is_ready, f"{server.name} is ready")
    by_address, by_id, *rest = servers
    for server in rest:  # a server knows the leader a moment before it has the configuration
        wait_until(lambda each=server: each.client.get("/v1/status/peers").json(), "it has peers")
        wait_until(lambda each=server: len(alive_seen_by(each)) == 4, "it knows their names")
    shown = rest[0].client.get("/v1/operator/raft/configuration").json()["Servers"]
    found = {each["Node"]: each for each in shown}
    for server, option in ((by_address, "Address"), (by_id, "ID")):
        server.kill()
        # While the leader sees the server alive, it would add it again.
        wait_until(partial(has_failed, server, servers), "it has failed")
        wanted = f"-{option.lower()}={found[server.name][option]}"
        done = rest[0].run("operator", "raft", "remove-peer", wanted)
        assert done == f'Removed peer with {option.lower()} "{found[server.name][option]}"\n'
        wait_until(partial(is_no_peer, server, rest[1]), "the other server knows of the removal")
        again = rest[1].run("operator", "raft", "remove-peer", wanted, status=1)
        assert "was not found in the Raft configuration" in again
    assert rest[0].client.kv_put("still", b"here")

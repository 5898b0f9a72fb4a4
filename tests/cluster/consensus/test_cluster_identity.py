"""Real clusters with one datacenter name stay apart, and a rebuilt one gets its agents back."""

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

from registry.client import ApiError, Client, Settings
from registry.testing.agent_cluster import alive_seen_by, loopback_address
from registry.testing.process import AgentProcess, wait_until

pytestmark = pytest.mark.slow

Start = Callable[..., AgentProcess]

ROOT = "the-master-secret"
QUICK_WAN = {"probe_interval": "500ms", "probe_timeout": "300ms", "suspicion_mult": 2}


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Starts a server that is its own cluster, or with `joins` a client."""
    with ExitStack() as stack:

        def started(name: str, *joins: AgentProcess, **config: Any) -> AgentProcess:
            address = loopback_address()
            agent = AgentProcess(
                tmp_path / address,
                arguments=() if joins else ("-server", "-bootstrap"),
                config={"retry_interval": "1s", "retry_interval_wan": "1s", **config},
                name=name,
                address=address,
            )
            point(agent, *joins)
            stack.callback(agent.kill)
            agent.start()
            wait_until(lambda: cluster_id(agent), agent.log_tail)
            return agent

        yield started


def gossip(agent: AgentProcess, pool: str = "lan") -> str:
    return f"{agent.address}:{agent.ports[f'serf_{pool}']}"


def point(agent: AgentProcess, *servers: AgentProcess) -> None:
    agent.write_config("10-join.json", {"retry_join": [gossip(each) for each in servers]})


def root(agent: AgentProcess, token: str = ROOT) -> Client:
    return Client(Settings(address=agent.http_address, token=token))


def cluster_id(agent: AgentProcess) -> str:
    with suppress(ApiError):
        return str(root(agent).get("/v1/agent/self").json()["Member"]["Tags"].get("cluster", ""))
    return ""


def nodes(agent: AgentProcess) -> set[str]:
    return {each["Node"] for each in agent.client.get("/v1/catalog/nodes").json()}


def wait_for_log(agent: AgentProcess, text: str) -> None:
    wait_until(lambda: text in agent.log_path.read_text(), agent.log_tail, seconds=60)


def start_blank(agent: AgentProcess) -> None:
    agent.kill()
    shutil.rmtree(agent.data_dir)
    agent.start()


@pytest.mark.essential
def test_two_clusters_stay_apart(start: Start) -> None:
    production = start("production")
    staging = start("staging")
    client = start("client", production, staging)
    wait_until(lambda: nodes(production) == {"production", "client"}, production.log_tail)
    for agent, other in ((client, staging), (staging, production)):
        printed = agent.run("join", gossip(other), status=1)
        assert f"Member '{other.name}' at {gossip(other)} is part of another cluster" in printed
        wait_for_log(other, f"refused a member: Member '{agent.name}'")
    assert "another cluster" in staging.run("join", "-wan", gossip(production, "wan"), status=1)
    assert nodes(staging) == alive_seen_by(staging) == {"staging"}

    before = cluster_id(staging)
    staging.client.put("/v1/snapshot", body=production.client.get("/v1/snapshot").body)
    assert cluster_id(staging) == before != cluster_id(production)
    client.stop()
    point(client, staging)
    client.start(wait=False)
    wait_for_log(client, "Join cluster failed")
    assert alive_seen_by(staging) == {"staging"}

    client.kill()
    (client.data_dir / "cluster-id").unlink()
    client.start()
    wait_until(lambda: cluster_id(client) == before, client.log_tail)


def test_a_client_follows_its_retry_join_when_its_servers_are_gone(start: Start) -> None:
    real = start("real")
    empty = start("empty")
    client = start("client", real, empty)
    wait_for_log(client, f"refused a member: Member '{empty.name}'")
    real.kill()
    wait_until(lambda: "client" in alive_seen_by(empty), client.log_tail, seconds=90)

    empty.kill()
    client.kill()
    real.start()
    client.start()
    wait_until(lambda: cluster_id(client) == cluster_id(real), client.log_tail)


def test_a_client_without_servers_follows_the_command_join(start: Start) -> None:
    former = start("former")
    rebuilt = start("rebuilt")
    client = start("client", former)
    former.kill()
    client.kill()
    client.start(wait=False)
    wait_for_log(client, "Join cluster failed")
    client.run("join", gossip(rebuilt))
    assert cluster_id(client) == cluster_id(rebuilt)
    wait_until(lambda: "client" in alive_seen_by(rebuilt), client.log_tail)


def test_a_running_client_returns_to_a_server_that_was_rebuilt(start: Start) -> None:
    server = start("server")
    client = start("client", server)
    client.client.kv_put("a", b"saved")
    backup = server.client.get("/v1/snapshot").body
    before = cluster_id(server)
    start_blank(server)
    server.client.put("/v1/snapshot", body=backup)

    def reads() -> bool:
        with suppress(ApiError):
            return client.client.get("/v1/kv/a?raw").body == b"saved"
        return False

    wait_until(reads, client.log_tail, seconds=90)
    assert cluster_id(client) == cluster_id(server) != before


def test_a_datacenter_that_is_gone_can_be_removed(start: Start) -> None:
    one = start("s", gossip_wan=QUICK_WAN)
    two = start("s", datacenter="dc2", gossip_wan=QUICK_WAN, retry_join_wan=[gossip(one, "wan")])

    def datacenters() -> Any:
        return one.client.get("/v1/catalog/datacenters").json()

    wait_until(lambda: datacenters() == ["dc1", "dc2"], one.log_tail)
    two.kill()
    wait_for_log(one, "EventMemberFailed: s.dc2")
    assert "No node found with name 's'" in one.run("force-leave", "-wan", "s", status=1)
    one.run("force-leave", "-wan", "s.dc2")
    assert datacenters() == ["dc1"]
    with pytest.raises(ApiError, match="No path to datacenter"):
        one.client.get("/v1/kv/a?dc=dc2")
    one.run("force-leave", "-wan", "-prune", "s.dc2")
    assert "dc2" not in one.run("members", "-wan")


@pytest.mark.essential
def test_a_blank_primary_changes_no_permissions_in_other_datacenters(start: Start) -> None:
    acl = {"enabled": True, "default_policy": "deny"}
    one = start("s", primary_datacenter="dc1", acl=acl | {"tokens": {"master": ROOT}})
    shared = {"primary_datacenter": "dc1", "retry_join_wan": [gossip(one, "wan")]}
    acl |= {"tokens": {"replication": ROOT}, "token_ttl": "0s"}
    two = start("s", datacenter="dc2", acl=acl | {"enable_token_replication": True}, **shared)
    three = start("s", datacenter="dc3", acl=acl, **shared)

    def new_token() -> Any:
        body = {"Policies": [{"Name": "global-management"}]}
        return root(one).put("/v1/acl/token", json_body=body).json()

    def writes(agent: AgentProcess, token: Any) -> bool:
        with suppress(ApiError):
            return bool(root(agent, token["SecretID"]).put("/v1/kv/a").json())
        return False

    def wait_for_status(condition: Callable[[Any], object]) -> Any:
        def status() -> Any:
            return two.client.get("/v1/acl/replication").json()

        wait_until(lambda: condition(status()), two.log_tail, seconds=60)
        return status()

    def wait_for_stop() -> None:
        wait_until(lambda: cluster_id(one), one.log_tail)  # any message contains an empty id
        status = wait_for_status(lambda now: cluster_id(one) in now.get("LastErrorMessage", ""))
        assert not status["Running"]

    old = new_token()
    wait_for_status(lambda now: now["ReplicatedTokenIndex"] >= old["ModifyIndex"])
    assert writes(three, old)
    wait_for_log(three, "ACL replication is up to date")  # it has recorded the primary's identity
    backup = root(one).get("/v1/snapshot").body
    start_blank(one)
    new = new_token()
    wait_for_stop()
    wait_for_log(two, "ACL replication is stopped")
    two.kill()
    two.start()
    wait_for_stop()
    assert [writes(each, old) for each in (two, three)] == [True, True]
    assert [writes(each, new) for each in (two, three)] == [False, False]

    root(one).put("/v1/snapshot", body=backup)
    wait_for_status(lambda now: now["Running"] and "LastErrorMessage" not in now)
    assert writes(two, old)

    start_blank(one)
    wait_for_stop()
    (two.data_dir / "acl-accept-primary").write_text(cluster_id(one) + "\n")
    wait_until(lambda: not writes(two, old), two.log_tail, seconds=60)

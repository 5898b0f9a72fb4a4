"""Real Consuls start on the data directories that our servers have written."""

from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from registry_consul_move.to_consul.client_back import PATH

from registry.testing.agent_cluster import AgentCluster, alive_seen_by
from registry.testing.process import AgentProcess, wait_until
from support.agents.services import register
from support.from_consul.consul import ConsulAgent, consul_version, the_consul

pytestmark = [pytest.mark.slow, pytest.mark.essential]


def consul_for(agent: AgentProcess, servers: int = 3) -> ConsulAgent:
    place: dict[str, Any] = {"name": agent.name, "address": agent.address, "ports": agent.ports}
    return ConsulAgent(agent.root, arguments=("-server", f"-bootstrap-expect={servers}"), **place)


def write_files(server: AgentProcess) -> Any:
    version = {"version": ".".join(map(str, consul_version()))}
    wait_until(lambda: server.client.put(PATH, version, accept=(200, 409)).status == 200, "files")
    return server.client.get(PATH).json()


def test_three_servers_on_which_consul_never_ran(tmp_path: Path) -> None:
    consul_version()
    with AgentCluster(tmp_path) as cluster, ExitStack() as stack:
        second = cluster.leader()
        (first, late) = cluster.followers()
        service = {"Name": "db", "Check": {"CheckID": "ttl", "TTL": "1h", "Status": "passing"}}
        late.client.put("/v1/agent/service/register", json_body=service)
        wait_until(
            lambda: len(late.client.get(f"/v1/health/node/{late.name}").json()) == 2, "checks"
        )
        bound = {"Checks": ["serfHealth", "ttl"]}
        session = late.client.put("/v1/session/create", json_body=bound).json()["ID"]
        late.client.put("/v1/kv/leader", {"acquire": session})
        first.client.put("/v1/operator/freeze", {"stage": "handed-over"})

        write_files(first)
        second.client.put("/v1/operator/freeze", {"stage": "none"})
        wait_until(lambda: not (first.data_dir / "handed-back").exists(), "the withdrawal")
        second.client.put("/v1/operator/freeze", {"stage": "handed-over"})
        first.kill()
        refusing = consul_for(first)
        stack.callback(refusing.kill)
        refusing.start(wait=False)
        wait_until(lambda: not refusing.is_running, "the end of Consul")
        assert "raft.db" in refusing.log_tail()
        first.start(wait=False)
        wait_until(lambda: alive_seen_by(first), "the restart")
        index = second.client.get("/v1/operator/freeze", {"stale": True}).json()["ModifyIndex"]
        first.client.get("/v1/operator/freeze", {"stale": True, "index": index - 1, "wait": "30s"})

        answers = [write_files(each) for each in cluster.servers]
        assert all(each == answers[0] for each in answers)
        cluster.kill()
        consuls = [consul_for(each) for each in (first, second, late)]
        for each in consuls:
            stack.callback(each.kill)
        consuls[0].start(wait=False)
        consuls[1].start()
        second.client.put("/v1/kv/later")
        consuls[2].start()
        late.client.put("/v1/agent/check/warn/ttl", {"note": "in Consul"})
        wait_until(
            lambda: b"in Consul" in late.client.get("/v1/health/service/db", {"stale": True}).body,
            "the report in the late server's state",
        )
        later, leader = late.client.get("/v1/kv/l", {"recurse": True, "stale": True}).json()
        assert leader["Session"] == session
        assert later["ModifyIndex"] > answers[0]["Index"] > leader["ModifyIndex"]


def test_a_single_server_goes_back_twice_with_each_kind_of_registration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Consul skips a file that has a member of a later version."""
    monkeypatch.setenv("REGISTRY_CONSUL_PROGRAM", the_consul().command[0])
    where = "127.0.0.1:1"
    common = {
        "Interval": "1h", "Timeout": "1s", "Notes": "n", "OutputMaxSize": 99, "TLSServerName": "n",
        "SuccessBeforePassing": 2, "FailuresBeforeWarning": 2, "FailuresBeforeCritical": 3,
        "DeregisterCriticalServiceAfter": "1h", "TLSSkipVerify": True,
    }  # fmt: skip
    kinds: list[dict[str, Any]] = [
        {"HTTP": f"http://{where}", "Method": "PUT", "Body": "b", "Header": {"A": ["b"]}},
        {"HTTP": f"http://{where}", "DisableRedirects": True, "ExpectText": "ok"},
        {"TCP": where, "TCPUseTLS": True},
        {"GRPC": where, "GRPCUseTLS": True},
        {"H2PING": where, "H2PingUseTLS": False},
        {"UDP": where},
        {"OSService": "cron"},
        {"Args": ["true"]},
        {"Args": ["true"], "DockerContainerID": "c", "Shell": "sh"},
    ]
    upstream = {"DestinationName": "db", "LocalBindPort": 2, "Config": {"a": 1}}
    proxy = {"DestinationServiceName": "web", "Mode": "direct", "Upstreams": [upstream]}
    services = [
        {"Name": "web", "ID": "Web/1", "Checks": [common | each for each in kinds]},
        {"Name": "db", "Locality": {"Region": "r"}, "Check": {"AliasService": "Web/1"}},
        {"Name": "ports", "Ports": [{"Name": "a", "Port": 1, "Default": True}]},
        {"Name": "mapped", "Address": "::ffff:10.0.0.1"},
        {"Name": "socket", "SocketPath": "/s", "Connect": {"Native": False}},
        {"Name": "proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy},
    ]

    def registered() -> list[set[str]]:
        return [set(ours.client.get(f"/v1/agent/{each}").json()) for each in ("services", "checks")]

    ours = AgentProcess(tmp_path)
    ours.write_config("scripts.json", {"enable_script_checks": True})
    with ours:
        for service in services:
            ours.client.put("/v1/agent/service/register", json_body=service)
        before = registered()
        (ours.data_dir / "server_metadata.json").write_text('{"last_seen_unix": 1}')
        ours.client.put("/v1/operator/freeze", {"stage": "handed-over"})
        write_files(ours)
    with consul_for(ours, 1) as consul:
        assert registered() == before
        consul.client.put("/v1/agent/service/deregister/Web/1")
        assert len(list(consul.data_dir.glob("services/*"))) == len(services) - 1
        consul.client.put("/v1/kv/of-consul")
        before = registered()
    with ours:
        assert registered() == before
        ours.client.put("/v1/kv/of-ours")
        ours.client.put("/v1/operator/freeze", {"stage": "handed-over"})
        write_files(ours)
    with consul:
        assert registered() == before
        assert consul.client.get("/v1/kv/", {"keys": True}).json() == ["of-consul", "of-ours"]


@pytest.mark.usefixtures("consul_installed")
def test_a_client_stays_while_the_bridge_is_off(tmp_path: Path) -> None:
    with AgentCluster(tmp_path, servers=1, clients=1) as cluster:
        (client,) = cluster.clients
        printed = client.run("to-consul", "client", status=1)
        assert "The bridge is off at server1" in printed
        assert not client.client.get(PATH).json()["Written"]
        assert "The bridge is off" in client.run("to-consul", "check", status=3)
        assert client.client.put(PATH).json()["Written"]
        assert "accepts registrations" in client.run("to-consul", "abort")
        register(client.client, "web")

"""Discovery when the servers know less than the agents, and when agents may not tell them."""

import json
import shutil
import signal
from pathlib import Path

import pytest

from registry.client import ApiError, Client, Settings
from registry.testing.agent_cluster import AgentCluster, rpc_address
from registry.testing.process import AgentProcess, wait_until
from support.agents.answers import always, over_dns, over_http, read
from support.agents.commands import command
from support.agents.services import register

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

PASSING = {"TTL": "1h", "Status": "passing"}
ROOT = "11111111-2222-3333-4444-555555555555"


def wait_for_passing(agent: AgentProcess, *ids: str) -> None:
    def passing() -> list[str] | None:
        found = read(agent, "health/service/web", passing=True)
        return found and sorted(each["Service"]["ID"] for each in found)

    wait_until(lambda: passing() == sorted(ids), lambda: f"{ids}, not {passing()}", seconds=60)


def test_a_server_returns_with_less_than_it_knew(tmp_path: Path) -> None:
    with AgentCluster(tmp_path, servers=1, clients=2) as cluster:
        server, a, b = cluster.agents
        register(a.client, "web", ID="dead", Check=PASSING)
        wait_for_passing(server, "dead")
        command(server, "snapshot", "save", str(tmp_path / "snapshot"))
        server.stop()
        shutil.copytree(server.data_dir, tmp_path / "copy")
        server.start()
        a.client.put("/v1/agent/service/deregister/dead")
        register(a.client, "web", ID="a", Check=PASSING)
        register(b.client, "web", ID="b", Check=PASSING)
        wait_for_passing(server, "a", "b")

        with always(2, cluster.agents, over_dns, over_http):
            server.kill()
            shutil.rmtree(server.data_dir)
            shutil.copytree(tmp_path / "copy", server.data_dir)
            peer = {"id": (server.data_dir / "node-id").read_text(), "address": rpc_address(server)}
            (server.data_dir / "raft").mkdir(exist_ok=True)
            (server.data_dir / "raft" / "peers.json").write_text(json.dumps([peer]))
            server.start()
            wait_for_passing(server, "a", "b")

        with always(2, cluster.agents, over_dns, over_http):
            command(server, "snapshot", "restore", str(tmp_path / "snapshot"))

        for number in range(100):
            server.client.put("/v1/kv/busy", body=b"%d" % number)
        former_index = b.client.get("/v1/kv/busy").index
        with always(2, cluster.clients, over_dns, over_http):
            server.kill()
            shutil.rmtree(server.data_dir)
            server.start()
            wait_for_passing(server, "a", "b")

        assert not server.client.get("/v1/timeline", {"kind": "restore"}).json()["Entries"]
        lost = {"index": 1 << 50, "wait": "10m"}  # a watch of a lost state does not wait
        found = b.client.get("/v1/health/service/web", lost)
        assert len(found.json()) == 2
        assert former_index < found.index < former_index + 100

        server.client.put("/v1/catalog/deregister", body=json.dumps({"Node": a.name}).encode())
        wait_for_passing(server, "a", "b")
        command(server, "force-leave", b.name)
        wait_for_passing(server, "a", "b")

        assert "restore" not in command(server, "status")
        command(server, "snapshot", "restore", str(tmp_path / "snapshot"))
        wait_for_passing(server, "a", "b")


def test_a_blank_server_that_has_lost_a_token(tmp_path: Path) -> None:
    acl = {"enabled": True, "default_policy": "deny"}
    cluster = AgentCluster(tmp_path, servers=1, clients=1, config={"acl": acl})
    server, agent = cluster.agents
    tokens = {"initial_management": ROOT, "default": ROOT}
    server.write_config("tokens.json", {"acl": {"tokens": tokens}})
    secret = "22222222-2222-3333-4444-555555555555"
    plain, agent.client = agent.client, Client(Settings(address=agent.http_address, token=ROOT))

    def create_token() -> None:
        wait_until(lambda: read(server, "acl/token/self"), "access control")
        token = {"SecretID": secret, "Policies": [{"Name": "global-management"}]}
        server.client.put("/v1/acl/token", body=json.dumps(token).encode())

    with cluster:
        create_token()
        agent.write_config("tokens.json", {"acl": {"tokens": {"default": secret}}})
        agent.client.put("/v1/agent/reload")
        agent.client = plain
        register(agent.client, "web", ID="a", Check=PASSING)
        with always(1, [agent], over_dns):
            server.kill()
            shutil.rmtree(server.data_dir)
            server.start()
            wait_until(lambda: "not exist" in str(read(server, "operator/findings")), "a finding")
            wait_until(lambda: over_http(server) == 0, "an answer without the refused service")
            assert f"token of {agent.name} does not exist" in command(server, "status", status=3)
            with pytest.raises(ApiError, match="ACL not found"):
                agent.client.get("/v1/health/service/other", {"cached": True})
        create_token()
        wait_until(lambda: over_http(server) == over_dns(agent) == 1, "the service", seconds=5)


def test_a_frozen_agent_delays_discovery_after_a_restore(tmp_path: Path) -> None:
    config = {"performance": {"rpc_hold_timeout": "1s"}, "gossip_lan": {"suspicion_mult": 100}}
    with AgentCluster(tmp_path, servers=3, clients=2, config=config) as cluster:
        client, frozen = cluster.clients
        assert frozen.process is not None
        command(client, "snapshot", "save", str(tmp_path / "snapshot"))
        frozen.process.send_signal(signal.SIGSTOP)
        try:
            command(client, "snapshot", "restore", str(tmp_path / "snapshot"))
            for agent in (*cluster.servers, client):
                with pytest.raises(ApiError, match="the servers wait") as raised:
                    agent.client.get("/v1/health/service/web")
                assert "No cluster leader" not in raised.value.text
            wait_until(lambda: over_http(client) == 0, "discovery", seconds=20)
        finally:
            frozen.process.send_signal(signal.SIGCONT)


def test_followers_deny_nothing_after_a_restore(tmp_path: Path) -> None:
    with AgentCluster(tmp_path, clients=1) as cluster:
        command(cluster.clients[0], "snapshot", "save", str(tmp_path / "snapshot"))
        for agent in cluster.agents:
            register(agent.client, "web", ID=agent.name, Check=PASSING)
        with always(4, cluster.agents, over_dns, over_http):
            command(cluster.clients[0], "snapshot", "restore", str(tmp_path / "snapshot"))


def test_a_dead_service_leaves_without_its_token(tmp_path: Path) -> None:
    acl = {"enabled": True, "default_policy": "deny"}
    cluster = AgentCluster(tmp_path, servers=1, clients=1, config={"acl": acl})
    server, agent = cluster.agents
    tokens = {"initial_management": ROOT, "default": ROOT}
    server.write_config("tokens.json", {"acl": {"tokens": tokens}})
    agent.client = Client(Settings(address=agent.http_address, token=ROOT))

    def blocked() -> set[str] | None:
        found = read(server, "internal/ui/blocked-records")
        return found and {each["ID"].removeprefix("service:") for each in found if each["Service"]}

    with cluster:
        wait_until(lambda: read(server, "acl/token/self"), "access control")
        body = json.dumps({"ServiceIdentities": [{"ServiceName": "web"}]}).encode()
        token = server.client.put("/v1/acl/token", body=body).json()
        rules = f'node "{agent.name}" {{ policy = "write" }}'  # it reads no service
        server.client.put("/v1/acl/policy", body=json.dumps({"Name": "n", "Rules": rules}).encode())
        own = server.client.put("/v1/acl/token", body=b'{"Policies": [{"Name": "n"}]}').json()
        body = json.dumps({"Token": own["SecretID"]}).encode()
        agent.client.put("/v1/agent/token/agent", body=body)
        team = Client(Settings(address=agent.http_address, token=token["SecretID"]))
        for name in ("fails", "rests", "stays"):
            register(team, "web", ID=name, Check=PASSING)
        command(server, "snapshot", "save", str(tmp_path / "snapshot"))
        in_file = {"id": "goes", "name": "web", "token": token["SecretID"]}
        file = agent.write_config("web.json", {"service": in_file})
        agent.client.put("/v1/agent/reload")
        wait_for_passing(server, "fails", "goes", "rests", "stays")
        server.client.delete(f"/v1/acl/token/{token['AccessorID']}")

        agent.client.put("/v1/agent/check/fail/service:fails")
        wait_for_passing(server, "goes", "rests", "stays")
        agent.client.put("/v1/agent/service/maintenance/rests", {"enable": "true"})
        file.unlink()
        agent.client.put("/v1/agent/reload")
        wait_for_passing(server, "stays")

        agent.client.put("/v1/agent/check/pass/service:fails")  # good news needs the token
        wait_until(lambda: "fails" in (blocked() or ()), "the report", seconds=60)
        wait_for_passing(server, "stays")
        for words, status in ((["status"], 0), (["why", "web"], 3)):  # the registry itself works
            assert "its token is wrong, deleted or expired" in command(
                server, *words, status=status
            )

        agent.client.put("/v1/agent/service/deregister/rests")
        for name in ("fails", "stays"):
            register(agent.client, "web", ID=name, Check=PASSING)
        wait_for_passing(server, "fails", "stays")
        wait_until(lambda: not blocked(), "no blocked record", seconds=60)

        # The restore brings back a service that the agent cannot read. Another writer's stays.
        command(server, "snapshot", "restore", str(tmp_path / "snapshot"))
        wait_for_passing(server, "fails", "stays")
        on_node = {"Node": agent.name, "SkipNodeUpdate": True, "Address": agent.address}
        for name, kind in (("foreign", ""), ("forgotten", "ttl")):
            check = {"Name": name, "ServiceID": name, "Status": "passing", "Type": kind}
            entry = on_node | {"Service": {"ID": name, "Service": "web"}, "Check": check}
            server.client.put("/v1/catalog/register", body=json.dumps(entry).encode())
        agent.client.put("/v1/agent/reload")
        wait_for_passing(server, "fails", "foreign", "stays")

        # The catalog refuses a new name. The instance still fails and leaves under its old one.
        in_file["id"] = "renamed"
        renamed = in_file | {"name": "new", "token": "deleted", "check": {"ttl": "1h"}}
        for given, listed in ((in_file, ["renamed"]), (renamed, [])):
            file = agent.write_config("web.json", {"service": given})
            agent.client.put("/v1/agent/reload")
            wait_for_passing(server, "fails", "foreign", "stays", *listed)
        file.unlink()
        agent.client.put("/v1/agent/reload")
        wait_until(lambda: len(read(server, "catalog/service/web") or ()) == 3, "the removal")


def test_a_client_of_a_started_cluster_knows_it(tmp_path: Path) -> None:
    """The tests above need this: only a client that knew its cluster can tell that it was lost."""
    config = {"gossip_lan": {"gossip_interval": "2s"}}
    with AgentCluster(tmp_path, servers=1, clients=1, config=config) as cluster:
        assert cluster.clients[0].client.get("/v1/agent/self").json()["Member"]["Tags"]["cluster"]

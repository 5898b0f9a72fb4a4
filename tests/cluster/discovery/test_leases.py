"""Leases on real agents, while the server is away or returns with less than it knew."""

import json
import shutil
from pathlib import Path

import pytest

from registry.client import ApiError
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.agents.answers import always, over_dns, over_http, read
from support.agents.commands import command

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400), pytest.mark.essential]


def take_lease(agent: AgentProcess, number: int, name: str = "web", ttl: str = "1h") -> None:
    service = {"Service": name, "ID": str(number), "Address": f"10.0.0.{number}"}
    body = {"Service": service, "TTL": ttl}
    agent.client.put("/v1/lease/register", body=json.dumps(body).encode())


def send(agent: AgentProcess, verb: str, number: int) -> None:
    agent.client.put(f"/v1/lease/{verb}", {"service": "web", "id": number})


def test_the_newest_registration_wins_after_a_restore(tmp_path: Path) -> None:
    with AgentCluster(tmp_path, servers=1, clients=1) as cluster:
        server, client = cluster.agents
        command(server, "snapshot", "save", str(tmp_path / "snapshot"))
        for name, agents in {"a": (server, client), "b": (client, server)}.items():
            for port, agent in enumerate(agents):
                service = {"Service": "web", "ID": name, "Address": "10.0.0.1", "Port": port}
                body = {"Service": service, "TTL": "1h"}
                agent.client.put("/v1/lease/register", body=json.dumps(body).encode())
        command(server, "snapshot", "restore", str(tmp_path / "snapshot"))
        wait_until(
            lambda: (
                [it["ServicePort"] for it in read(server, "catalog/service/web") or ()] == [1, 1]
            ),
            "the later ports",
            seconds=60,
        )


def test_leases_outlast_the_server_and_its_data(tmp_path: Path) -> None:
    config = {"performance": {"raft_multiplier": 1, "rpc_hold_timeout": "3s"}}
    with AgentCluster(tmp_path, servers=1, clients=1, config=config) as cluster:
        server, client = cluster.agents

        def start() -> None:
            server.start()
            wait_until(lambda: over_http(client) is not None, "the server", seconds=60)

        command(server, "snapshot", "save", str(tmp_path / "snapshot"))
        server.stop()
        shutil.copytree(server.data_dir, tmp_path / "copy")
        start()
        take_lease(client, 1)
        take_lease(server, 2)
        send(client, "renew", 2)
        take_lease(client, 3)
        send(server, "deregister", 3)

        with always(2, [client], over_dns, over_http):
            server.kill()
            with pytest.raises(ApiError) as failure:
                send(client, "renew", 1)
            assert failure.value.status >= 500
            start()  # nothing is lost, so the client must not bring back the third
        with pytest.raises(ApiError, match="no such lease"):
            send(client, "renew", 3)

        server.kill()
        shutil.rmtree(server.data_dir)
        shutil.copytree(tmp_path / "copy", server.data_dir)
        start()  # an old disk looks like a restart, so discovery does not wait for the agents
        with always(2, [client], over_dns, over_http):
            command(server, "snapshot", "restore", str(tmp_path / "snapshot"))
        with always(2, [client], over_dns, over_http):
            server.kill()
            shutil.rmtree(server.data_dir)
            start()

        for words in (["maint", "-enable", "-service=1"], ["services", "deregister", "-id=1"]):
            assert "registry drain" in command(client, *words, status=1)

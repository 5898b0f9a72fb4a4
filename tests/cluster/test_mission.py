"""The jobs of the product, on three servers and a client agent. `make test` always runs these."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until

pytestmark = [
    pytest.mark.always,
    pytest.mark.cluster(clients=1, arguments=["-enable-local-script-checks"]),
]


def passing_ports(agent: AgentProcess, service: str) -> list[int]:
    found = agent.client.get(f"/v1/health/service/{service}", {"passing": True}).json()
    return [each["Service"]["Port"] for each in found]


def test_a_service_file_of_a_client_agent_reaches_each_server(cluster: AgentCluster) -> None:
    path = cluster.clients[0].write_config("web.json", {"service": {"name": "web", "port": 80}})
    for server in cluster.servers:
        wait_until(lambda server=server: passing_ports(server, "web") == [80], "the service")
    path.unlink()
    wait_until(lambda: not passing_ports(cluster.servers[0], "web"), "the service is gone")


def test_a_script_check_decides_about_discovery(cluster: AgentCluster, tmp_path: Path) -> None:
    (flag := tmp_path / "healthy").touch()
    check = {"args": ["test", "-e", str(flag)], "interval": "1s"}
    service = {"name": "db", "port": 5432, "check": check}
    cluster.clients[0].write_config("db.json", {"service": service})
    wait_until(lambda: passing_ports(cluster.servers[0], "db") == [5432], "the check passes")
    flag.unlink()
    wait_until(lambda: not passing_ports(cluster.servers[0], "db"), "the check fails")


def test_a_key_wakes_a_blocking_read_and_a_watch(cluster: AgentCluster, tmp_path: Path) -> None:
    reader, writer = cluster.clients[0], cluster.servers[0].client
    (seen := tmp_path / "seen").touch()
    writer.kv_put("cart", b"off")
    watch = {"type": "key", "key": "cart", "args": ["sh", "-c", 'cat >> "$0"', str(seen)]}
    reader.write_config("watch.json", {"watches": [watch]})
    wait_until(lambda: '"b2Zm"' in seen.read_text(), "the handler gets off")
    index = reader.client.get("/v1/kv/cart").index
    with ThreadPoolExecutor(1) as threads:
        read = threads.submit(reader.client.get, "/v1/kv/cart", {"raw": True, "index": index})
        writer.kv_put("cart", b"on")
        assert read.result().body == b"on"
    wait_until(lambda: '"b24="' in seen.read_text(), "the handler gets on")


def test_an_installed_plugin_reads_a_service_in_yaml(cluster: AgentCluster) -> None:
    cluster.clients[0].write_config("cache.yaml", "service: {name: cache, port: 6379}")
    wait_until(lambda: passing_ports(cluster.servers[0], "cache") == [6379], "the service")


def test_a_program_fetches_its_configuration(cluster: AgentCluster, tmp_path: Path) -> None:
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "default.yaml").write_text("db: {host: localhost, pool: 5}")
    (tmp_path / "shop" / "prod.yaml").write_text("db: {host: db.service.consul}")
    cluster.servers[0].run("release", "apply", "-m=first", "-repository=shop", str(tmp_path))
    response = cluster.clients[0].client.get("/v1/appconfig/shop", {"profile": "prod"})
    assert response.json() == {"db": {"host": "db.service.consul", "pool": 5}}

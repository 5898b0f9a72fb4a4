"""The database that ten instances check goes away, and returns."""

import socket
from pathlib import Path

import dns.message
import dns.query
import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.ports import free_ports
from registry.testing.process import AgentProcess, wait_until
from support.agents.services import register

pytestmark = pytest.mark.slow


def answers(agent: AgentProcess, service: str) -> set[tuple[int, bool]]:
    """The number of instances and whether they are marked, at each front end."""
    found = set()
    for kind, rdtype in (("service", "A"), ("service", "SRV"), ("query", "A")):
        query = dns.message.make_query(f"{service}.{kind}.consul", rdtype, payload=4096)
        reply = dns.query.udp(query, agent.address, timeout=30, port=agent.ports["dns"])
        is_marked = any("failing open" in each.to_text() for each in reply.options)
        found.add((sum(map(len, reply.answer)), is_marked))
    for mode in ({}, {"cached": True}, {"tag": "v1"}):
        rows = agent.client.get(f"/v1/health/service/{service}", {"passing": True} | mode).json()
        found.add((len(rows), any("FailOpen" in row for row in rows)))
    return found


def add_ten_instances(
    agent: AgentProcess, service: str, meta: dict[str, str], database: str
) -> None:
    check = {"TCP": database, "Interval": "1s"}
    shared = {"Tags": ["v1"], "Meta": meta, "Check": check}
    for number in range(10):
        register(
            agent.client, service, ID=f"{service}{number}", Address=f"192.0.2.{number}", **shared
        )
    query = {"Name": service, "Service": {"Service": service}}
    agent.client.request("POST", "/v1/query", json_body=query)


def test_only_a_service_that_asks_fails_open(tmp_path: Path) -> None:
    with AgentCluster(tmp_path, servers=1, clients=1) as cluster:
        (client,) = cluster.clients

        def expect(service: str, count: int, *, is_marked: bool = False) -> None:
            wait_until(
                lambda: all(answers(a, service) == {(count, is_marked)} for a in cluster.agents),
                lambda: str([answers(each, service) for each in cluster.agents]),
            )

        host = client.address
        (port,) = free_ports(1, client.address)
        with socket.create_server((host, port), backlog=4096):
            add_ten_instances(client, "open", {"registry-fail-open": "50%"}, f"{host}:{port}")
            add_ten_instances(client, "closed", {}, f"{host}:{port}")
            expect("open", 10)
            expect("closed", 10)
        expect("closed", 0)
        expect("open", 10, is_marked=True)
        with socket.create_server((host, port), backlog=4096):
            expect("open", 10)

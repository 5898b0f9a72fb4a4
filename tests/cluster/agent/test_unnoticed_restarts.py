"""Checks and watches of real agents, across crashes, reboots and outages."""

import json
import socket
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from registry.client import AgentUnreachable, ApiError
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.agents.services import register

pytestmark = pytest.mark.slow

FAST_GOSSIP = {"gossip_lan": {"probe_interval": "200ms", "probe_timeout": "100ms"}}


def statuses(agent: AgentProcess) -> dict[str, str]:
    """The statuses of the checks of the service and its node; none if there is no answer."""
    with suppress(AgentUnreachable, ApiError):
        for instance in agent.client.get("/v1/health/service/web").json():
            return {check["CheckID"]: check["Status"] for check in instance["Checks"]}
    return {}


def is_healthy(agent: AgentProcess) -> bool:
    return statuses(agent) == {"serfHealth": "passing", "service:web": "passing"}


def register_until_stored(agent: AgentProcess, listener: socket.socket) -> None:
    check = {"TCP": f"127.0.0.1:{listener.getsockname()[1]}", "Interval": "30m"}
    register(agent.client, "web", Check=check)
    path = agent.data_dir / "check-states"
    wait_until(lambda: path.exists() and b"passing" in path.read_bytes(), "a stored result")


def reboot(agent: AgentProcess) -> None:
    """Kill the agent, and make its stored states those of an earlier boot."""
    agent.kill()
    path = agent.data_dir / "check-states"
    states = [json.loads(line[9:]) for line in path.read_bytes().splitlines()]
    lines = [json.dumps(state | {"boot_id": "earlier"}).encode() for state in states]
    path.write_bytes(b"".join(b"%08x %b\n" % (zlib.crc32(line), line) for line in lines))


def assert_never_healthy(agent: AgentProcess) -> None:
    """Follow the service until its node is back and its check is critical."""
    seen: list[Any] = []

    def is_back() -> bool:
        seen.extend(statuses(agent) for _ in range(50))  # the moment would be short
        return seen[-1] == {"serfHealth": "passing", "service:web": "critical"}

    wait_until(is_back, lambda: f"a critical check: {seen[-1:]}")
    assert not [each for each in seen if set(each.values()) == {"passing"}]


def test_a_crash_of_a_client_changes_nothing_in_the_catalog(tmp_path: Path) -> None:
    config = {"gossip_lan": {"suspicion_mult": 60}}  # a slow restart must not count as a failure
    with (
        AgentCluster(tmp_path, servers=1, clients=1, config=config) as cluster,
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):
        server, client = cluster.agents
        register_until_stored(client, listener)
        wait_until(lambda: is_healthy(server), "a healthy service")
        before = server.client.get("/v1/health/checks/web")
        client.kill()
        client.start()
        register(client.client, "synced")
        after = server.client.get("/v1/health/checks/web")
        assert (after.json(), after.index) == (before.json(), before.index)


def test_a_dead_service_is_not_healthy_when_its_client_returns(tmp_path: Path) -> None:
    # The output of the first probe may come after the node's return, and raise the check's index.
    config = {**FAST_GOSSIP, "discard_check_output": True}
    with AgentCluster(tmp_path, servers=1, clients=1, config=config) as cluster:
        server, client = cluster.agents
        with socket.create_server(("127.0.0.1", 0)) as listener:
            register_until_stored(client, listener)
        wait_until(lambda: is_healthy(server), "a healthy service")
        reboot(client)
        wait_until(lambda: statuses(server)["serfHealth"] == "critical", "a failed node")
        client.start(wait=False)
        assert_never_healthy(server)
        node, *checks = server.client.get(f"/v1/health/node/{client.name}").json()
        assert node["ModifyIndex"] > checks[0]["ModifyIndex"]


def test_a_dead_service_is_not_healthy_when_its_server_returns(tmp_path: Path) -> None:
    with AgentProcess(tmp_path) as server:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            register_until_stored(server, listener)
        wait_until(lambda: is_healthy(server), "a healthy service")
        reboot(server)
        server.start(wait=False)
        assert_never_healthy(server)


def test_an_event_is_handled_once(tmp_path: Path) -> None:
    handled = tmp_path / "handled"
    watch = {"type": "event", "name": "deploy", "args": ["sh", "-c", f"cat >> {handled}"]}

    def fire() -> str:
        event_id: str = server.client.put("/v1/event/fire/deploy").json()["ID"]
        wait_until(lambda: event_id in handled.read_text(), "a handled event")
        return event_id

    with AgentCluster(tmp_path, servers=1, clients=1) as cluster:
        server, client = cluster.agents
        handled.touch()
        client.write_config("watch.json", {"watches": [watch]})
        client.client.put("/v1/agent/reload")
        fired = [fire()]
        client.kill()
        client.start()
        fired.append(fire())
        client.client.put("/v1/agent/reload")
        fired.append(fire())
    lines = handled.read_text().splitlines()
    assert [event["ID"] for line in lines for event in json.loads(line)] == fired

"""Client agents of Consul report no syncs. Gossip tells them of a blank server."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess, wait_until
from support.agents.answers import read
from support.from_consul.consul import ConsulAgent, joining, the_consul

pytestmark = pytest.mark.slow

#: Consul's periodic sync cannot be configured, and comes after 60 to 120 s.
LIMIT_S = 55


def test_their_services_return_before_the_periodic_sync(tmp_path: Path) -> None:
    the_consul()
    bridge = {"plugins": {"settings": {"consul-bridge": {"enabled": True}}}}
    server = AgentProcess(tmp_path / "server", name="server", config=bridge)
    config = joining(server) | {"service": {"name": "web"}}
    consul = ConsulAgent(tmp_path / "consul", arguments=(), name="consul", config=config)

    def nodes() -> set[str]:
        found = read(server, "health/service/web", passing=True)
        return {each["Node"]["Node"] for each in found or ()}

    def wait_for_service() -> None:
        wait_until(lambda: nodes() == {"consul"}, lambda: f"more than {nodes()}", seconds=LIMIT_S)

    with server, consul:
        wait_for_service()
        server.kill()
        shutil.rmtree(server.data_dir)
        server.start()
        # Gossip does this every 30 s, but with a random member.
        consul.client.put(f"/v1/agent/join/{config['retry_join'][0]}", accept=(200, 500))
        wait_for_service()

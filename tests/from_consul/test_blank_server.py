"""Client agents of Consul and of 1.0 report no syncs. Gossip tells them of a blank server."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess, wait_until
from support.agents.answers import read
from support.from_consul.consul import ConsulAgent, joining, the_consul
from support.upgrades.versions import released_version

pytestmark = pytest.mark.slow

#: Consul's periodic sync cannot be configured, and comes after 60 to 120 s.
LIMIT_S = 55


def test_their_services_return_before_the_periodic_sync(tmp_path: Path) -> None:
    the_consul()
    version = released_version(tmp_path / "site")
    bridge = {"plugins": {"settings": {"consul-bridge": {"enabled": True}}}}
    server = AgentProcess(tmp_path / "server", name="server", config=bridge)
    config = joining(server) | {"service": {"name": "web"}}
    consul = ConsulAgent(tmp_path / "consul", arguments=(), name="consul", config=config)
    old = AgentProcess(
        tmp_path / "old",
        arguments=(),
        name="old",
        config=config | {"ae_interval": "1h"},
        prefix=("env", "PYTHONPATH=site"),
    )
    version.install(old)

    def nodes() -> set[str]:
        found = read(server, "health/service/web", passing=True)
        return {each["Node"]["Node"] for each in found or ()}

    def wait_for_both() -> None:
        wait_until(
            lambda: nodes() == {"consul", "old"}, lambda: f"more than {nodes()}", seconds=LIMIT_S
        )

    with server, old, consul:
        assert version.is_run_by(old)
        wait_for_both()
        server.kill()
        shutil.rmtree(server.data_dir)
        server.start()
        for client in (old, consul):  # as gossip does every 30 s, but with a random member
            client.client.put(f"/v1/agent/join/{config['retry_join'][0]}", accept=(200, 500))
        wait_for_both()

"""Three servers and a client go from the last release to this version and back, under load.

`REGISTRY_UPGRADE_FROM` names another commit. The short form runs the sources of this version. Its
campaign runs their wheel, also kills agents, and ends the upgrade.
"""

from __future__ import annotations

import asyncio
import os
import random
from contextlib import closing, nullcontext, suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

import pytest

from registry.client import ApiError, Client
from registry.server.leader import REAP_INTERVAL_SECONDS
from registry.state.backup.dump import read_dump
from registry.state.base import FEATURE_LEVEL
from registry.testing.agent_cluster import AgentCluster, Host, loopback_address
from registry.testing.process import AgentProcess, wait_until
from support.campaign import IS_LONG, size
from support.history_load import HistoryLoad, wait_for_equal_state
from support.kv_load import RetryingClient
from support.packages import REPOSITORY, install_registry
from support.seeds import seed_from
from support.upgrades.releases import LAST_RELEASE, history_error, install_commit, level_of
from support.upgrades.stored import answers_now, config_for, fill, snapshot_of

pytestmark = pytest.mark.slow

RELEASE = os.environ.get("REGISTRY_UPGRADE_FROM") or LAST_RELEASE
ROUNDS = size(1, 3)
SEED = seed_from("REGISTRY_UPGRADE_SEED")

CONFIG = {
    "encrypt": "A" * 43 + "=",
    "leave_on_terminate": False,  # a client that leaves ends its sessions
    # A short log, so that the versions also send snapshots to each other.
    "raft_snapshot_threshold": 16,
    "raft_snapshot_interval": "200ms",
    "raft_trailing_logs": 4,
}


class Version(NamedTuple):
    site: Path
    config: dict[str, object]

    def install(self, agent: AgentProcess) -> None:
        (agent.root / "site").unlink(missing_ok=True)
        (agent.root / "site").symlink_to(self.site)
        agent.write_config("20-version.json", self.config)


def level_of_state(client: Client) -> int:
    rows = dict(read_dump([unquote_to_bytes(snapshot_of(client)["state.bin"])]))
    return int.from_bytes(rows.get(b"slevel\0\0state", b"\1"))


async def watch(agent: AgentProcess, mode: str, index: int, value: bytes) -> None:
    """Repeat a blocking query until the key has this value."""
    with closing(RetryingClient([agent.http_address], limit_s=120)) as client:
        while True:
            path = f"/v1/kv/watched?raw&index={index}{mode}"
            response = (await client.request("GET", path)).response
            assert int(response.header("X-Consul-Index") or 0) >= index, (agent.name, response)
            if response.body == value:
                return


class Upgrade:
    """Restarts agents, and checks after each restart that nothing is lost."""

    def __init__(self, cluster: AgentCluster, level: int) -> None:
        self.cluster, self.rng = cluster, random.Random(SEED)
        self.load = HistoryLoad(cluster.agents, "load/", self.rng)
        self.client = client = cluster.clients[0].client
        self.restarts = 0
        self.answers = fill(client, level)
        self.services = {
            each.name: set(each.client.get("/v1/agent/services").json()) for each in cluster.agents
        }
        del self.answers["agent/services"]
        client.kv_put("watched", b"")
        # No check of the node: a slow restart may fail it, which rightly ends a session.
        body = {"TTL": "60s", "Checks": [], "NodeChecks": []}
        self.session = client.put("/v1/session/create", json_body=body).json()["ID"]
        assert client.put(f"/v1/kv/lock?acquire={self.session}").json()
        self.answers["kv/lock"] = client.get("/v1/kv/lock").json()
        wait_for_equal_state(cluster.servers)

    async def roll(self, version: Version) -> None:
        for agent in self.rng.sample(self.cluster.agents, len(self.cluster.agents)):
            self.restarts += 1
            index, value = self.client.get("/v1/kv/watched").index, b"%d" % self.restarts
            async with asyncio.TaskGroup() as group:
                for each in self.cluster.agents:
                    for mode in ("", "&stale"):
                        group.create_task(watch(each, mode, index, value))
                await asyncio.to_thread(self._change_services, agent)
                await self.load.progress()
                async with self.load.full_speed() if IS_LONG else nullcontext():
                    is_killed = IS_LONG and self.rng.random() < 0.25
                    assert not await asyncio.to_thread(agent.kill if is_killed else agent.stop)
                version.install(agent)
                await asyncio.to_thread(self._start, agent)
                await asyncio.to_thread(agent.client.kv_put, "watched", value)
            if agent.client is self.client and level_of(version.site) < 6:
                # These versions do not read `check-states` (operations.md), so report again.
                report = {"Status": "passing", "Output": "fine"}
                self.client.put("/v1/agent/check/update/service:web", json_body=report)
            await asyncio.to_thread(self._check, agent)

    async def restart_all(self, version: Version) -> None:
        await self.load.progress()
        for agent in reversed(self.cluster.agents):
            self.restarts += 1
            await asyncio.to_thread(self._change_services, agent)
        for agent in reversed(self.cluster.agents):
            await asyncio.to_thread(agent.stop)
            version.install(agent)
        await asyncio.to_thread(self.cluster.start)
        for agent in self.cluster.agents:
            await asyncio.to_thread(self._check, agent)

    def _change_services(self, agent: AgentProcess) -> None:
        names = self.services[agent.name]
        if len(names) > 1:
            agent.client.put(f"/v1/agent/service/deregister/{min(names)}")
            names.remove(min(names))
        for name in (f"a{self.restarts}", f"b{self.restarts}"):
            agent.client.put("/v1/agent/service/register", json_body={"Name": name})
            names.add(name)

    def _start(self, agent: AgentProcess) -> None:
        def is_healthy() -> bool:
            with suppress(ApiError):
                report = agent.client.get("/v1/operator/autopilot/health").json()
                return bool(report["Healthy"] and report["FailureTolerance"])
            return False

        agent.start()
        wait_until(is_healthy, lambda: f"healthy servers; log:\n{agent.log_tail()}")

    def _check(self, agent: AgentProcess) -> None:
        client, names = agent.client, self.services[agent.name]
        assert set(client.get("/v1/agent/services").json()) == names

        def is_in_catalog() -> bool:
            node = client.get(f"/v1/catalog/node/{agent.name}").json()
            return set(node["Services"]) - {"consul"} == names

        wait_until(is_in_catalog, f"the services of {agent.name} in the catalog")
        client.put(f"/v1/session/renew/{self.session}")
        assert answers_now(self.client, self.answers) == self.answers


async def test_a_rolling_upgrade_and_the_way_back(tmp_path: Path) -> None:
    if reason := history_error(RELEASE):
        pytest.skip(reason)
    old = Version(install_commit(RELEASE, tmp_path / "old"), {})
    level = level_of(old.site)
    site = install_registry(tmp_path / "new") if IS_LONG else REPOSITORY
    new = Version(site, {"encrypt_verify_rpc": level >= 4})
    held = Version(site, new.config | {"feature_level_max": level})
    route = [held, old] * ROUNDS
    if IS_LONG:
        route += [held, new]
    config = CONFIG | config_for(level, tmp_path)
    secrets = {"secrets": config.pop("secrets")} if "secrets" in config else {}
    hosts = [Host(loopback_address(), prefix=("env", "PYTHONPATH=site")) for _ in range(4)]
    cluster = AgentCluster(tmp_path, clients=1, hosts=hosts, config=config)
    for agent in cluster.agents:
        old.install(agent)
        agent.write_config("30-secrets.json", secrets if agent in cluster.servers else {})
    with cluster:
        upgrade = Upgrade(cluster, level)
        load, state_level = upgrade.load, level
        async with load.running():
            for version in route:
                # The first 0.2.0 cannot prove its identity, so newer servers ignore its messages.
                await (upgrade.roll if level > 1 else upgrade.restart_all)(version)
                state_level = FEATURE_LEVEL if version is new else state_level
                async with asyncio.timeout(2 * REAP_INTERVAL_SECONDS):  # the leader tries so often
                    while level_of_state(upgrade.client) != state_level:  # noqa: ASYNC110 - a process
                        await asyncio.sleep(1)
                for server in cluster.servers:
                    tags = server.client.get("/v1/agent/self").json()["Member"]["Tags"]
                    assert int(tags.get("ft_commands", 1)) == (
                        FEATURE_LEVEL if version is new else level
                    )
            await load.progress()
        assert not load.violations(upgrade.client)
        wait_for_equal_state(cluster.servers)
    logs = "".join(agent.log_path.read_text() for agent in cluster.agents)
    print(
        f"\nfrom {RELEASE}: {upgrade.restarts} restarts, {logs.count('installed a snapshot')} "
        f"snapshots installed; {load}; seed {SEED}"
    )
    assert "Traceback" not in logs

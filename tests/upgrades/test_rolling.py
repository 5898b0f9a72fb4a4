"""Three servers and a client go to a pretended next version and back, under load.

That version has a new field, command and query, which work when the upgrade has ended. The campaign
also kills agents.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import closing, nullcontext, suppress
from pathlib import Path

import pytest

from registry.client import ApiError
from registry.server.leader import REAP_INTERVAL_SECONDS
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.agents.services import register
from support.loads.history_load import HistoryLoad, wait_for_equal_state
from support.loads.kv_load import RetryingClient
from support.runs.campaign import IS_LONG, size
from support.runs.seeds import seed_from
from support.upgrades.stored import answers_now, config_for, fill, level_of_state
from support.upgrades.versions import (
    NEW_QUERY,
    NEW_WRITES,
    NEXT_LEVEL,
    Version,
    assert_equal_stores,
    cluster_of,
    next_version,
    present_version,
    send,
)

pytestmark = [pytest.mark.slow, pytest.mark.fresh_interpreter]

ROUNDS = size(1, 3)
SEED = seed_from("REGISTRY_UPGRADE_SEED")

CONFIG = {
    "encrypt": "A" * 43 + "=",
    "restart_grace": "10m",  # no busy machine needs this long
    # A short log, so that the versions also send snapshots to each other.
    "raft_snapshot_threshold": 16,
    "raft_snapshot_interval": "200ms",
    "raft_trailing_logs": 4,
}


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

    def __init__(self, cluster: AgentCluster) -> None:
        self.cluster = cluster
        self.rng = random.Random(SEED)
        self.load = HistoryLoad(cluster.agents, "load/", self.rng)
        self.client = client = cluster.clients[0].client
        self.restarts = 0
        self.answers = fill(client)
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
            index = self.client.get("/v1/kv/watched").index
            value = b"%d" % self.restarts
            async with asyncio.TaskGroup() as group:
                for each in self.cluster.agents:
                    for mode in ("", "&stale"):
                        group.create_task(watch(each, mode, index, value))
                await asyncio.to_thread(self._change_services, agent)
                await self.load.progress()
                async with self.load.full_speed() if IS_LONG else nullcontext():
                    is_killed = IS_LONG and self.rng.random() < 0.25
                    end = agent.kill if is_killed else agent.stop_for_restart
                    assert not await asyncio.to_thread(end)
                version.install(agent)
                await asyncio.to_thread(self._start, agent)
                await asyncio.to_thread(agent.client.kv_put, "watched", value)
            assert version.is_run_by(agent)
            await asyncio.to_thread(self._check, agent)
            await asyncio.to_thread(assert_equal_stores, self.cluster.servers)
            if version.is_pretended and version.level < NEXT_LEVEL:
                await asyncio.to_thread(self._check_refusals, agent)

    def _change_services(self, agent: AgentProcess) -> None:
        names = self.services[agent.name]
        if len(names) > 1:
            agent.client.put(f"/v1/agent/service/deregister/{min(names)}")
            names.remove(min(names))
        for name in (f"a{self.restarts}", f"b{self.restarts}"):
            register(agent.client, name)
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
        client = agent.client
        names = self.services[agent.name]
        assert set(client.get("/v1/agent/services").json()) == names

        def is_in_catalog() -> bool:
            node = client.get(f"/v1/catalog/node/{agent.name}").json()
            return set(node["Services"]) - {"consul"} == names

        wait_until(is_in_catalog, f"the services of {agent.name} in the catalog")
        client.put(f"/v1/session/renew/{self.session}")
        assert answers_now(self.client, self.answers) == self.answers

    def _check_refusals(self, agent: AgentProcess) -> None:
        for name, request in NEW_WRITES:
            with pytest.raises(ApiError, match=f"is too old for {name}"):
                send(agent, request)
        try:  # a query changes nothing, so only the server that answers must know it
            assert send(agent, NEW_QUERY) is False
        except ApiError as error:
            assert "is too old for NextQuery" in str(error)  # noqa: PT017 - both are right

    def check_additions(self) -> None:
        for _, request in NEW_WRITES:
            assert send(self.cluster.clients[0], request)
        for agent in self.cluster.agents:
            assert send(agent, NEW_QUERY) is True
            (found,) = agent.client.get("/v1/catalog/service/kept?consistent").json()
            assert found["ServiceKeeper"] == "ann"


async def test_to_the_next_version_and_back(tmp_path: Path) -> None:
    old = present_version(tmp_path / "old")
    new = next_version(tmp_path / "new")
    held = new.held_at(old.level)
    route = [held, old] * ROUNDS + [held] * IS_LONG + [new]
    config = CONFIG | config_for(tmp_path)
    secrets = {"secrets": config.pop("secrets")}
    cluster = cluster_of(tmp_path, [old] * 4, config)
    for agent in cluster.agents:
        agent.write_config("30-secrets.json", secrets if agent in cluster.servers else {})
    with cluster:
        upgrade = Upgrade(cluster)
        load = upgrade.load
        async with load.running():
            for version in route:
                await upgrade.roll(version)
                level = version.level
                async with asyncio.timeout(2 * REAP_INTERVAL_SECONDS):  # the leader tries so often
                    while level_of_state(upgrade.client) != level:  # noqa: ASYNC110 - a process
                        await asyncio.sleep(1)
                for server in cluster.servers:
                    tags = server.client.get("/v1/agent/self").json()["Member"]["Tags"]
                    assert int(tags["ft_level"]) == level
            await asyncio.to_thread(upgrade.check_additions)
            await load.progress()
        assert not load.violations(upgrade.client)
        wait_for_equal_state(cluster.servers)
        assert_equal_stores(cluster.servers)
        assert "3 of 3 servers equal" in cluster.clients[0].run("operator", "compare")
    logs = "".join(agent.log_path.read_text() for agent in cluster.agents)
    print(
        f"\n{upgrade.restarts} restarts, {logs.count('installed a snapshot')} "
        f"snapshots installed; {load}; seed {SEED}"
    )
    assert "Traceback" not in logs

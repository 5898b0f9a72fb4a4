"""Three servers and a client go to a new version, back, and forward again, under load.

The pretended next version has a new field, command and query, which work once the upgrade is
finished. The campaign also starts from the real previous version, and kills agents. It
takes an installation by pip to the archive too, for which it needs `python3.11` on the path.
"""

import asyncio
import os
import random
import re
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack, closing, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from registry.client import ApiError, Client
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.agents.services import register
from support.loads.history_load import HistoryLoad, wait_for_equal_state
from support.loads.kv_load import RetryingClient
from support.log_engines.chosen_engine import skip_without
from support.log_engines.engines import running_engine
from support.runs.campaign import IS_LONG, size
from support.runs.seeds import seed_from
from support.upgrades.archive import built_archive
from support.upgrades.stored import answers_now, config_for, fill, level_of_state
from support.upgrades.versions import (
    NEW_QUERY,
    NEW_WRITES,
    PREVIOUS_VERSION,
    Version,
    assert_equal_stores,
    cluster_of,
    finish_upgrade,
    former_version,
    installed_by_pip,
    next_version,
    present_version,
    send,
    unpacked,
)

pytestmark = [pytest.mark.slow, pytest.mark.fresh_interpreter]

ROUNDS = size(1, 3)
SEED = seed_from("REGISTRY_UPGRADE_SEED")

CONFIG = {
    "enable_script_checks": True,
    "ui": True,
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

    def __init__(self, cluster: AgentCluster, secondary: Sequence[AgentProcess] = ()) -> None:
        """`secondary` has the agents of a second datacenter, its server first."""
        self.secondary = secondary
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

    async def run(self, old: Version, new: Version, rounds: int) -> None:
        """Upgrade and go back so many times, then upgrade and finish."""
        cluster = self.cluster
        async with self.load.running():
            for version in [new, old] * rounds + [new]:
                steps = (self._roll_secondary, self._roll)
                for roll in steps if version is new else reversed(steps):
                    await roll(version)
                assert level_of_state(self.client) == old.level
            for agent in [*self.secondary[:1], *cluster.clients]:
                await asyncio.to_thread(self._finish, agent)
                assert level_of_state(agent.client) == new.level
            await self.load.progress()
        assert not self.load.violations(self.client)
        self.client.put("/v1/release/promote/cart")  # this rollout has been running all the time
        assert self.client.get("/v1/appconfig/cart").json() == {"pool": 2}
        if new.is_pretended:
            self._check_additions()
        wait_for_equal_state(cluster.servers)
        assert_equal_stores(cluster.servers)
        print(compared := cluster.clients[0].run("operator", "compare"))
        assert "3 of 3 servers equal" in compared
        if old.level < new.level:
            self._check_no_way_back(old)
        logs = "".join(agent.log_path.read_text() for agent in (*cluster.agents, *self.secondary))
        snapshots = logs.count("installed a snapshot")
        print(f"\n{self.restarts} restarts, {snapshots} snapshots sent; {self.load}; seed {SEED}")
        assert "Traceback" not in logs

    async def _roll_secondary(self, version: Version) -> None:
        for agent in self.secondary:
            version.install(agent)
            assert not await asyncio.to_thread(agent.stop_for_restart)
            await asyncio.to_thread(agent.start)
            await asyncio.to_thread(self._check_secondary)

    def _check_secondary(self) -> None:
        """A new policy is copied to the other datacenter, and a write is forwarded to it."""
        name = f"p{self.rng.getrandbits(32)}"
        there = self.secondary[-1].client
        self.client.put("/v1/acl/policy", json_body={"Name": name})

        def has_both() -> bool:
            with suppress(ApiError):
                self.client.put(f"/v1/kv/{name}?dc=dc2", body=b"1")
                return bool(there.kv_get(name) and name in there.get("/v1/acl/policies").text)
            return False

        wait_until(has_both, "the policy and the key in dc2", seconds=90)

    def _check_no_way_back(self, old: Version) -> None:
        server = self.cluster.servers[0]
        old.install(server)
        said = self.cluster.clients[0].run("operator", "ok-to-stop", server.name, status=2)
        print(said)
        assert "the installed version cannot read" in said

    def _order(self, _version: Version) -> list[AgentProcess]:
        return self.rng.sample(self.cluster.agents, len(self.cluster.agents))

    def _install(self, version: Version, agent: AgentProcess) -> None:
        version.install(agent)

    def _stop(self, agent: AgentProcess) -> None:
        is_killed = IS_LONG and self.rng.random() < 0.25
        assert not (agent.kill if is_killed else agent.stop_for_restart)()

    def _finish(self, agent: AgentProcess) -> None:
        finish_upgrade(agent)

    async def _roll(self, version: Version) -> None:
        for agent in self._order(version):
            self.restarts += 1
            index = self.client.get("/v1/kv/watched").index
            value = b"%d" % self.restarts
            async with asyncio.TaskGroup() as group:
                for each in self.cluster.agents:
                    for mode in ("", "&stale"):
                        group.create_task(watch(each, mode, index, value))
                await asyncio.to_thread(self._change_services, agent)
                await asyncio.to_thread(self._install, version, agent)
                await self.load.progress()
                async with self.load.full_speed() if IS_LONG else nullcontext():
                    await asyncio.to_thread(self._stop, agent)
                await asyncio.to_thread(self._start, agent)
                await asyncio.to_thread(agent.client.kv_put, "watched", value)
            assert version.is_run_by(agent)
            await asyncio.to_thread(self._check, agent)
            await asyncio.to_thread(assert_equal_stores, self.cluster.servers)
            if version.is_pretended:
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
        if self.secondary:
            self._check_secondary()

    def _check_refusals(self, agent: AgentProcess) -> None:
        for name, request in NEW_WRITES:
            with pytest.raises(ApiError, match=f"{name}.* operator finish-upgrade"):
                send(agent, request)
        try:  # a query changes nothing, so only the server that answers must know it
            assert send(agent, NEW_QUERY) is False
        except ApiError as error:
            assert "is too old for NextQuery" in str(error)  # noqa: PT017 - both are right

    def _check_additions(self) -> None:
        for _, request in NEW_WRITES:
            assert send(self.cluster.clients[0], request)
        for agent in self.cluster.agents:
            assert send(agent, NEW_QUERY) is True
            (found,) = agent.client.get("/v1/catalog/service/kept?consistent").json()
            assert found["ServiceKeeper"] == "ann"


def run_linked(agent: AgentProcess, *words: str, build: Path = Path("current")) -> tuple[int, str]:
    """Run a command of the build behind the agent's link. Returns its status and its output."""
    command = [agent.root / build / "bin/registry", *words]
    environment = os.environ | {"REGISTRY_HTTP_ADDR": agent.http_address}
    done = subprocess.run(
        command, cwd=agent.root, env=environment, capture_output=True, text=True, check=False
    )
    return done.returncode, done.stdout + done.stderr


def repeat_until_yes(agent: AgentProcess, *words: str) -> None:
    said = [""]

    def says_yes() -> bool:
        status, said[0] = run_linked(agent, *words)
        print(f"{agent.name}: {said[0]}", end="")
        return status == 0

    wait_until(says_yes, lambda: f"a yes from {words}: {said[0]}", seconds=90)


class UpgradeByTheManual(Upgrade):
    """Takes the steps of `upgrade.md` in their order, with the commands of the linked build."""

    def _order(self, version: Version) -> list[AgentProcess]:
        is_back = version.level == level_of_state(self.client)
        return self.cluster.agents[:: -1 if is_back else 1]

    def _install(self, version: Version, agent: AgentProcess) -> None:
        status, said = run_linked(agent, "validate", str(agent.config_dir), build=version.site)
        assert status == 0, said
        version.install(agent)
        repeat_until_yes(agent, "operator", "ok-to-stop", agent.name)

    def _stop(self, agent: AgentProcess) -> None:
        assert not agent.stop_for_restart()

    def _finish(self, agent: AgentProcess) -> None:
        repeat_until_yes(agent, "operator", "finish-upgrade")


def primary_of(root: Path, version: Version, arguments: Sequence[str] = ()) -> AgentCluster:
    config = CONFIG | config_for(root)
    secrets = {"server": True, "secrets": config.pop("secrets")}  # `validate` sees no flags
    cluster = cluster_of(root, [version] * 4, config, arguments)
    for server in cluster.servers:
        server.write_config("30-secrets.json", secrets)
    return cluster


def secondary_of(root: Path, version: Version, primary: AgentCluster) -> AgentCluster:
    acl: Any = config_for(root)["acl"]
    acl["tokens"]["replication"] = acl["tokens"].pop("master")
    config = CONFIG | {"acl": acl, "datacenter": "dc2", "primary_datacenter": "dc1"}
    joins = [f"-retry-join-wan={it.address}:{it.ports['serf_wan']}" for it in primary.servers]
    return cluster_of(root / "dc2", [version] * 2, config, joins)


def wait_until_ok_to_stop(client: Client, node: str) -> None:
    ask = partial(client.get, "/v1/operator/ok-to-stop", {"node": node}, accept=(200, 409))
    wait_until(lambda: ask().status == 200, lambda: f"a yes, but got {ask().text}", seconds=60)


async def test_to_the_next_version_and_back(tmp_path: Path) -> None:
    old = present_version(tmp_path / "old")
    with primary_of(tmp_path, old) as cluster:
        await Upgrade(cluster).run(old, next_version(tmp_path / "new"), ROUNDS)


@pytest.mark.campaign
@pytest.mark.parametrize("setup", ["raft", "postgres", "two datacenters"])
def test_from_the_previous_version_and_back(tmp_path: Path, setup: str) -> None:
    old = former_version(tmp_path / "old", PREVIOUS_VERSION)
    with ExitStack() as stack:
        arguments: Sequence[str] = ()
        if setup == "postgres":
            skip_without(setup)
            arguments = stack.enter_context(running_engine(setup)).founding_arguments
        cluster = stack.enter_context(primary_of(tmp_path, old, arguments))
        secondary = []
        if setup == "two datacenters":
            secondary = stack.enter_context(secondary_of(tmp_path, old, cluster)).agents
        asyncio.run(Upgrade(cluster, secondary).run(old, present_version(tmp_path / "new"), 1))


@pytest.mark.campaign
@pytest.mark.timeout(1800)
def test_from_pip_to_the_archive_and_back(tmp_path: Path) -> None:
    old = installed_by_pip(tmp_path / "old", PREVIOUS_VERSION, "python3.14")
    new = unpacked(built_archive(tmp_path / "dist"), tmp_path / "new")
    with primary_of(tmp_path, old) as cluster:
        asyncio.run(UpgradeByTheManual(cluster).run(old, new, 1))
        # Only the link was the reason for the refusal.
        server = cluster.servers[0]
        new.install(server)
        repeat_until_yes(server, "operator", "ok-to-stop", server.name)


def use_everything(agent: AgentProcess, app: str) -> None:
    """Use each part that imports late or starts a helper, with the commands of the linked build."""

    def run(*words: str, status: int = 0) -> str:
        ended_with, said = run_linked(agent, *words)
        assert ended_with == status, (words, said)
        return said

    client = agent.client
    file = agent.root / app / app / "default.yaml"
    file.parent.mkdir(parents=True)
    for pool in (1, 2):
        file.write_text(f"pool: {pool}")
        run("release", "plan", f"-repository={app}", app, status=2)  # it has changes
        run("release", "apply", "-m=test", f"-repository={app}", app)
    run("release", "rollback", "-m=test", app)
    run("release", "set", "-m=test", "-now", app, "rate=3")
    run("snapshot", "save", f"{app}.snap")
    run("snapshot", "restore", f"{app}.snap")
    assert client.get(f"/v1/appconfig/{app}?consistent").json() == {"pool": 1, "rate": 3}
    assert "locked" in run("lock", app, "echo locked")
    (script,) = re.findall(r'<script[^>]* src="[^"]*(assets/[^"]+)"', client.get("/ui/").text)
    assert client.get(f"/ui/{script}").body
    check = {"Name": app, "Args": ["true"], "Interval": "1s"}
    client.put("/v1/agent/check/register", json_body=check)
    checks = partial(client.get, "/v1/agent/checks")
    wait_until(lambda: checks().json()[app]["Status"] == "passing", "a passing script")


@pytest.mark.campaign
def test_every_command_works_between_the_move_of_the_link_and_the_restart(tmp_path: Path) -> None:
    old = former_version(tmp_path / "old", PREVIOUS_VERSION)
    new = present_version(tmp_path / "new")
    with primary_of(tmp_path, old) as cluster:
        client = cluster.clients[0].client
        for number, version in enumerate((new, old, new)):
            client.kv_put(f"round/{number}", b"")
            for agent in cluster.agents:
                version.install(agent)
            for agent in (cluster.leader(), *cluster.clients):
                use_everything(agent, f"{agent.name}-{number}")
            for agent in cluster.agents:
                wait_until_ok_to_stop(client, agent.name)
                assert not agent.stop_for_restart()
                assert version.is_run_by(agent.start())
        assert len(client.get("/v1/kv/round/?keys&consistent").json()) == 3
        wait_for_equal_state(cluster.servers)
        assert_equal_stores(cluster.servers)

"""The data of the versions before 0.12 opens: on all servers at once, and as snapshots."""

import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock, patch

import pytest

from registry.client import ApiError, Client
from registry.errors import NoLeader
from registry.server.writes.levels import FeatureLevels
from registry.state.backup.dump import STATE_STOP
from registry.state.backup.rows import RowReader
from registry.state.cluster import CreateIdentity
from registry.state.kv import KvSet
from registry.state.level import FEATURE_LEVEL, WRITING_LEVEL, FinishUpgrade, RaiseLevel
from registry.state.machine import SCHEMA
from registry.storage.keys import STATE
from registry.storage.memory import MemoryStore
from registry.testing.agent_cluster import AgentCluster
from registry.testing.agent_thread import agent_thread
from registry.testing.process import AgentProcess, wait_until
from support.agents.state import Replica
from support.inputs.release_api import resume, rollback
from support.loads.history_load import wait_for_equal_state
from support.plugins.packages import REPOSITORY
from support.upgrades.stored import (
    DIRECTORY,
    answers_now,
    config_for,
    fill,
    level_of_state,
    recorded_in,
    server_in,
)
from support.upgrades.versions import (
    FORMER_VERSIONS,
    Version,
    assert_equal_stores,
    cluster_of,
    finish_upgrade,
    former_version,
    present_version,
    with_plugin,
)

VERSIONS = recorded_in(DIRECTORY)
OF_CONSUL = REPOSITORY / "tests/unit/features/from_consul/testdata/consul-1.8.4.snap"


@pytest.mark.parametrize("applied", [0, 1, 2, 3])
def test_a_follower_applies_the_entries_that_an_old_version_has_left(applied: int) -> None:
    leader = Replica()
    leader.apply_all([RaiseLevel(to=3), KvSet(key=b"a"), FinishUpgrade(to=4), KvSet(key=b"b")])
    Replica(store := MemoryStore()).machine.apply(leader.log[:applied])
    restarted = Replica(store)
    restarted.machine.apply(leader.log)
    assert restarted.checksum() == leader.checksum()


@pytest.mark.parametrize(
    ("name", "way_back"),
    [("0.11.0", "version 0.12, but no further"), ("0.14.0", "the old version")],
)
def test_status_promises_only_the_way_back_that_exists(
    tmp_path: Path, name: str, way_back: str
) -> None:
    VERSIONS[name].write_directory(tmp_path / "data")
    with server_in(tmp_path) as agent:
        agent.client.kv_put("later", b"1")
        findings = partial(agent.client.get, "/v1/operator/findings")
        wait_until(lambda: b"go back to" in findings().body, "the note on the upgrade")
        assert f"go back to {way_back}." in findings().body.decode()


def test_an_old_snapshot_is_restored_while_an_upgrade_is_open(tmp_path: Path) -> None:
    VERSIONS["0.14.0"].write_directory(tmp_path / "data")
    with server_in(tmp_path) as agent:
        agent.client.kv_put("later", b"1")
        agent.client.put("/v1/snapshot", body=VERSIONS["0.9.0"].archive())
        assert agent.client.get("/v1/kv/later", accept=(404,)).status == 404
        wait_until(lambda: level_of_state(agent.client) == 6, "the cluster's level")


@pytest.mark.parametrize(("name", "is_refused"), [("0.11.0", True), ("0.12.0", False)])
def test_an_old_snapshot_needs_servers_that_have_its_rules(
    tmp_path: Path, name: str, is_refused: bool
) -> None:
    with patch("registry.state.level.FEATURE_LEVEL", 6), server_in(tmp_path) as agent:
        with (
            pytest.raises(ApiError, match=r"before version 0\.12") if is_refused else nullcontext()
        ):
            agent.client.put("/v1/snapshot", body=VERSIONS[name].archive())
        found = agent.client.get("/v1/kv/app/txn", accept=(200, 404))
        assert found.status == (404 if is_refused else 200)


@contextmanager
def just_after_restoring_consul(client: Client) -> Iterator[None]:
    """In this block, the leader does not raise the level of the restored state."""
    wait_until(lambda: level_of_state(client) == FEATURE_LEVEL, "the new cluster's level")
    with patch.object(FeatureLevels, "establish", AsyncMock()):
        client.put("/v1/snapshot", body=OF_CONSUL.read_bytes())
        yield


def test_a_server_starts_again_if_it_stopped_just_after_restoring_consul(tmp_path: Path) -> None:
    server = partial(agent_thread, arguments=("-server", "-bootstrap"), data_dir=tmp_path / "data")
    with server() as agent, just_after_restoring_consul(agent.client):
        assert level_of_state(agent.client) == 1
    with server() as agent:
        wait_until(lambda: level_of_state(agent.client) == FEATURE_LEVEL, "the cluster's level")


def test_a_snapshot_from_just_after_restoring_consul_is_not_old(tmp_path: Path) -> None:
    with agent_thread(arguments=("-server", "-bootstrap"), data_dir=tmp_path / "data") as agent:
        with just_after_restoring_consul(agent.client):
            saved = agent.client.get("/v1/snapshot").body
            assert level_of_state(agent.client) == 1
        agent.client.put("/v1/snapshot", body=saved)
        wait_until(lambda: level_of_state(agent.client) == FEATURE_LEVEL, "the cluster's level")


def test_the_snapshot_of_a_cluster_that_never_had_a_level_is_old() -> None:
    Replica(store := MemoryStore()).apply_all([CreateIdentity(id="cluster")])
    rows = RowReader(SCHEMA.modules)
    list(rows.validate_rows(store.scan(STATE, STATE_STOP)))
    assert rows.has_old_level


@pytest.mark.parametrize(
    ("other", "is_raised"), [(3, False), (4, True), (None, True)], ids=["0.11", "0.12", "down"]
)
async def test_only_a_running_old_server_keeps_the_level_low(
    other: int | None, is_raised: bool
) -> None:
    replica = Replica()
    replica.apply_all([RaiseLevel(to=3), CreateIdentity(id="cluster")])
    consensus = Mock(read_barrier=AsyncMock(), name_of=str.upper)
    consensus.configuration.servers = [Mock(id="own"), Mock(id="other")]
    peers = Mock(level_of=AsyncMock(return_value=other))
    levels = FeatureLevels(consensus, replica.machine, Mock(), peers, Mock(node_id="own"))
    submit = AsyncMock(side_effect=lambda command: replica.apply_all([command]))
    with nullcontext() if is_raised else pytest.raises(NoLeader, match="still runs on OTHER; stop"):
        await levels.reach_writing_level(submit)
    assert replica.machine.cluster_level == (4 if is_raised else 3)
    assert levels.has_writing_level == is_raised


def restart(cluster: AgentCluster, agent: AgentProcess, version: Version) -> None:
    if agent.is_running:
        assert not agent.stop_for_restart()
    version.install(agent)
    cluster.start()


PLUGIN = """
from registry.hooks import hookimpl
from registry.plugin_api import Rule

@hookimpl
def registry_permissions():
    return [Rule("key", "write", prefix="config/"), Rule("secret", "read")]

@hookimpl
async def registry_start(context):
    made = await context.api.releases.set_secrets("vaulted", {"key": "k"}, version="v1")
    (held, *_) = await context.api.releases.history("harmed")
    print(f"plugin: release={made.release} held={held.is_held}", flush=True)
"""


def push(client: Client, app: str, price: int, **fields: object) -> Any:
    body = {"Files": {f"{app}/default.yaml": f"price: {price}"}, "Repository": app, **fields}
    return client.put("/v1/release/apply", json_body=body).json()


def hold_a_rollout(client: Client, app: str) -> None:
    """One release harms an instance, so that the next release waits for that instance."""

    def follow(node: str, status: str) -> None:
        check = {"Name": "up", "ServiceID": app, "Status": status}
        body = {"Node": node, "Address": "192.0.2.3", "Service": {"Service": app}, "Check": check}
        client.put("/v1/catalog/register", json_body=body)
        client.put(f"/v1/appconfig/{app}/running", json_body={"Instance": app, "Node": node})

    rollout = partial(client.get, f"/v1/release/rollout/{app}")
    push(client, app, 1)
    follow("n1", "passing")
    push(client, app, 2, Rollout={"Grace": "1ms"})
    wait_until(lambda: rollout().json()["Taken"], "the first instance")
    follow("n1", "critical")
    wait_until(lambda: rollout().json()["State"] == "failed", "the rollback")
    follow("n2", "passing")
    push(client, app, 3)


def old_cluster(root: Path, version: Version) -> AgentCluster:
    """Three servers and a client agent."""
    config = config_for(root) | {"restart_grace": "10m"}
    secrets = {"secrets": config.pop("secrets")}
    cluster = cluster_of(root, [version] * 4, config)
    for server in cluster.servers:
        server.write_config("30-secrets.json", secrets)
    return cluster


def assert_healthy(cluster: AgentCluster) -> None:
    wait_for_equal_state(cluster.servers)
    assert_equal_stores(cluster.servers)
    assert not [it.name for it in cluster.agents if "Traceback" in it.log_path.read_text()]


@pytest.mark.slow
@pytest.mark.fresh_interpreter
@pytest.mark.parametrize(
    ("names", "is_killed"),
    [(["0.9.0"], True), (["0.9.1"], False), (["0.11.0", "0.12.0"], True)],
    ids=["0.9.0-killed", "0.9.1-stopped", "unfinished-upgrade"],
)
def test_a_stopped_cluster_opens_whole(tmp_path: Path, names: list[str], is_killed: bool) -> None:
    """One server is down from the start, so the leader sends it the old entries."""
    first, *unfinished = (former_version(tmp_path / it, it) for it in names)
    with old_cluster(tmp_path, first) as cluster:
        (agent,) = cluster.clients
        late = next(each for each in cluster.servers if each is not cluster.leader())
        late.kill()
        answers = fill(agent.client)
        del answers["release/repositories"]
        hold_a_rollout(agent.client, "harmed")
        for version in *unfinished, present_version(tmp_path / "present"):
            for each in reversed(cluster.running):
                each.kill() if is_killed else each.stop_for_restart()
            for each in cluster.agents:
                version.install(each)
            cluster.start()
        agent.client.kv_put("new", b"1")
        assert level_of_state(agent.client) == WRITING_LEVEL
        assert answers_now(agent.client, answers) == answers
        agent.client.put("/v1/release/promote/cart")
        assert agent.client.get("/v1/appconfig/cart?consistent").json() == {"pool": 2}
        assert_healthy(cluster)


@pytest.mark.slow
@pytest.mark.campaign
@pytest.mark.fresh_interpreter
def test_a_cluster_from_0_11_keeps_its_releases_and_takes_a_blank_server(tmp_path: Path) -> None:
    names = [name for name, (_, level) in FORMER_VERSIONS.items() if level >= 3]
    oldest, *later = (former_version(tmp_path / it, it) for it in names)
    present = present_version(tmp_path / "present")
    with old_cluster(tmp_path, oldest) as cluster:
        (agent,) = cluster.clients
        client = agent.client
        first, second, _ = cluster.servers

        def plugin_report(version: Version) -> str:
            def reports() -> list[str]:
                return re.findall(r"plugin: (release=\d+ held=\w+)", agent.log_path.read_text())

            before = len(reports())
            restart(cluster, agent, with_plugin(version, PLUGIN))
            wait_until(lambda: len(reports()) > before, agent.log_tail)
            return reports()[-1]

        answers = fill(client)
        del answers["release/repositories"]
        hold_a_rollout(client, "harmed")
        for app, price in ("vaulted", 1), ("paused", 1), ("paused", 2):
            push(client, app, price)
        client.put("/v1/release/apply", json_body=rollback("paused"))
        report = plugin_report(oldest)
        assert report.endswith("held=True")

        for version in *later, present:
            wait_for_equal_state(cluster.servers)
            for each in cluster.agents:
                restart(cluster, each, version)
            finish_upgrade(first)

        # The log still begins with the entries of 0.11. The blank server applies them.
        second.stop()
        first.run("force-leave", second.name)
        wait_until(lambda: len(client.get("/v1/status/peers").json()) == 2, "the removal")
        shutil.rmtree(second.data_dir)
        cluster.start()
        wait_until(lambda: len(client.get("/v1/status/peers").json()) == 3, "a vote", seconds=90)

        assert answers_now(client, answers) == answers
        assert plugin_report(present) == report  # the plugin's release is not made again
        push(client, "paused", 2, Only=["paused"])
        client.put("/v1/release/apply", json_body=resume("paused"), accept=(409,))
        for app in "harmed", "paused":
            assert client.get(f"/v1/appconfig/{app}?consistent").json() == {"price": 1}
        client.put("/v1/release/promote/cart")
        assert client.get("/v1/appconfig/cart?consistent").json() == {"pool": 2}
        assert_healthy(cluster)
        assert "3 of 3 servers equal" in first.run("operator", "compare")

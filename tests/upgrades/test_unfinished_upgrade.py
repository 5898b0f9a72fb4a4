"""A server refuses a cluster whose upgrade to 0.12 is open, and its log entries and snapshots."""

import re
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock, patch

import pytest

from registry.client import ApiError, Client
from registry.errors import OtherFormat
from registry.server.cluster.unfinished_upgrade import refuse_unfinished_upgrade
from registry.server.writing.levels import FeatureLevels
from registry.state.backup.dump import STATE_STOP
from registry.state.backup.rows import RowReader
from registry.state.cluster import CreateIdentity
from registry.state.kv import KvSet
from registry.state.level import FEATURE_LEVEL, UNFINISHED_UPGRADE, FinishUpgrade, RaiseLevel
from registry.state.machine import SCHEMA
from registry.storage.keys import STATE
from registry.storage.memory import MemoryStore
from registry.storage.rocks import RocksStore
from registry.testing.agent_cluster import AgentCluster
from registry.testing.agent_thread import agent_thread
from registry.testing.process import AgentProcess, wait_until
from support.access.guarded import guarded_agent
from support.agents.state import Replica
from support.inputs.release_api import resume, rollback
from support.loads.history_load import wait_for_equal_state
from support.plugins.packages import REPOSITORY
from support.upgrades.open_upgrade import accepting_level, founded_at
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


def rows_in(data_dir: Path) -> dict[bytes, bytes]:
    with closing(RocksStore.open(data_dir / "store", read_only=True)) as store:
        return dict(store.scan(b""))


@pytest.mark.slow
def test_a_single_server_is_refused_with_its_store_unchanged(tmp_path: Path) -> None:
    agent = AgentProcess(tmp_path, config=config_for(tmp_path))
    VERSIONS["0.11.0"].write_directory(agent.data_dir)
    before = rows_in(agent.data_dir)
    printed = agent.run("agent", "-server", f"-config-dir={agent.config_dir}", status=1)
    assert "`registry operator finish-upgrade`" in printed
    assert printed.rstrip().endswith(UNFINISHED_UPGRADE)
    assert "Traceback" not in printed
    assert rows_in(agent.data_dir) == before


def test_an_older_snapshot_is_refused_with_the_way_to_convert_it(tmp_path: Path) -> None:
    with server_in(tmp_path) as agent:
        agent.client.kv_put("kept", b"1")
        with pytest.raises(ApiError, match=r"version 0\.12.*finish-upgrade.*save a new snapshot"):
            agent.client.put("/v1/snapshot", body=VERSIONS["0.11.0"].archive())
        assert agent.client.get("/v1/kv/kept?raw").body == b"1"


@pytest.mark.parametrize("applied", [0, 1, 2, 3])
def test_a_server_stops_at_a_command_from_before_the_finish(applied: int) -> None:
    """The previous version has applied the first entries. The finish itself is no obstacle."""
    leader = Replica()
    behind = Replica(store := MemoryStore())
    with accepting_level(3):
        leader.apply_all([RaiseLevel(to=3), KvSet(key=b"a"), FinishUpgrade(to=4), KvSet(key=b"b")])
        behind.machine.apply(leader.log[:applied])
    restarted = Replica(store)
    expected = (behind if applied < 2 else leader).checksum()
    with pytest.raises(OtherFormat, match=r"run 0\.12") if applied < 2 else nullcontext():
        restarted.machine.apply(leader.log)
    assert restarted.checksum() == expected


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
    assert rows.is_too_old


@pytest.mark.parametrize("is_finished", [True, False])
async def test_the_leader_decides_for_a_server_with_a_low_level(is_finished: bool) -> None:
    """The server has not seen the finish, because it was down or is replaying the log."""
    behind = Replica()
    with accepting_level(3):
        behind.apply_all([RaiseLevel(to=3), CreateIdentity(id="cluster")])
    consensus = Mock(server_id="own", leader_id="other", term=1)
    consensus.wait_for_leader = AsyncMock(return_value="other")
    peers = Mock(ask=AsyncMock(return_value=FEATURE_LEVEL if is_finished else 3))
    with nullcontext() if is_finished else pytest.raises(OtherFormat, match="finish-upgrade"):
        await refuse_unfinished_upgrade(behind.machine, consensus, peers, AsyncMock())


async def test_a_leader_writes_nothing_in_a_cluster_that_it_refuses() -> None:
    with founded_at(3):
        async with guarded_agent(acl={"enabled": False}) as agent:
            with accepting_level(4):
                assert "finish-upgrade" in (await agent.send("PUT kv/a")).text
            assert await agent.status("GET kv/a") == 404


def assert_refuses(server: AgentProcess, remedy: str) -> None:
    server.start(wait=False)
    assert server.process is not None
    assert server.process.wait(60) == 1
    assert remedy in server.log_tail()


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


@pytest.mark.slow
@pytest.mark.campaign
@pytest.mark.fresh_interpreter
def test_a_cluster_from_0_11_keeps_its_releases_and_takes_a_blank_server(tmp_path: Path) -> None:
    oldest, following, *later = (former_version(tmp_path / it, it) for it in FORMER_VERSIONS)
    present = present_version(tmp_path / "present")
    config = config_for(tmp_path) | {"restart_grace": "10m"}
    secrets = {"secrets": config.pop("secrets")}
    cluster = cluster_of(tmp_path, [oldest] * 4, config)
    for server in cluster.servers:
        server.write_config("30-secrets.json", secrets)
    with cluster:
        (agent,) = cluster.clients
        client = agent.client
        first, second, late = cluster.servers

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

        for each in cluster.agents:
            restart(cluster, each, following)
        assert not late.stop_for_restart()
        present.install(late)
        assert_refuses(late, "finish-upgrade")
        restart(cluster, late, following)
        finish_upgrade(first)
        for version in *later, present:
            wait_for_equal_state(cluster.servers)
            for each in cluster.agents:
                restart(cluster, each, version)
            finish_upgrade(first)

        # The log still begins with the entries of 0.11. Follow the advice of the blank server.
        second.stop()
        first.run("force-leave", second.name)
        wait_until(lambda: len(client.get("/v1/status/peers").json()) == 2, "the removal")
        shutil.rmtree(second.data_dir)
        assert_refuses(second, "raft_snapshot_threshold = 1 and raft_trailing_logs = 1")
        for each in first, late:
            each.write_config("50.json", {"raft_snapshot_threshold": 1, "raft_trailing_logs": 1})
            assert not each.stop_for_restart()
            each.start()
        wait_until(
            lambda: all("compacted the log" in it.log_path.read_text() for it in (first, late)),
            "shorter logs",
            seconds=120,
        )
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
        wait_for_equal_state(cluster.servers)
        assert_equal_stores(cluster.servers)
        assert "3 of 3 servers equal" in first.run("operator", "compare")
        assert not [it.name for it in cluster.agents if "Traceback" in it.log_path.read_text()]

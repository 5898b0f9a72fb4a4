"""A server refuses a cluster whose upgrade from 0.9 is open, but none that only looks so."""

from __future__ import annotations

import shutil
from contextlib import closing, nullcontext
from functools import partial
from itertools import product
from pathlib import Path
from unittest.mock import AsyncMock, Mock, patch

import pytest

from registry.errors import OtherFormat
from registry.server.cluster.unfinished_upgrade import refuse_unfinished_upgrade
from registry.server.writing.levels import FeatureLevels
from registry.state.cluster import CreateIdentity
from registry.state.level import FEATURE_LEVEL, UNFINISHED_UPGRADE, RaiseLevel
from registry.storage.rocks import RocksStore
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.access.guarded import guarded_agent
from support.agents.state import Replica
from support.loads.history_load import wait_for_equal_state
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
    former_version,
    present_version,
)

VERSIONS = recorded_in(DIRECTORY)


def rows_in(data_dir: Path) -> dict[bytes, bytes]:
    with closing(RocksStore.open(data_dir / "store", read_only=True)) as store:
        return dict(store.scan(b""))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["0.9.0", "0.9.1"])
def test_a_single_server_is_refused_with_its_store_unchanged(tmp_path: Path, name: str) -> None:
    agent = AgentProcess(tmp_path, config=config_for(tmp_path))
    VERSIONS[name].write_directory(agent.data_dir)
    before = rows_in(agent.data_dir)
    printed = agent.run("agent", "-server", f"-config-dir={agent.config_dir}", status=1)
    assert "`registry operator finish-upgrade`" in printed
    assert printed.rstrip().endswith(UNFINISHED_UPGRADE)
    assert "Traceback" not in printed
    assert rows_in(agent.data_dir) == before


def test_a_server_starts_again_if_it_stopped_just_after_an_old_restore(tmp_path: Path) -> None:
    with server_in(tmp_path) as agent, patch.object(FeatureLevels, "establish", AsyncMock()):
        agent.client.put("/v1/snapshot", body=VERSIONS["0.9.0"].archive())
        assert level_of_state(agent.client) == 1
    with server_in(tmp_path) as agent:
        wait_until(lambda: level_of_state(agent.client) == FEATURE_LEVEL, "the cluster's level")


@pytest.mark.parametrize("is_finished", [True, False])
async def test_the_leader_decides_for_a_server_with_a_low_level(is_finished: bool) -> None:
    """The server has not seen the finish, because it was down or is replaying the log."""
    behind = Replica()
    behind.apply_all([RaiseLevel(to=2), CreateIdentity(id="cluster")])
    consensus = Mock(server_id="own", leader_id="other", term=1)
    consensus.wait_for_leader = AsyncMock(return_value="other")
    peers = Mock(ask=AsyncMock(return_value=FEATURE_LEVEL if is_finished else 2))
    with nullcontext() if is_finished else pytest.raises(OtherFormat, match="finish-upgrade"):
        await refuse_unfinished_upgrade(behind.machine, consensus, peers, AsyncMock())


async def test_a_leader_writes_nothing_in_a_cluster_that_it_refuses() -> None:
    with founded_at(2):
        async with guarded_agent(acl={"enabled": False}) as agent:
            with accepting_level(3):
                assert "finish-upgrade" in (await agent.send("PUT kv/a")).text
            assert await agent.status("GET kv/a") == 404


def assert_refuses(server: AgentProcess) -> None:
    server.start(wait=False)
    assert server.process is not None
    assert server.process.wait(60) == 1
    assert UNFINISHED_UPGRADE in server.log_tail()


def restart(cluster: AgentCluster, agent: AgentProcess, version: Version) -> None:
    if agent.is_running:
        assert not agent.stop_for_restart()
    version.install(agent)
    cluster.start()


@pytest.mark.slow
@pytest.mark.campaign
@pytest.mark.fresh_interpreter
def test_a_cluster_from_0_9_1_takes_each_upgrade_and_takes_a_blank_server(tmp_path: Path) -> None:
    """The log is not compacted, so the blank server applies the entries of all four versions."""
    oldest, older, previous = (former_version(tmp_path / it, it) for it in FORMER_VERSIONS)
    present = present_version(tmp_path / "present")
    config = config_for(tmp_path) | {"restart_grace": "10m"}
    secrets = {"secrets": config.pop("secrets")}
    cluster = cluster_of(tmp_path, [oldest] * 4, config)
    for server in cluster.servers:
        server.write_config("30-secrets.json", secrets)
    with cluster:
        client = cluster.clients[0].client
        answers = fill(client)
        first, second, late = cluster.servers

        for version in (oldest, older):
            for agent in cluster.agents if version is older else ():
                restart(cluster, agent, version)
            assert not late.stop_for_restart()
            present.install(late)
            assert_refuses(late)
            restart(cluster, late, version)

        # This server misses the finish, and returns with the present version.
        assert not late.stop_for_restart()
        finish = partial(client.put, "/v1/operator/finish-upgrade?force", accept=(200, 409, 500))
        wait_until(lambda: finish().status == 200, lambda: finish().text, seconds=60)
        others = product((previous, present), (first, second, *cluster.clients))
        for version, agent in ((present, late), *others):
            restart(cluster, agent, version)
            client.kv_put(f"after/{version.site.name}/{agent.name}", b"1")

        second.stop()
        first.run("force-leave", second.name)
        wait_until(lambda: len(client.get("/v1/status/peers").json()) == 2, "the removal")
        shutil.rmtree(second.data_dir)
        cluster.start()
        wait_until(lambda: len(client.get("/v1/status/peers").json()) == 3, "a vote", seconds=90)

        assert answers_now(client, answers) == answers
        client.put("/v1/release/promote/cart")
        assert client.get("/v1/appconfig/cart?consistent").json() == {"pool": 2}
        wait_for_equal_state(cluster.servers)
        assert_equal_stores(cluster.servers)
        assert "3 of 3 servers equal" in first.run("operator", "compare")
        assert "installed a snapshot" not in second.log_path.read_text()
        assert not [it.name for it in cluster.agents if "Traceback" in it.log_path.read_text()]

"""Servers on a real engine that loses acknowledged writes."""

import shutil
from contextlib import suppress
from pathlib import Path

import pytest

from registry.client import ApiError
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.loads.history_load import wait_for_equal_state
from support.log_engines.chosen_engine import skip_without
from support.log_engines.engines import running_engine

pytestmark = [pytest.mark.fresh_interpreter, pytest.mark.essential]

CONFIG = {"performance": {"raft_multiplier": 1, "rpc_hold_timeout": "60s"}}
KEYS = [f"lost/{number:02}" for number in range(20)]


def write_keys(server: AgentProcess) -> None:
    for key in KEYS:
        server.client.put(f"/v1/kv/{key}", body=b"1", timeout=60)


def has(server: AgentProcess, key: str) -> bool:
    with suppress(ApiError):
        return bool(server.client.get(f"/v1/kv/{key}?stale").json())
    return False


def assert_repaired(cluster: AgentCluster, asked: AgentProcess) -> None:
    """A write before the repair could meet the leader that resigns for it, and fail."""
    wait_until(
        lambda: any(
            "appended entries again" in each.log_path.read_text() for each in cluster.servers
        ),
        "the repair",
        seconds=60,
    )
    assert asked.client.get("/v1/kv/lost/?keys&consistent", timeout=60).json() == KEYS
    asked.client.put("/v1/kv/after", body=b"1", timeout=60)
    wait_for_equal_state(cluster.running)


def test_a_promoted_standby_gets_the_writes_that_it_lacks(tmp_path: Path) -> None:
    """One server lacks them too, and the leader dies with the primary."""
    skip_without("postgres")
    with running_engine("postgres") as engine:
        old = engine.server
        new = old.standby(tmp_path / "standby", is_synchronous=False)
        arguments = engine.founding_arguments_with(url=engine.testing.url_of(old, new))
        with new, AgentCluster(tmp_path, config=CONFIG, server_arguments=arguments) as cluster:
            leader = cluster.leader()
            (late, holder) = cluster.followers()
            leader.client.kv_put("before", b"1")
            wait_until(lambda: has(late, "before"), "a follower with a key")
            late.kill()
            old.wait_for(new)
            new.stop()
            write_keys(leader)
            wait_until(lambda: has(holder, KEYS[-1]), "a follower with all keys")
            old.stop(crash=True)
            leader.kill()
            new.promote()
            late.start(wait=False)
            wait_until(late.is_ready, "the server that lacks the writes", seconds=60)
            assert_repaired(cluster, late)


@pytest.mark.parametrize("by", ["reload", "restart"])
def test_servers_move_to_a_restored_dump_one_by_one(tmp_path: Path, by: str) -> None:
    def configure(server: AgentProcess, url: str) -> None:
        server.write_config("20-engine.json", {"plugins": {"settings": {"postgres": {"url": url}}}})

    def move(server: AgentProcess) -> None:
        configure(server, engine.testing.url_of(engine.server, database="copy"))
        if by == "reload":
            server.client.put("/v1/agent/reload")
            wait_until(lambda: "uses the reloaded settings" in server.log_path.read_text(), by)
        else:
            server.stop()
            server.start()

    skip_without("postgres")
    with running_engine("postgres") as engine:
        arguments = [each for each in engine.founding_arguments if "-config-file" not in each]
        cluster = AgentCluster(tmp_path, servers=2, config=CONFIG, arguments=arguments)
        for server in cluster.servers:
            configure(server, engine.server.url)
        with cluster:
            leader = cluster.leader()
            (follower,) = cluster.followers()
            engine.server.sql("CREATE DATABASE copy")
            engine.server.sql(engine.server.dump(), "copy")
            move(follower)
            write_keys(leader)
            wait_until(lambda: has(follower, KEYS[-1]), "a follower with all keys")
            move(leader)
            assert_repaired(cluster, follower)


def test_an_emptied_etcd_is_filled_again(tmp_path: Path) -> None:
    skip_without("etcd")
    with running_engine("etcd") as engine:
        arguments = engine.founding_arguments
        with AgentCluster(
            tmp_path, servers=2, config=CONFIG, server_arguments=arguments
        ) as cluster:
            write_keys(leader := cluster.leader())
            engine.server.stop()
            shutil.rmtree(engine.server._directory)
            engine.server.start()
            assert_repaired(cluster, leader)

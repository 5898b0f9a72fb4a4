"""Servers on PostgreSQL as people run it: behind a pooler, and with a standby."""

import random
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec
import pytest

from registry.client import AgentUnreachable, ApiError
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.loads.history_load import HistoryLoad, wait_for_equal_state
from support.log_engines.chosen_engine import skip_without
from support.log_engines.engines import RunningEngine, running_engine

CONFIG = {"performance": {"raft_multiplier": 1}}


@pytest.fixture
def engine() -> Iterator[RunningEngine]:
    skip_without("postgres")
    with running_engine("postgres") as running:
        yield running


def accepts(agent: AgentProcess, key: str) -> bool:
    try:
        agent.client.kv_put(key, b"1")
    except ApiError:
        return False
    return True


def problem_of(agent: AgentProcess) -> str:
    try:
        return str(agent.client.get("/v1/operator/log").json()["Problem"])
    except AgentUnreachable:
        return ""


def has_saved_generation(server: AgentProcess, generation: int) -> bool:
    """Whether the server's write-ahead log has this as the highest generation of its database."""
    saved = msgspec.msgpack.encode({"highest_generation": generation})[1:]  # without the map's head
    with suppress(FileNotFoundError):  # the store has just replaced that log
        return any(saved in each.read_bytes() for each in (server.data_dir / "store").glob("*.log"))
    return False


async def test_servers_share_two_backends_of_a_transaction_pooler(
    engine: RunningEngine, tmp_path: Path
) -> None:
    if reason := engine.testing.missing_pgbouncer():
        pytest.skip(reason)
    with engine.testing.LocalPgBouncer(tmp_path / "pooler", engine.server, size=2) as pooler:
        arguments = engine.founding_arguments_with(url=pooler.url)
        with AgentCluster(tmp_path, config=CONFIG, server_arguments=arguments) as cluster:
            load = HistoryLoad(cluster.agents, "load/", random.Random(1))
            async with load.running():
                await load.progress()
            assert not load.violations(cluster.servers[0].client)
            wait_for_equal_state(cluster.servers)
            assert "login attempt" in pooler.log_file.read_text()


@pytest.mark.essential
def test_restarted_servers_do_not_return_to_the_former_primary(
    engine: RunningEngine, tmp_path: Path
) -> None:
    old = engine.server
    with old.standby(tmp_path / "standby", is_synchronous=True) as new:
        arguments = engine.founding_arguments_with(url=engine.testing.url_of(old, new))
        with AgentCluster(
            tmp_path, servers=2, config=CONFIG, server_arguments=arguments
        ) as cluster:
            server = cluster.servers[0]
            wait_until(lambda: accepts(server, "before"), "a write on the first primary")
            old.stop(crash=True)
            new.promote()
            wait_until(lambda: accepts(server, "after"), "a write on the promoted standby")
            wait_for_equal_state(cluster.servers)
            # A server whose calls never failed needs up to 4 s to notice the failover.
            wait_until(
                lambda: all(has_saved_generation(each, 2) for each in cluster.servers),
                "the failover on the disk of each server",
            )

            # At first the servers find only the former primary.
            cluster.kill()
            new.stop()
            old.start()
            cluster.start(wait=False)
            named = f"127.0.0.1:{old.port} is a former primary"
            wait_until(lambda: named in problem_of(server), server.log_tail)

            new.start()
            wait_until(lambda: accepts(server, "at last"), server.log_tail, seconds=60)
            keys = server.client.get("/v1/kv/?keys&consistent").json()
            assert keys == ["after", "at last", "before"]

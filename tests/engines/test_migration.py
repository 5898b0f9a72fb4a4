"""`registry operator migrate` moves a cluster under load through all engines and back to Raft.

Its campaign also takes the other direction, and the fastest timing.
"""

import asyncio
import json
import random
from contextlib import closing
from pathlib import Path

import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.loads.history_load import HistoryLoad, wait_for_equal_state
from support.loads.kv_load import RetryingClient
from support.log_engines.chosen_engine import name_argument, shared_engine
from support.log_engines.engines import engine_of
from support.runs.campaign import IS_LONG, assert_in_time
from support.runs.seeds import seed_from

pytestmark = pytest.mark.fresh_interpreter

SEED = seed_from("REGISTRY_ENGINE_SEED")
ROUTE = ["postgres", "etcd", "raft", *(["etcd", "postgres", "raft"] if IS_LONG else [])]
DEFAULT_MULTIPLIER = 5
PAUSE_S_MAX = 2.0


async def wait_for_change(agent: AgentProcess, path: str, index: int) -> None:
    """Repeat a blocking query until the key has changed after `index`."""
    with closing(RetryingClient([agent.http_address], limit_s=60)) as client:
        while True:
            response = (await client.request("GET", f"{path}&index={index}")).response
            assert int(response.header("X-Consul-Index") or 0) >= index
            if json.loads(response.body)[0]["ModifyIndex"] > index:
                return


async def migrate(cluster: AgentCluster, load: HistoryLoad, agent: AgentProcess, to: str) -> None:
    """Blocking queries wait on every agent during the migration. A write after it wakes them."""
    index = agent.client.get("/v1/kv/watched").index
    async with asyncio.TaskGroup() as group:
        queries = [
            group.create_task(wait_for_change(each, f"/v1/kv/watched?wait=5m{mode}", index))
            for each in cluster.agents
            for mode in ("", "&stale")
        ]
        async with load.full_speed():
            await asyncio.to_thread(agent.run, "operator", "migrate", f"-to={to}")
        await load.progress()
        assert not any(query.done() for query in queries)
        await asyncio.to_thread(agent.client.kv_put, "watched", to.encode())
        await asyncio.wait_for(asyncio.gather(*queries), 30)  # they would sleep for 5 min


@pytest.mark.essential
@pytest.mark.parametrize("multiplier", [DEFAULT_MULTIPLIER, *([1] if IS_LONG else [])])
async def test_clients_see_only_a_short_pause(tmp_path: Path, multiplier: int) -> None:
    arguments = shared_engine("postgres").arguments + shared_engine("etcd").arguments
    arguments += (name_argument(),)
    config = {"performance": {"raft_multiplier": multiplier}}
    with AgentCluster(tmp_path, clients=1, config=config, server_arguments=arguments) as cluster:
        client = cluster.clients[0].client
        load = HistoryLoad(cluster.agents, "load/", random.Random(SEED))
        wait_until(lambda: bool(client.get("/v1/health/node/client1").json()), "a healthy node")
        session = client.put("/v1/session/create", json_body={"TTL": "15s"}).json()["ID"]
        assert client.put(f"/v1/kv/lock?acquire={session}").json()
        lock = client.get("/v1/kv/lock").json()
        client.kv_put("watched", b"")
        wait_for_equal_state(cluster.servers)
        assert engine_of(client) == "raft"
        pauses_s = []
        async with load.running():
            for number, engine in enumerate(ROUTE):
                await migrate(cluster, load, cluster.agents[-1 - number % 4], engine)
                pauses_s.append(load.longest_wait_s)
                load.longest_wait_s = 0
                assert {engine_of(each.client) for each in cluster.agents} == {engine}
                client.put(f"/v1/session/renew/{session}")
                assert client.get("/v1/kv/lock").json() == lock
        pauses = (f"{took_s:.2f} s to {to}" for to, took_s in zip(ROUTE, pauses_s, strict=True))
        print(
            f"\nraft_multiplier {multiplier}: longest wait of a client {', '.join(pauses)}; "
            f"{load}; errors before a retry: {dict(load.errors) or 'none'}; seed {SEED}"
        )
        assert not load.violations(client)
        wait_for_equal_state(cluster.servers)
        assert_in_time(max(pauses_s), PAUSE_S_MAX, "the longest wait of a client")

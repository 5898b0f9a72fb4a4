"""Blocking reads with a key's `ModifyIndex`, after a restore has raised the index of each answer.

Patroni's replicas watch the key of their primary like this, and never send `X-Consul-Index` back.
A move from Consul raises the indexes as a restore does.
"""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import product

import pytest

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from support.fixtures.simulated import Simulator

pytestmark = pytest.mark.slow

KEY = "/v1/kv/leader"
MODES = ("", "&stale", "&consistent", "&cached")
WAIT_S = 10


async def write(cluster: Cluster, value: str, after_s: float = 0) -> int:
    """Return the key's new `ModifyIndex`."""
    await asyncio.sleep(after_s)
    await cluster.put(KEY, value)
    return int((await cluster.read(f"{KEY}?consistent")).json()[0]["ModifyIndex"])


async def expect(cluster: Cluster, index: int, value: bytes, after_s: float) -> None:
    """Watch at each agent in each mode, and twice, because equal requests wait as a group."""

    async def watch(agent: Agent, mode: str) -> None:
        began_s = cluster.scheduler.now_s
        path = f"{KEY}?raw&index={index}&wait={WAIT_S}s{mode}"
        reply = await cluster.http(agent, "GET", path, limit_s=2 * WAIT_S)
        took_s = cluster.scheduler.now_s - began_s
        assert reply.body == value, (agent.name, path, reply)
        assert abs(took_s - after_s) < 2, f"{agent.name} answered {path} after {took_s:.2f} s"
        assert int(reply.headers[b"x-consul-index"]) > index

    await asyncio.gather(*(watch(*each) for each in product(cluster.agents, MODES * 2)))


async def watch_a_restored_key(cluster: Cluster) -> None:
    older = await write(cluster, "older")
    saved = await write(cluster, "saved")
    archive = await cluster.read("/v1/snapshot")
    undone = await write(cluster, "undone")
    await cluster.put("/v1/snapshot", archive.body)
    await asyncio.sleep(WAIT_S)  # stale reads may lag behind the restore
    await expect(cluster, older, b"saved", after_s=0)
    await expect(cluster, undone, b"saved", after_s=0)
    await expect(cluster, saved, b"saved", after_s=WAIT_S)
    await asyncio.gather(
        write(cluster, "new", after_s=5), expect(cluster, saved, b"new", after_s=5)
    )


async def watch_a_restored_lock(cluster: Cluster) -> None:
    await cluster.put("/v1/catalog/register", '{"Node": "db", "Address": "10.9.9.9"}')
    await cluster.put("/v1/session/create", '{"Node": "db", "Checks": []}')
    (session,) = (await cluster.read("/v1/session/node/db?consistent")).json()
    await cluster.put(f"{KEY}?acquire={session['ID']}", "held")
    await watch_a_restored_key(cluster)
    assert (await cluster.read(KEY)).json()[0]["Session"] == session["ID"]


@pytest.mark.parametrize("script", [watch_a_restored_key, watch_a_restored_lock])
def test_only_a_caller_that_has_the_restored_entry_waits(
    simulated_cluster: Simulator, script: Callable[[Cluster], Awaitable[None]]
) -> None:
    simulated_cluster.play(script)

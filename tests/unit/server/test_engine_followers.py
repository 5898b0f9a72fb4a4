"""Servers that cannot use their log engine, or must not answer."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from registry.errors import NotServing
from registry.server.consensus import log_status
from registry.state.base import ReadOptions
from registry.state.kv import KvGet, KvSet
from support.servers import LONG_HOLD_S, LocalCluster, LocalServer, client_of, cluster_of
from support.waiting import until

KEY, STALE = KvGet(key=b"a"), ReadOptions(mode="stale")


@pytest.fixture
async def cluster() -> AsyncIterator[LocalCluster]:
    async with cluster_of(3, engine="one", hold_timeout_s=LONG_HOLD_S) as cluster:
        await write(cluster, b"first")
        yield cluster


async def write(cluster: LocalCluster, value: bytes) -> None:
    """Write a value, and wait until all running servers have it."""
    leader = await cluster.leader()
    await leader.server.write(KvSet(key=b"a", value=value))
    index = leader.driver.applied_index
    await until(lambda: all(each.driver.applied_index >= index for each in cluster.alive))


async def stale_value(member: LocalServer) -> bytes:
    return (await member.server.read(KEY, STALE)).value.value


async def test_a_server_that_stops_serving_answers_nothing(cluster: LocalCluster) -> None:
    member = await cluster.follower()
    server, health = member.server, member.driver.engine_health
    forever = ReadOptions(mode="stale", min_index=1 << 40, wait_ms=600_000)

    async def stop_serving() -> None:
        await until(lambda: server.reads.blocking)
        health.stop_serving("one", "the first reason")
        health.stop_serving("two", "the second reason")
        health.resume_serving("one")

    blocked = asyncio.gather(server.read(KEY, forever), stop_serving())
    for request in (blocked, stale_value(member), server.write(KvSet(key=b"a"))):
        with pytest.raises(NotServing):
            await request
    assert not server.subscriptions.leader_contact()[0]
    status = log_status(member.driver)
    assert (status.serving, status.problem) == (False, "the second reason")

    async with client_of(cluster.addresses) as client:
        while client.servers.current != member.address:
            client.server_failed(client.servers.current)
        assert (await client.read(KEY, STALE)).value.value == b"first"

    health.resume_serving("two")
    assert await stale_value(member) == b"first"

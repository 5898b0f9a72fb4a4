"""Reads that are refused after their first step, and those that must not be."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from functools import partial
from unittest.mock import AsyncMock

import httpx
import pytest

from registry.errors import WaitedTooLong
from registry.http.server import HttpServer
from registry.runtime.background import in_background
from registry.runtime.fair_queue import FairQueue
from registry.runtime.pacing.admission import running_lanes
from registry.runtime.pacing.refusable import Refusable
from registry.runtime.shares import Urgency, current_caller
from registry.runtime.single_flight import SingleFlight
from registry.state.catalog.commands import Register
from registry.values.catalog import Service
from support.timing.waiting import until

compute = partial(in_background, lambda _: 7)


@pytest.fixture
async def long_reads(server: HttpServer) -> FairQueue:
    slots = running_lanes().long_reads
    slots._free = 0
    return slots.queue


async def refuse_one(queue: FairQueue) -> None:
    await until(lambda: bool(queue.tickets), seconds=30)
    queue.refuse_older(-1)


@pytest.mark.parametrize("more", ["", "&cached", "&prefer=a"])
async def test_a_filtered_read_is_refused_unless_it_watches(
    server: HttpServer, client: httpx.AsyncClient, long_reads: FairQueue, more: str
) -> None:
    for number in range(65):
        service = Service(id=str(number), name="web")
        await server.agent.write(Register(node="n", address="10.0.0.1", service=service))
    url = f"/v1/health/service/web?filter=Service.Port==1{more}"
    response, _ = await asyncio.gather(client.get(url), refuse_one(long_reads))
    assert response.status_code == 429
    assert (await client.get(f"{url}&index=1")).status_code == 200


async def test_a_read_that_cannot_block_is_refused_but_no_watcher_that_is_behind(
    client: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    lane = running_lanes()[Urgency.USUAL]
    for value in "12":
        await client.put("/v1/kv/a", content=value)
    given = (await client.get("/v1/kv/a?index=1")).headers["X-Consul-Index"]
    await client.put("/v1/kv/a", content="3")
    monkeypatch.setattr(lane, "take_turn", AsyncMock(side_effect=WaitedTooLong))
    queries = f"index={given}", f"index={given}", "index=1&x=1", "wait=1s"
    statuses = [(await client.get(f"/v1/kv/a?{each}")).status_code for each in queries]
    assert statuses == [200, 200, 429, 429]


@pytest.mark.parametrize(
    "url", ["/metrics", "/metrics?index=9", "/v1/agent/metrics", "/v1/query/a/execute?index=9"]
)
async def test_costly_reads_that_never_block_take_a_turn_in_the_usual_lane(
    client: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch, url: str
) -> None:
    lane = running_lanes()[Urgency.USUAL]
    monkeypatch.setattr(lane, "take_turn", AsyncMock(side_effect=WaitedTooLong))
    assert (await client.get(url)).status_code == 429


async def for_client(work: Awaitable[int]) -> int:
    current_caller.set(("client",))
    with Refusable("read"):
        return await work


async def test_a_computation_is_refused_only_for_a_client(long_reads: FairQueue) -> None:
    with pytest.raises(WaitedTooLong):
        await asyncio.gather(for_client(compute()), refuse_one(long_reads))
    with Refusable("read"):
        assert await compute() == 7


async def test_work_that_the_agent_has_joined_is_not_refused(long_reads: FairQueue) -> None:
    join = partial(SingleFlight().join, "key", compute)
    async with asyncio.TaskGroup() as group:
        first = group.create_task(for_client(join()))
        await until(lambda: bool(long_reads.tickets), seconds=30)
        *results, _ = await asyncio.gather(first, join(), refuse_one(long_reads))
    assert results == [7, 7]

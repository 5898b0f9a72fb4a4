"""Data for the web UI other than the catalog and the KV store."""

import asyncio
import time
from typing import Any

from registry.calls.cluster import (
    AutopilotCall,
    AutopilotReport,
    ReplicationHistoryCall,
    ServerHealth,
)
from registry.http.server import HttpServer
from registry.state.topics import kv_topic
from registry.testing.consensus import InstantBackend
from registry.testing.plain_http import plain_client
from support.agents.servers import steady_cluster_of
from support.timing.waiting import until


async def test_times_show_when_a_key_was_changed(serve: Any) -> None:
    backend = InstantBackend()
    server: HttpServer = await serve(backend=backend)
    async with plain_client(f"http://127.0.0.1:{server.port}") as client:
        await client.put("/v1/kv/a", content="1")
        ((index, ms),) = (await client.get("/v1/internal/ui/times")).json()
    assert index == 1
    assert 0 <= time.time() * 1000 - ms < 60_000


async def test_the_overview_has_pending_restarts(serve: Any) -> None:
    server: HttpServer = await serve(backend=InstantBackend())
    server.agent.reloads.pending_restart = ("ports.http",)
    async with plain_client(f"http://127.0.0.1:{server.port}") as client:
        found = (await client.get("/v1/internal/ui/overview")).json()
    assert found == {"WaitsForRestart": ["ports.http"]}


async def test_requests_that_wait_for_a_lock_are_counted(serve: Any) -> None:
    backend = InstantBackend()
    server: HttpServer = await serve(backend=backend)
    async with plain_client(f"http://127.0.0.1:{server.port}") as client:
        await client.put("/v1/catalog/register", json={"Node": "n", "Address": "10.0.0.1"})
        body = {"Node": "n", "Checks": []}
        session = (await client.put("/v1/session/create", json=body)).json()["ID"]
        for key in "busy", "calm":
            await client.put(f"/v1/kv/{key}?acquire={session}")
        path = f"/v1/internal/ui/lock-waits?session={session}"
        assert (await client.get(path)).json() == []
        index = (await client.get("/v1/kv/busy")).json()[0]["ModifyIndex"]
        async with asyncio.TaskGroup() as reads:
            for _ in range(2):
                reads.create_task(client.get(f"/v1/kv/busy?index={index}"))
            await until(lambda: backend.machine.topics.count(kv_topic(b"busy")) == 2)
            assert (await client.get(path)).json() == [{"Key": "busy", "Count": 2}]
            await client.put(f"/v1/kv/busy?release={session}")
        assert (await client.get(path)).json() == []


async def test_each_server_answers_with_the_samples_of_the_leader() -> None:
    async with steady_cluster_of(2) as cluster:
        leader = (await cluster.leader()).server
        await until(lambda: bool(leader.autopilot.replication_history()))
        first = leader.autopilot.replication_history()[0]
        for member in cluster.members:
            found = (await member.server.ask(ReplicationHistoryCall()))[0]
            assert (found.commit_index, found.lag_entries) == (
                first.commit_index,
                first.lag_entries,
            )


async def test_replication_progress_of_each_server(serve: Any) -> None:
    common = {
        "address": "10.0.0.1:8300", "serf_status": "alive", "version": "1.2.3", "last_term": 2,
        "healthy": True, "voter": True, "stable_since_ms": 0,
    }  # fmt: skip
    ahead = ServerHealth(
        id="a", name="s1", leader=True, last_contact_ms=0, last_index=101, **common
    )
    behind = ServerHealth(
        id="b", name="s2", leader=False, last_contact_ms=70, last_index=60, **common
    )

    backend = InstantBackend()
    backend.answers[AutopilotCall] = lambda call: AutopilotReport(
        True, 0, (ahead, behind), term=7, commit_index=100
    )
    server: HttpServer = await serve(backend=backend)
    async with plain_client(f"http://127.0.0.1:{server.port}") as client:
        found = (await client.get("/v1/internal/ui/cluster")).json()
    assert (found["Leader"], found["Term"]) == ("a", 7)
    keys = ("Name", "CommitIndex", "AppliedIndex", "LagEntries", "LastContactMs", "Version")
    assert [tuple(each[key] for key in keys) for each in found["Servers"]] == [
        ("s1", 100, 100, 0, 0, "1.2.3"),
        ("s2", 60, 60, 40, 70, "1.2.3"),
    ]

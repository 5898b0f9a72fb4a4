"""Watches and late agents at servers that have started blank."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from registry.calls.syncs import Warm
from registry.rpc.stream import Hello
from registry.server.catalog_trust import CatalogTrust
from registry.server.cluster import warm_up
from registry.server.cluster.warm_up import WarmUp
from registry.server.host import ReplicatedState
from registry.state.base import ReadOptions
from registry.state.kv import KvGet, KvSet
from registry.testing.consensus import InstantBackend
from support.agents.local_agent import running
from support.gossip.pool import client_member
from support.timing.waiting import until

KEY, WRITE = KvGet(key=b"a"), KvSet(key=b"a", value=b"new")


def blank(backend: InstantBackend, leader: Warm | None = None) -> WarmUp:
    """The warm-up of a leader, or of a follower that gets this answer from one."""

    async def to_leader(call: object, lead: AsyncMock, token: str) -> Warm:
        return leader or await lead()

    state = ReplicatedState(backend.machine, AsyncMock(), backend.write, Mock())
    gossip, forwarding = Mock(members=list), Mock(to_leader=to_leader)
    consensus = AsyncMock(configuration=Mock(servers=["s"]))
    found = WarmUp("s", consensus, state, gossip, forwarding, "", CatalogTrust())
    found.agent_synced(Mock(proof=Mock(node="s"), blocked=(), absent=()))
    backend.machine.topics.listen(found.state_changed)
    return found


async def warm(server: WarmUp, *, former_cluster: str = "") -> None:
    server.agent_called(Hello("dc1", "client", former_cluster=former_cluster))
    async with running(server):
        await until(server.trust.is_warm.is_set)


async def watch(backend: InstantBackend, index: int) -> int:
    async with asyncio.timeout(30):
        return (await backend.read(KEY, ReadOptions(min_index=index, wait_ms=600_000))).index


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(warm_up, "ARRIVAL_S", 0)
    monkeypatch.setattr(warm_up, "_EXCHANGE_S", 0)


async def test_a_watch_wakes_although_a_blank_server_had_reached_its_index() -> None:
    server = blank(backend := InstantBackend())
    await backend.write(WRITE)
    index = (await backend.read(KEY, ReadOptions())).index
    found, _ = await asyncio.gather(watch(backend, index), warm(server, former_cluster="former"))
    assert found > index


async def test_a_late_agent_without_reports_gets_a_hint() -> None:
    server = blank(InstantBackend())
    server.gossip = gossip = Mock()
    async with running(Mock(run=server.hint_late_agents)):
        server.member_changed(late := client_member("late"))
        await until(lambda: gossip.announce_leader.called)
    gossip.reconnect.assert_called_once_with(late)

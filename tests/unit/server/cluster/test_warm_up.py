"""When blank servers take themselves for a new cluster, and when they wait for lost tokens."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from registry.calls.syncs import Warm
from registry.membership.agent_tags import PROOF_TAG
from registry.server.catalog_trust import CatalogTrust
from registry.server.cluster import warm_up
from registry.state.indexes import Indexes
from registry.values.members import Member
from support.agents.local_agent import running
from support.timing.manual_clock import ManualClock

NOW_MS = 10**12


@pytest.mark.parametrize(
    ("cluster", "servers", "leads", "wait_s", "is_warm"),
    [
        ("", 3, True, 3600, False),
        ("", 3, True, 0, True),
        ("", 3, False, 3600, True),
        ("", 1, True, 3600, True),
        ("known", 3, True, 3600, True),
    ],
)
async def test_a_blank_leader_waits_for_a_first_call(
    monkeypatch: pytest.MonkeyPatch,
    cluster: str,
    servers: int,
    leads: bool,
    wait_s: float,
    is_warm: bool,
) -> None:
    monkeypatch.setattr(warm_up, "FIRST_CALL_S", wait_s)
    monkeypatch.setattr(warm_up, "AFTER_START_S", 3600)
    monkeypatch.setattr(warm_up, "cluster_identity", lambda _: Mock(id=cluster))
    consensus = AsyncMock(is_leader=leads, configuration=Mock(servers=range(servers)))
    forwarding = Mock(to_leader=AsyncMock(return_value=Warm()))
    state, trust = Mock(machine=Mock(index=1)), CatalogTrust()
    warming = warm_up.WarmUp("s1", consensus, state, Mock(), forwarding, "", trust)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(warming.run())
        await ManualClock().settle()
        task.cancel()
    assert trust.is_warm.is_set() == is_warm


def report(server: warm_up.WarmUp, node: str, cause: str = "") -> None:
    blocked = [Mock(service="", cause=cause)] if cause else []
    server.agent_synced(Mock(proof=Mock(node=node), blocked=blocked, absent=()))


def restarted(patch: pytest.MonkeyPatch, **facts: Any) -> warm_up.WarmUp:
    """A rebuilt server with four client agents. The usual bounds pass at once."""
    indexes = facts.get("indexes", Indexes(NOW_MS))
    patch.setattr(warm_up, "AFTER_START_S", 0)
    patch.setattr(warm_up, "AFTER_LOSS_S", 0)
    patch.setattr(warm_up, "now_ms", lambda: NOW_MS)
    patch.setattr(warm_up, "cluster_identity", lambda _: Mock(id="new"))
    patch.setattr(warm_up, "last_indexes", lambda _: indexes)
    patch.setattr(warm_up, "acl_index", lambda _: facts.get("acl_index", 1))
    patch.setattr(warm_up, "SERVICES", Mock(scan=lambda _: [Mock(id=facts.get("service", "db"))]))
    patch.setattr(warm_up.WarmUp, "_wait_for_members", AsyncMock())
    leads = facts.get("leads", True)
    consensus = AsyncMock(is_leader=leads, configuration=Mock(servers=["s"]))
    forwarding = Mock(to_leader=lambda _, lead, token: lead() if leads else asyncio.Future())
    state, gossip = Mock(admit=AsyncMock(), machine=Mock(index=1)), Mock(members=list)
    server = warm_up.WarmUp("s", consensus, state, gossip, forwarding, "", CatalogTrust())
    for node in "sabcd":
        server.member_changed(Member(node, "10.0.0.1", 8301, {PROOF_TAG: "x"}))
        report(server, node)
    for node in facts.get("refused", "ab"):
        report(server, node, facts.get("cause", "unknown-token"))
    return server


async def is_held(server: warm_up.WarmUp) -> bool:
    for _ in range(100):
        await asyncio.sleep(0)
    return not server.trust.is_warm.is_set()


@pytest.mark.parametrize(
    ("facts", "holds"),
    [
        ({}, True),
        ({"refused": "a", "service": "consul"}, True),
        ({"refused": "", "leads": False}, True),
        ({"refused": "a"}, False),
        ({"refused": "", "service": "consul"}, False),
        ({"cause": "denied"}, False),
        ({"acl_index": 0}, False),
        ({"indexes": Indexes()}, False),
        ({"indexes": Indexes(NOW_MS, floor=NOW_MS)}, False),
        ({"indexes": Indexes(NOW_MS - 3_600_000)}, False),
    ],
)
async def test_lost_tokens_hold_restarted_servers(
    monkeypatch: pytest.MonkeyPatch, facts: dict[str, Any], holds: bool
) -> None:
    server = restarted(monkeypatch, **facts)
    async with running(server):
        assert await is_held(server) == holds


async def test_all_sync_again_when_most_tokens_are_back(monkeypatch: pytest.MonkeyPatch) -> None:
    server = restarted(monkeypatch)
    async with running(server):
        assert await is_held(server)
        monkeypatch.setattr(warm_up, "AFTER_LOSS_S", 3600)
        report(server, "a")
        assert await is_held(server)
        assert server.sync_round == 1
        report(server, "b")
        assert not await is_held(server)


async def test_a_blank_follower_waits_for_its_first_data(monkeypatch: pytest.MonkeyPatch) -> None:
    server = restarted(monkeypatch, leads=False, indexes=Indexes())
    identity = Mock(id="")
    monkeypatch.setattr(warm_up, "cluster_identity", lambda _: identity)
    async with running(server):
        assert await is_held(server)
        identity.id = "known"
        server.state_changed(frozenset())
        assert not await is_held(server)

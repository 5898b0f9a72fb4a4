"""When blank servers take themselves for a new cluster."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from registry.calls.syncs import Warm
from registry.server.catalog_trust import CatalogTrust
from registry.server.cluster import warm_up
from support.timing.manual_clock import ManualClock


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


@pytest.mark.parametrize(
    ("leads", "blocked", "service", "is_warm"),
    [
        (True, ["web"], "consul", False),
        (False, [], "consul", False),
        (True, [], "consul", True),
        (True, ["web"], "db", True),
    ],
)
async def test_blank_servers_that_refuse_all_services_deny_none(
    monkeypatch: pytest.MonkeyPatch, leads: bool, blocked: list[str], service: str, is_warm: bool
) -> None:
    monkeypatch.setattr(warm_up, "is_set_within", AsyncMock())  # the usual bound is over
    monkeypatch.setattr(warm_up, "cluster_identity", lambda _: Mock(id=""))
    monkeypatch.setattr(warm_up, "SERVICES", Mock(scan=lambda _: [Mock(id=service)]))
    forwarding, trust = Mock(to_leader=lambda *_, token: asyncio.Future()), CatalogTrust()
    warming = warm_up.WarmUp(
        "s1", AsyncMock(is_leader=leads), Mock(), Mock(), forwarding, "", trust
    )
    warming.agent_called(Mock(server_id="", former_cluster="former"))
    records = [Mock(service=name) for name in blocked]
    warming.agent_synced(Mock(proof=Mock(node="c1"), blocked=records, absent=()))
    async with asyncio.TaskGroup() as group:
        task = group.create_task(warming.run())
        await ManualClock().settle()
        task.cancel()
    assert trust.is_warm.is_set() == is_warm

"""Services that stay critical are deregistered."""

import pytest

from registry.agent.local.state import LocalState
from support.agents.local_agent import SECOND, running, service, ttl
from support.timing.manual_clock import ManualClock


async def test_a_service_that_stays_critical_is_removed(
    local: LocalState, clock: ManualClock
) -> None:
    await local.add_service(
        service("web", ttl("c", 1000, deregister_critical_service_after_ns=90 * SECOND))
    )
    await local.add_check(ttl("node", 1000, deregister_critical_service_after_ns=90 * SECOND))
    async with running(local):
        await clock.advance(80)
        local.runs.update_ttl("c", "passing", "")
        await clock.advance(60)
        local.runs.update_ttl("c", "critical", "")
        await clock.advance(85)
        local.runs.update_ttl("c", "critical", "still")
        assert "web" in local.services
        await clock.advance(35)
        assert "web" not in local.services
    assert "node" in local.checks  # belongs to no service


async def test_a_critical_service_stays_for_at_least_a_minute(
    local: LocalState, clock: ManualClock
) -> None:
    await local.add_service(
        service("web", ttl("c", 1000, deregister_critical_service_after_ns=SECOND))
    )
    async with running(local):
        await clock.advance(59)
        assert "web" in local.services
        await clock.advance(31)
        assert "web" not in local.services


async def test_a_service_of_a_file_stays(local: LocalState, clock: ManualClock) -> None:
    check = ttl("c", 1000, deregister_critical_service_after_ns=90 * SECOND)
    await local.start([service("web", check)])
    async with running(local):
        await clock.advance(300)
    assert "web" in local.services


async def test_a_service_that_recovers_while_another_is_removed_stays(
    local: LocalState, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    remove_service = local.remove_service

    async def remove_during_a_heartbeat(service_id: str) -> bool:
        local.runs.update_ttl("second", "passing", "")
        return await remove_service(service_id)

    monkeypatch.setattr(local, "remove_service", remove_during_a_heartbeat)
    for name in ("first", "second"):
        check = ttl(name, 1000, deregister_critical_service_after_ns=90 * SECOND)
        await local.add_service(service(name, check))
    async with running(local):
        await clock.advance(120)
    assert list(local.services) == ["second"]

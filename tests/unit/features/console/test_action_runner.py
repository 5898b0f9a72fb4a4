"""Actions: the agent executes them once, and stores the source of its services."""

from __future__ import annotations

from typing import Any

import pytest

from registry.agent.local.anti_entropy import HINT_INTERVAL_S, AntiEntropy
from registry.agent.local.state import LocalState
from registry.errors import StorageError
from registry.features.console.action_runner import ActionRunner
from registry.features.console.state.agent_actions import (
    BEGIN_MAINTENANCE,
    END_MAINTENANCE,
    FILE,
    HTTP,
    REMOVE,
    ActionsOfNode,
    PendingActions,
    RegistrationSource,
    ReportSources,
    RequestAction,
)
from registry.state.base import Command, Query, ReadOptions, ReadResult
from registry.state.catalog.queries import ServiceNodes
from registry.testing.consensus import InstantBackend
from registry.values.catalog import NODE_MAINTENANCE_ID, SERVICE_MAINTENANCE_PREFIX
from support.agents.local_agent import make_local, make_sync, running, service, ttl
from support.timing.manual_clock import ManualClock

WEB_MAINTENANCE = SERVICE_MAINTENANCE_PREFIX + "web"


class Servers(InstantBackend):
    """Counts reads of actions."""

    action_reads = 0

    async def read(self, query: Query, options: ReadOptions) -> ReadResult:
        if isinstance(query, ActionsOfNode):
            self.action_reads += 1
        return await super().read(query, options)

    async def standing(self) -> PendingActions:
        found = await super().read(ActionsOfNode(node="n1"), ReadOptions())
        standing: PendingActions = found.value
        return standing


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def servers() -> Servers:
    return Servers()


@pytest.fixture
def local(clock: ManualClock, servers: Servers) -> LocalState:
    return make_local(clock, backend=servers)


@pytest.fixture
def sync(local: LocalState, servers: Servers, clock: ManualClock) -> AntiEntropy:
    files = {"filed": "/etc/web.json"}
    return make_sync(local, servers, steps=[ActionRunner(local, servers, lambda: files)])


async def test_a_service_removed_by_an_action_stays_removed(
    local: LocalState, sync: AntiEntropy, servers: Servers
) -> None:
    await local.add_service(service("web", ttl("c")))
    await sync.sync_full()
    assert await servers.write(RequestAction(node="n1", service_id="web", kind=REMOVE))
    await sync.sync_full()
    await sync.sync_full()
    assert (dict(local.services), dict(local.checks)) == ({}, {})
    assert (await servers.read(ServiceNodes(name="web"), ReadOptions())).value == []
    assert (await servers.standing()).actions == ()


async def test_actions_begin_and_end_maintenance(
    local: LocalState, sync: AntiEntropy, servers: Servers
) -> None:
    await local.add_service(service("web"))
    await sync.sync_full()
    for where, check_id in ({"service_id": "web"}, WEB_MAINTENANCE), ({}, NODE_MAINTENANCE_ID):
        await servers.write(RequestAction(node="n1", kind=BEGIN_MAINTENANCE, reason="why", **where))
        await sync.sync_full()
        assert local.checks[check_id].definition.notes == "why"
        await servers.write(RequestAction(node="n1", kind=END_MAINTENANCE, **where))
        await sync.sync_full()
        assert check_id not in local.checks


async def test_a_failed_action_is_retried(
    local: LocalState, sync: AntiEntropy, servers: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(service_id: str) -> bool:
        raise StorageError("no room")

    await local.add_service(service("web"))
    await local.add_service(service("db"))
    await sync.sync_full()
    await servers.write(RequestAction(node="n1", service_id="web", kind=REMOVE))
    await servers.write(RequestAction(node="n1", service_id="db", kind=BEGIN_MAINTENANCE))
    with monkeypatch.context() as patch:
        patch.setattr(local, "remove_service", fail)
        await sync.sync_full()
    assert [action.kind for action in (await servers.standing()).actions] == [REMOVE]
    await sync.sync_full()
    assert list(local.services) == ["db"]
    assert (await servers.standing()).actions == ()


async def test_an_unknown_action_is_removed(
    local: LocalState, sync: AntiEntropy, servers: Servers
) -> None:
    await local.add_service(service("web"))
    await sync.sync_full()
    await servers.write(RequestAction(node="n1", service_id="web", kind="paint-it-blue"))
    await sync.sync_full()
    assert (await servers.standing()).actions == ()
    assert list(local.services) == ["web"]


async def test_the_sources_of_services_are_stored(
    local: LocalState, sync: AntiEntropy, servers: Servers
) -> None:
    await local.start([service("filed")])
    await local.add_service(service("near"))
    await local.add_service(service("far"), client="10.0.0.9")
    await sync.sync_full()
    sources = {
        "filed": RegistrationSource(FILE, "/etc/web.json"),
        "far": RegistrationSource(HTTP, "10.0.0.9"),
    }
    assert (await servers.standing()).sources == sources
    index = servers.machine.index
    await sync.sync_full()
    assert servers.machine.index == index, "unchanged sources are not written again"


async def test_hints_start_a_sync_at_most_once_per_interval(
    local: LocalState, sync: AntiEntropy, servers: Servers, clock: ManualClock
) -> None:
    async with running(local, sync):
        await clock.settle()
        await clock.advance(HINT_INTERVAL_S)
        assert servers.action_reads == 1
        for _ in range(50):
            sync.trigger_full_soon()
            await clock.settle()
        assert servers.action_reads == 2
        await clock.advance(HINT_INTERVAL_S)
        assert servers.action_reads == 3
        await clock.advance(HINT_INTERVAL_S)
        assert servers.action_reads == 3


async def test_an_action_during_a_sync_is_executed_by_the_next_one(
    local: LocalState, sync: AntiEntropy, servers: Servers, clock: ManualClock
) -> None:
    await local.add_service(service("web"))
    write = servers.write

    async def action_then_write(command: Command) -> Any:
        """The sync has already read the actions when it writes."""
        if isinstance(command, ReportSources):
            await write(RequestAction(node="n1", service_id="web", kind=REMOVE))
            sync.trigger_full_soon()
        return await write(command)

    servers.write = action_then_write  # type: ignore[method-assign]
    async with running(local, sync):
        await clock.settle()
        assert list(local.services) == ["web"]
        await clock.advance(HINT_INTERVAL_S)
        assert list(local.services) == []

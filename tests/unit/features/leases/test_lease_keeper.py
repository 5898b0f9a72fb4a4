"""The leader's timers with the real state, on a manual clock."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from registry.errors import Overloaded
from registry.features.leases import leader as keeper_module
from registry.features.leases.leader import LeaseKeeper
from registry.features.leases.state import LEASES, ExpireLeases, RegisterLease, RenewLease
from registry.features.leases.timers import LeaseTimers
from registry.features.steering.state import SetDrain, SetWeight
from registry.server.host import ReplicatedState
from registry.server.writes.steps import Write
from registry.state.base import Command
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.health import ServiceHealth
from registry.state.catalog.queries import ListNodes
from registry.values.catalog import Check, Service
from registry.values.leases import Lease
from registry.values.steering import Target
from support.agents.state import newest_replica
from support.timing.manual_clock import ManualClock


def lease(name: str, number: int = 0, **fields: Any) -> Lease:
    meta = {"registry-fail-open": "100%"}  # which must keep no lapsed instance
    service = Service(name=name, id=str(number), address="10.0.0.1", meta=meta)
    return Lease(**{"service": service, "ttl_ms": 90_000, **fields})


class Leader:
    def __init__(self) -> None:
        self.replica = newest_replica()
        self.clock = ManualClock()
        self.can_detect_failures = asyncio.Event()
        self.commits = asyncio.Lock()
        self.can_detect_failures.set()
        self.errors: list[Exception] = []
        state = ReplicatedState(self.replica.machine, AsyncMock(), self.propose, Mock())
        consensus = Mock(can_detect_failures=self.can_detect_failures)
        self.keeper = LeaseKeeper(state, consensus, self.clock)

    async def propose(self, command: Command) -> Any:
        if self.errors:
            raise self.errors.pop()
        async with self.commits:
            return self.replica.apply(command)

    async def write(self, command: Command, token: str = "") -> Any:
        return await self.keeper.renew(Write(command), lambda it: self.propose(it.command))

    async def register(self, name: str, count: int = 1, **fields: Any) -> None:
        for number in range(count):
            assert (await self.write(RegisterLease(lease=lease(name, number, **fields)))).lease

    async def renew(self, name: str, number: int = 0) -> Any:
        return (await self.write(RenewLease(service=name, id=str(number)))).lease

    def passing(self, name: str = "web") -> int:
        return len(self.replica.ask(ServiceHealth(name=name, passing_only=True)))

    async def lapses_in(self, seconds: float) -> None:
        await self.clock.advance(seconds - 0.5)
        assert self.passing()
        await self.clock.advance(0.5)
        assert not self.passing()

    @asynccontextmanager
    async def leading(self) -> AsyncIterator[Leader]:
        async with asyncio.TaskGroup() as group:
            task = group.create_task(self.keeper.run())
            await self.clock.settle()
            yield self
            task.cancel()


@pytest.fixture(autouse=True)
def without_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    at_once = AsyncMock(side_effect=lambda snapshot, read: read(snapshot))
    monkeypatch.setattr(keeper_module, "read_on_snapshot", at_once)


async def test_a_lease_is_renewed_without_the_log_and_then_lapses_returns_and_goes() -> None:
    async with Leader().leading() as leader:
        await leader.register("web")
        index = leader.replica.index
        for renew in (leader.renew, leader.register):
            await leader.clock.advance(89)
            await renew("web")
        assert not await leader.renew("unknown")
        assert leader.replica.index == index
        await leader.lapses_in(90)
        await leader.clock.advance(59)
        assert await leader.renew("web")
        await leader.lapses_in(90)
        await leader.clock.advance(60)
        assert not await leader.renew("web")
        assert not leader.replica.ask(ListNodes())
        assert not leader.clock.pending()


async def test_a_registration_changes_status_and_ttl_unless_it_repeats_an_older_one() -> None:
    async with Leader().leading() as leader:
        await leader.register("web")
        await leader.register("web", status="critical")
        await leader.register("web", registered_ms=1)
        await leader.clock.advance(80)
        assert await leader.renew("web")
        assert not leader.passing()
        await leader.register("web", ttl_ms=2000)
        await leader.lapses_in(2)


@pytest.mark.parametrize("live", [0, 3])
async def test_leases_that_stop_together_lapse_after_their_ttl(live: int) -> None:
    async with Leader().leading() as leader:
        await leader.register("web", 6, ttl_ms=15_000)
        await leader.clock.advance(14)
        await leader.register("web", live, ttl_ms=15_000)
        assert leader.passing() == 6
        await leader.clock.advance(1)
        assert leader.passing() == live


async def test_services_take_turns() -> None:
    timers = LeaseTimers(clock := ManualClock())
    for key in (("evil", "1"), ("evil", "2"), ("evil", "3"), ("web", "1")):
        timers.start(key, lease(key[0]))
    await clock.advance(90)
    assert timers.take_due(2) == [("evil", "1"), ("web", "1")]


async def test_a_leader_that_may_have_missed_renewals_gives_a_whole_ttl() -> None:
    async with Leader().leading() as leader:
        await leader.register("web")
        dump = leader.replica.dump()
    await leader.clock.advance(1000)
    async with leader.leading():
        await leader.lapses_in(90)
        leader.replica.restore(dump)
        await leader.lapses_in(90)
        await leader.renew("web")
        leader.clock.stall(1000)
        await leader.lapses_in(90)
        await leader.renew("web")
        leader.can_detect_failures.clear()
        await leader.clock.advance(1000)
        leader.can_detect_failures.set()
        await leader.lapses_in(90)


async def test_a_renewal_follows_a_proposed_expiry_and_a_failed_expiry_is_retried() -> None:
    async with Leader().leading() as leader:
        await leader.register("web")
        async with asyncio.TaskGroup() as group, leader.commits:
            await leader.clock.advance(90)
            group.create_task(leader.renew("web"))
            await leader.clock.settle()
        leader.errors.append(Overloaded("the queue is full"))
        await leader.lapses_in(92)


async def test_a_removal_that_arrives_after_a_renewal_keeps_the_instance() -> None:
    """The proposal of a removal can time out, and still be committed later."""
    async with Leader().leading() as leader:
        await leader.register("web")
        await leader.lapses_in(90)
        assert await leader.renew("web")
        leader.replica.apply(ExpireLeases(removed=(("web", "0"),)))
        assert leader.passing()


async def test_writes_through_the_catalog_leave_nothing_behind() -> None:
    async with Leader().leading() as leader:
        await leader.register("web")
        apply = leader.replica.apply
        node = "_leases-web"
        squatter = Service(name="evil", id="1")
        failing = Check(name="x", service_id="1")
        apply(Register(node=node, skip_node_update=True, service=squatter, checks=(failing,)))
        await leader.register("web", 2)
        assert leader.passing() == 2
        apply(Deregister(node=node, service_id="0"))
        apply(Deregister(node=node, check_id="lease:1"))
        assert not await leader.renew("web")
        await leader.lapses_in(90)
        await leader.clock.advance(60)
        assert not list(LEASES.scan(leader.replica.machine.reader))


async def test_a_drain_outlasts_renewals_and_the_removal() -> None:
    async with Leader().leading() as leader:
        await leader.register("web")
        target = Target(service="web", service_id="0")
        leader.replica.apply(SetDrain(target=target, force=True))
        leader.replica.apply(SetWeight(target=target, weight=5))
        index = leader.replica.index
        await leader.register("web")
        assert (leader.replica.index, leader.passing()) == (index, 0)
        await leader.clock.advance(150)
        assert not leader.replica.ask(ListNodes())
        await leader.register("web")
        assert not leader.passing()

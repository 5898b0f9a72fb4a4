"""Alias checks of services on this node."""

import asyncio

from msgspec.structs import replace

from registry.agent.local.state import LocalState
from registry.values.definitions import CheckDefinition
from support.agents.local_agent import running, service, state_of, ttl
from support.timing.manual_clock import ManualClock


def alias(check_id: str, service_id: str) -> CheckDefinition:
    return CheckDefinition(id=check_id, name="alias", alias_service=service_id)


async def test_an_alias_follows_a_local_service(local: LocalState, clock: ManualClock) -> None:
    await local.add_service(service("b", alias("al", "a")))
    async with running(local):
        await clock.settle()
        assert state_of(local, "al") == ("critical", "Service a could not be found on node ")
        await local.add_service(service("a"))
        await clock.settle()
        assert state_of(local, "al") == ("passing", "No checks found.")
        await local.add_service(service("a", ttl("c", status="passing", name="c's name")))
        await clock.settle()
        assert state_of(local, "al") == ("passing", "All checks passing.")
        local.runs.update_ttl("c", "critical", "bad")
        await clock.settle()
        assert state_of(local, "al") == ("critical", 'Aliased check "c\'s name" failing: bad')
        local.runs.update_ttl("c", "warning", "")
        await clock.settle()
        assert state_of(local, "al") == ("warning", 'Aliased check "c\'s name" failing: ')
        await local.add_check(ttl("node", status="passing"))
        local.runs.update_ttl("c", "passing", "")
        local.runs.update_ttl("node", "critical", "disk full")
        await clock.settle()
        assert state_of(local, "al") == ("critical", 'Aliased check "node" failing: disk full')
        await local.remove_service("a")
        await clock.settle()
        assert state_of(local, "al")[1] == "Service a could not be found on node "


async def test_many_aliases_of_one_service_let_other_tasks_run(local: LocalState) -> None:
    def passing() -> int:
        return sum(check.status == "passing" for check in local.checks_of("b"))

    await local.add_service(service("a", ttl("c", status="passing")))
    await local.add_service(service("b", *(alias(f"al{number}", "a") for number in range(100))))
    async with running(local), asyncio.timeout(30):
        while (before := passing()) < 100:
            await asyncio.sleep(0)
            assert passing() - before <= 1


async def test_an_alias_without_a_service_ignores_itself(
    local: LocalState, clock: ManualClock
) -> None:
    await local.add_service(service("a", ttl("c", status="passing")))
    await local.add_check(alias("al", "a"))
    async with running(local):
        await clock.settle()
        assert state_of(local, "al") == ("passing", "All checks passing.")


async def test_aliases_in_a_ring_do_not_change_without_pause(local: LocalState) -> None:
    for name, target, status in (("a", "b", "passing"), ("b", "c", "passing"), ("c", "a", "")):
        await local.add_service(service(name, replace(alias(name, target), status=status)))
    async with running(local):
        for _ in range(2000):
            await asyncio.sleep(0)
    assert local.unsynced.version < 100


async def test_an_alias_of_a_flapping_service_is_at_most_a_second_late(
    local: LocalState, clock: ManualClock
) -> None:
    await local.add_service(service("a", ttl("c")))
    await local.add_service(service("b", alias("al", "a")))
    async with running(local):
        for _ in range(30):
            local.runs.update_ttl("c", "passing", "")
            await clock.settle()
            local.runs.update_ttl("c", "critical", "")
            await clock.advance(1)
            assert state_of(local, "al")[0] == "critical"

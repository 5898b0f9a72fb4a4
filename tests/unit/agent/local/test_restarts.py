"""When a service without a probe returns to discovery after its program has stopped."""

import pytest

from registry.agent.local.restarts import HEARTBEAT_S, UNCHECKED_S, restart_check
from registry.values.catalog import RESTART_LEASE_S
from registry.values.definitions import CheckDefinition, ServiceDefinition
from support.agents.local_agent import SECOND, running

TTL_S = 300


@pytest.fixture
def wait(local, clock):
    async def advance(seconds):
        await clock.advance(seconds)
        local.wake_waiters_for_any()  # in place of a timer of the event loop, which has real time
        await clock.settle()

    return advance


@pytest.fixture
async def restarts(local):
    """The program of `web` is about to stop, and its check still passes."""
    async with running(local):
        await local.add_service(ServiceDefinition(id="web", name="web"))
        check = CheckDefinition(id="ttl", name="ttl", service_id="web", ttl_ns=TTL_S * SECOND)
        await local.add_check(check)
        local.runs.update_ttl("ttl", "passing", "")
        await local.restarts.announce(restart_check("web", ""), lambda: None, None)
        await local.restarts.leave("web")
        yield local.restarts


async def test_without_a_start_it_stays_out_until_its_ttl_takes_over(local, wait, restarts):
    for _ in range(TTL_S // 10 - 1):
        await wait(10)
        assert restarts.is_out("web")
    await wait(20)
    assert local.check("ttl").status == "critical"
    assert not restarts.is_out("web")


async def test_it_returns_with_a_heartbeat_of_a_program_that_was_started_otherwise(
    local, clock, wait, restarts
):
    await wait(RESTART_LEASE_S + 60)
    local.runs.update_ttl("ttl", "passing", "")
    await clock.settle()
    assert not restarts.is_out("web")


async def test_it_returns_soon_after_a_start_although_its_heartbeats_are_rare(wait, restarts):
    await wait(60)
    restarts.note_start("web")
    await wait(HEARTBEAT_S + 0.1)
    assert not restarts.is_out("web")


async def test_an_earlier_start_does_not_count_for_the_next_stop(wait, restarts):
    restarts.note_start("web")
    await restarts.leave("web")
    await wait(60)
    assert restarts.is_out("web")


async def test_without_any_check_it_stays_out_until_a_start(local, wait, restarts):
    await local.add_service(ServiceDefinition(id="job", name="job"))
    await restarts.announce(restart_check("job", ""), lambda: None, None)
    await restarts.leave("job")
    await wait(TTL_S)
    assert restarts.is_out("job")
    assert "DELETE /v1/agent/service/restart/job" in local.check("_restart:job").definition.notes
    restarts.note_start("job")
    await wait(UNCHECKED_S + 0.1)
    assert not local.check("_restart:job")


async def test_a_restart_that_was_only_announced_is_forgotten(local, wait, restarts):
    await local.add_service(ServiceDefinition(id="job", name="job"))
    await restarts.announce(restart_check("job", ""), lambda: None, None)
    await wait(RESTART_LEASE_S + UNCHECKED_S + 0.1)
    assert not local.check("_restart:job")

"""Which results count as a pass since some time, and when a check runs early."""

import random
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from registry.agent.checks.scheduler import EARLY_RUN_S
from registry.agent.clock import pause
from registry.agent.local.fresh_results import demand_passes
from registry.agent.local.state import LocalState
from registry.hooks import CheckResult, CheckStatus
from registry.values.definitions import CheckDefinition
from support.agents.local_agent import CONFIG, KINDS, SECOND, make_local, running, service, ttl
from support.timing.manual_clock import ManualClock


class Program:
    """The target of an hourly check."""

    def __init__(self, clock: ManualClock) -> None:
        self.clock = clock
        self.status: CheckStatus = "passing"
        self.runs = 0
        self.run_s = 0
        kinds = {**KINDS, "tcp": replace(KINDS["tcp"], create=lambda *_: self)}
        self.local = LocalState(CONFIG, kinds.get, None, None, clock, random.Random(1))

    async def run(self) -> CheckResult:
        self.runs += 1
        if self.run_s:
            await pause(self.clock, self.run_s)
        return CheckResult(self.status, "")

    async def asked(self, **fields: Any) -> partial[bool]:
        """Demand a pass after the first run has begun."""
        check = CheckDefinition(id="c", tcp="host:1", interval_ns=3600 * SECOND, **fields)
        await self.local.add_service(service("web", check))
        await self.clock.advance(3)
        has_passed = partial(demand_passes, self.local, "web", self.clock.monotonic())
        assert (self.runs, has_passed()) == (1, False)
        return has_passed


@pytest.fixture
async def program(clock: ManualClock) -> AsyncIterator[Program]:
    found = Program(clock)
    async with running(found.local):
        yield found


async def test_a_run_that_has_begun_before_does_not_count(program: Program) -> None:
    program.run_s = 3
    has_passed = await program.asked()
    await program.clock.advance(EARLY_RUN_S - 1)
    assert (program.local.checks["c"].status, program.runs, has_passed()) == ("passing", 1, False)
    await program.clock.advance(600)
    assert (program.runs, has_passed()) == (2, True)


async def test_a_warning_counts_as_a_pass(program: Program) -> None:
    program.status = "warning"
    has_passed = await program.asked()
    await program.clock.advance(EARLY_RUN_S + 1)
    assert (program.runs, has_passed()) == (2, True)


async def test_a_heartbeat_does_not_stand_in_for_a_probe(program: Program) -> None:
    has_passed = await program.asked()
    await program.local.add_service(service("web", ttl("beat")))
    await program.clock.advance(1)
    program.local.runs.update_ttl("beat", "passing", "")
    assert not has_passed()
    await program.clock.advance(EARLY_RUN_S)
    assert has_passed()


async def test_a_threshold_does_not_hide_a_failed_run(program: Program) -> None:
    has_passed = await program.asked(failures_before_critical=3)
    program.status = "critical"
    await program.clock.advance(EARLY_RUN_S + 1)
    assert (program.local.checks["c"].status, program.runs, has_passed()) == ("passing", 2, False)


async def test_early_runs_slow_down_and_go_on_until_the_check_passes(program: Program) -> None:
    has_passed = await program.asked(status="passing", success_before_passing=2)
    program.status = "critical"
    await program.clock.advance(600)
    assert (failed := program.runs) < 25
    program.status = "passing"
    await program.clock.advance(1200)
    assert (program.runs, has_passed()) == (failed + 2, True)


async def test_one_of_two_ttls_needs_a_heartbeat_also_behind_an_alias(
    clock: ManualClock, tmp_path: Path
) -> None:
    since = clock.monotonic()
    web = service("web", *(ttl(it, status="passing") for it in "ab"))
    await clock.advance(1)
    for _ in ("start", "restart"):
        local = make_local(clock, data_dir=tmp_path)
        await local.start()
        async with running(local):
            await local.add_service(web)
            await local.add_service(service("proxy", CheckDefinition(id="p", alias_service="WEB")))
            for beating, expected in (None, False), ("b", True):
                if beating:
                    local.runs.update_ttl(beating, "passing", "")
                await clock.advance(1)
                assert {each.status for each in local.checks.values()} == {"passing"}
                assert {demand_passes(local, it, since) for it in ("web", "proxy")} == {expected}

"""A check keeps its state, counters and deadlines through restart, reload and registration."""

import random
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from registry.agent.local import check_states
from registry.agent.local.check_states import OVERDUE_S_MAX
from registry.agent.local.state import LocalState
from registry.hooks import CheckResult, CheckStatus
from registry.values.definitions import CheckDefinition
from support.agents.local_agent import CONFIG, KINDS, SECOND, running, service, state_of, ttl
from support.timing import manual_clock
from support.timing.manual_clock import ManualClock
from support.timing.waiting import until


class Host:
    """A machine with one service, and an agent that checks it."""

    local: LocalState

    def __init__(self, data_dir: Path, clock: ManualClock, *, uses_files: bool) -> None:
        self.data_dir = data_dir
        self.clock = clock
        self.uses_files = uses_files
        self.status: CheckStatus = "passing"
        self.runs: list[float] = []
        self.stack = AsyncExitStack()
        self.files: list[Any] = []

    async def run(self) -> CheckResult:
        self.runs.append(self.clock.monotonic())
        return CheckResult(self.status, f"run {len(self.runs)}")

    async def start(self) -> None:
        kinds = {**KINDS, "tcp": replace(KINDS["tcp"], create=lambda *_: self)}
        rng = random.Random(1)
        self.local = LocalState(CONFIG, kinds.get, None, self.data_dir, self.clock, rng)
        await self.local.start(self.files)
        await self.stack.enter_async_context(running(self.local))

    async def define(self, *checks: CheckDefinition, **fields: Any) -> None:
        if self.uses_files:
            self.files = [service("web", *checks, **fields)]
            await self.local.files.apply(self.files, ())
        else:
            await self.local.add_service(service("web", *checks, **fields))

    async def restart(self, down_s: float = 0) -> None:
        await self.stack.aclose()
        await self.clock.advance(down_s)
        await self.start()

    async def disturb(self, how: str, check: CheckDefinition) -> None:
        if how == "restart":
            self.local.expect_restart(30)
            await self.restart()
        else:
            await self.define(replace(check, notes="new") if how == "edit" else check, port=1)

    @property
    def state(self) -> tuple[str, str]:
        return state_of(self.local, "c")


def probe(interval_s: int = 1800, **fields: Any) -> CheckDefinition:
    given = {"id": "c", "name": "c", "tcp": "host:1", **fields}
    return CheckDefinition(interval_ns=interval_s * SECOND, **given)


@pytest.fixture(params=["api", "file"])
async def host(tmp_path: Path, clock: ManualClock, request: Any) -> Host:
    return Host(tmp_path, clock, uses_files=request.param == "file")


@asynccontextmanager
async def started(host: Host) -> AsyncIterator[None]:
    async with host.stack:
        await host.start()
        yield


EXPIRED_AFTER = "TTL expired (last output before timeout follows): "

disturbances = pytest.mark.parametrize("how", ["restart", "repeat", "edit"])


@disturbances
async def test_state_and_next_run_stay(host: Host, how: str) -> None:
    async with started(host):
        await host.define(probe())
        await host.clock.advance(2)
        assert host.state == ("passing", "run 1")
        await host.clock.advance(1000)
        await host.disturb(how, probe())
        assert host.state == ("passing", "run 1")
        await host.clock.advance(1000)
    assert host.runs[1:] == [pytest.approx(host.runs[0] + 1800, abs=0.25)]  # the rounding


async def test_a_state_from_the_future_is_not_trusted(host: Host) -> None:
    """If the clock was set back, the state's age is unknown, and its TTL would last too long."""
    async with started(host):
        await host.define(ttl("c", 10))
        host.local.runs.update_ttl("c", "passing", "")
        await host.stack.aclose()
        host.clock = ManualClock(wall=host.clock.wall() - 3600)
        await host.start()
        assert host.state[0] == "critical"


@disturbances
async def test_counters_stay(host: Host, how: str) -> None:
    check = probe(10, success_before_passing=3, failures_before_critical=3)
    statuses = ""
    async with started(host):
        await host.define(check)
        await host.clock.advance(2)
        for host.status in ("passing", "passing", "critical", "critical", "critical", ""):
            statuses += host.state[0][0]
            await host.disturb(how, check)
            await host.clock.advance(10)
    assert statuses == "ccpppc"


@pytest.mark.parametrize("status", ["passing", "critical"])
async def test_checks_run_at_once_after_a_crash(host: Host, status: CheckStatus) -> None:
    async with started(host):
        await host.define(probe(failures_before_critical=3))
        await host.clock.advance(2)
        host.status = status
        await host.restart(1)
        assert host.state[0] == "passing", "a program that has survived must not flap"
        await host.clock.advance(0.1)
        assert host.state == (status, "run 2")


@pytest.mark.parametrize(("down_s", "status"), [(25, "passing"), (31, "critical")])
async def test_a_ttl_outlasts_an_announced_restart(host: Host, down_s: int, status: str) -> None:
    async with started(host):
        await host.define(ttl("c", 10))
        host.local.runs.update_ttl("c", "passing", "fine")
        host.local.expect_restart(30)
        await host.restart(down_s)
        await host.clock.advance(9)
        assert host.state[0] == status
        await host.clock.advance(2)
        assert host.state[0] == "critical"


@pytest.mark.parametrize(("is_alive", "status"), [(True, "passing"), (False, "critical")])
async def test_restarts_in_a_row_keep_no_dead_program(
    host: Host, is_alive: bool, status: str
) -> None:
    async with started(host):
        await host.define(ttl("c", 10))
        for restart in range(3):
            if is_alive or not restart:
                host.local.runs.update_ttl("c", "passing", "fine")
            host.local.expect_restart(30)
            await host.restart(12)
        assert host.state[0] == status


@disturbances
async def test_the_deadline_of_a_ttl_stays(host: Host, how: str) -> None:
    async with started(host):
        await host.define(ttl("c", 600))
        host.local.runs.update_ttl("c", "passing", "fine")
        await host.clock.advance(500)
        await (host.restart() if how == "restart" else host.disturb(how, ttl("c", 600)))
        await host.clock.advance(99)
        assert host.state == ("passing", "fine")
        for _ in range(2):
            await host.clock.advance(2)
            assert host.state[1] == "TTL expired (last output before timeout follows): fine"
            await host.disturb(how, ttl("c", 600))


@disturbances
@pytest.mark.parametrize("output", ["TTL expired", f"{EXPIRED_AFTER}fine"])
async def test_a_report_that_reads_like_an_expiry_stays_a_report(
    host: Host, how: str, output: str
) -> None:
    async with started(host):
        await host.define(ttl("c", 600))
        host.local.runs.update_ttl("c", "critical", output)
        for _ in range(2):
            await (host.restart() if how == "restart" else host.disturb(how, ttl("c", 600)))
            await host.clock.advance(601)
            assert host.state == ("critical", EXPIRED_AFTER + output)


@disturbances
async def test_the_deadline_of_a_critical_service_stays(
    tmp_path: Path, clock: ManualClock, how: str
) -> None:
    host = Host(tmp_path, clock, uses_files=False)  # a service of a file has no deadline
    check = probe(10, deregister_critical_service_after_ns=100 * SECOND)
    host.status = "critical"
    async with started(host):
        await host.define(check)
        await host.clock.advance(85)
        await host.disturb(how, check)
        await host.clock.advance(14)
        assert "web" in host.local.services
        await host.clock.advance(2)
        await until(lambda: "web" not in host.local.services)


@pytest.mark.parametrize("change", [{"tcp": "host:2"}, {"interval_ns": 60 * SECOND}], ids=str)
async def test_a_new_target_or_shorter_interval_runs_soon(host: Host, change: Any) -> None:
    async with started(host):
        await host.define(probe())
        await host.clock.advance(100)
        await host.define(replace(probe(), **change))
        assert host.state == ("passing", "run 1")
        await host.clock.advance(2)
        assert host.state == ("passing", "run 2")


@pytest.mark.parametrize(("overdue_s", "status"), [(-3, "passing"), (3, "critical")])
async def test_an_old_state_is_not_trusted(host: Host, overdue_s: int, status: str) -> None:
    async with started(host):
        await host.define(probe(10, status="passing"))
        await host.clock.advance(2)
        await host.restart(10 + OVERDUE_S_MAX + overdue_s)
        assert (host.state[0], host.local.has_lost_states) == (status, status == "critical")
        await host.clock.advance(2)
        assert len(host.runs) == 2


@pytest.mark.parametrize(
    "check", [probe(status="passing"), ttl("c", 600, status="passing")], ids=["probe", "ttl"]
)
async def test_no_state_is_trusted_after_a_reboot(
    host: Host, check: CheckDefinition, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with started(host):
        await host.define(check)
        await host.clock.advance(2)
        monkeypatch.setattr(check_states, "boot_id", lambda: "another")
        await host.restart()
        assert (host.state, host.local.has_lost_states) == (("critical", ""), True)


async def test_a_state_is_stored_while_the_agent_runs(host: Host, tmp_path: Path) -> None:
    async with started(host):
        await host.define(probe())
        await host.clock.advance(2)
        path = tmp_path / "check-states"
        await until(lambda: path.exists() and b"run 1" in path.read_bytes())


async def test_damaged_states_are_skipped(host: Host, tmp_path: Path) -> None:
    host.status = "warning"
    async with started(host):
        await host.define(probe())
        await host.clock.advance(2)
        await host.stack.aclose()
        path = tmp_path / "check-states"
        path.write_bytes(path.read_bytes().replace(b"warning", b"passing") + b"\xff{")
        await host.start()
        assert host.state[0] == "critical"


@pytest.mark.parametrize("count", [12, 30])
async def test_a_few_new_checks_spread_over_their_interval(host: Host, count: int) -> None:
    async with started(host):
        await host.define(*(probe(20, id=f"c{number}") for number in range(count)))
        await host.clock.advance(25)
        host.runs.clear()
        await host.clock.advance(20)
    assert len(host.runs) == count
    assert len({round(at) for at in host.runs}) > 3


async def test_many_new_checks_run_soon_but_not_together(
    tmp_path: Path, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manual_clock, "SETTLE_TURNS", 2)
    host = Host(tmp_path, clock, uses_files=True)
    async with started(host):
        await host.define(*(probe(100, id=f"c{number}") for number in range(1000)))
        await until(lambda: clock.pending() >= 1000)
        await clock.advance(6)
        assert {check.status for check in host.local.checks.values()} == {"passing"}
        assert max(Counter(round(at, 1) for at in host.runs).values()) < 50
        host.runs.clear()
        await clock.advance(100)
    assert max(Counter(round(at) for at in host.runs).values()) < 80


@pytest.mark.parametrize(("down_s", "status"), [(25, "passing"), (45, "critical")])
async def test_a_result_ends_with_the_grace(host: Host, down_s: int, status: str) -> None:
    async with started(host):
        await host.define(probe(10, failures_before_critical=3))
        await host.clock.advance(2)
        host.local.expect_restart(30)
        host.status = "critical"
        await host.restart(down_s)
        assert host.state[0] == status

"""The agent's own overload makes checks late, never critical; the tests move time by hand."""

import asyncio
import errno
import os
import random
import resource
import signal
import socket
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from typing import Any

import pytest

from registry.agent.checks.probes import CALM_S, STARTING_MAX, STARTING_S, Probes
from registry.agent.checks.scheduler import StartQueue, run_check
from registry.agent.outbound import dialer as dialer_module
from registry.agent.outbound.dialer import Dialer
from registry.agent.outbound.overload import OWN_TIME_S_MAX, own_time
from registry.agent.records import LocalCheck
from registry.agent.telemetry.metrics import Metrics
from registry.config.check_types import check_key
from registry.config.definition_reader import read_check
from registry.errors import Overloaded
from registry.hooks import CheckResult
from registry.runtime import open_files
from registry.values.definitions import CheckDefinition
from registry.values.text.durations import SECOND
from support.agents.local_agent import KINDS, make_local, running, state_of, ttl
from support.agents.probes import bound, with_runner
from support.timing.manual_clock import ManualClock

PASS = CheckResult("passing", "ok")
TIMED_OUT = CheckResult("critical", "Timed out (1s) running check")
WARNING = "checks are late because this agent is overloaded"


class Target:
    """A check that passes as soon as `answer` is set, or raises `error`."""

    def __init__(self) -> None:
        self.answer = asyncio.Event()
        self.error: Exception | None = None
        self.runs = 0

    async def run(self) -> CheckResult:
        self.runs += 1
        if self.error is not None:
            raise self.error
        await self.answer.wait()
        return PASS


class Agent:
    """Runs probes with a timeout of one second."""

    def __init__(self, group: asyncio.TaskGroup) -> None:
        self.clock = ManualClock()
        self.metrics = Metrics()
        self.group = group
        self.probes = Probes(self.metrics, self.clock)
        self.tasks: list[asyncio.Task[Any]] = []

    def probe(self, runner: Any) -> asyncio.Task[CheckResult | None]:
        async def run() -> CheckResult | None:
            return (await self.probes.run(runner, "c", SECOND))[0]

        self.tasks.append(self.group.create_task(run()))
        return self.tasks[-1]

    def check(self, runner: Target, timeout_s: int = 1) -> list[CheckResult]:
        """Run a check each second. Returns the list that receives its results."""
        definition = CheckDefinition(id="c", interval_ns=SECOND, timeout_ns=timeout_s * SECOND)
        results: list[CheckResult] = []
        rng = random.Random(len(self.tasks))
        job = run_check(
            LocalCheck(definition, "", "api", runner),
            results.append,
            lambda _: None,
            clock=self.clock,
            rng=rng,
            starts=StartQueue(self.clock, rng),
            probes=self.probes,
        )
        self.tasks.append(self.group.create_task(job))
        return results

    @property
    def late(self) -> float:
        return self.metrics.cumulative()[1][self.metrics.series("agent.checks.late")].total


@asynccontextmanager
async def an_agent() -> AsyncIterator[Agent]:
    async with asyncio.TaskGroup() as group:
        yield (agent := Agent(group))
        for task in agent.tasks:
            task.cancel()


def runner_of(dialer: Dialer, **members: object) -> Any:
    definition = read_check({"Name": "c", **members}, source="http")
    return bound(KINDS[check_key(definition)].create({}, definition), dialer)


@pytest.fixture
def dialer() -> Iterator[Dialer]:
    with closing(Dialer()) as made:
        yield made


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as made:
        made.setblocking(False)
        yield made


async def test_a_target_that_hangs_is_critical_at_its_timeout() -> None:
    async with an_agent() as agent:
        probe = agent.probe(Target())
        await agent.clock.advance(0.99)
        assert not probe.done()
        await agent.clock.advance(0.05)
        assert (probe.result(), agent.late) == (TIMED_OUT, 0)


async def test_it_is_also_critical_if_the_agent_stalls_all_the_time() -> None:
    async with an_agent() as agent:
        probe = agent.probe(Target())
        for _ in range(30):
            await agent.clock.advance(0)
            agent.clock.stall(2)
        assert probe.result() == TIMED_OUT


@pytest.mark.parametrize("before_s", [0, 0.5, 0.999])
async def test_a_response_that_arrives_during_a_stall_counts(
    dialer: Dialer, listener: socket.socket, before_s: float
) -> None:
    loop = asyncio.get_running_loop()
    url = f"http://127.0.0.1:{listener.getsockname()[1]}"
    async with an_agent() as agent:
        probe = agent.probe(runner_of(dialer, HTTP=url))
        with (await loop.sock_accept(listener))[0] as sock:
            await loop.sock_recv(sock, 4096)
            await agent.clock.advance(before_s)
            agent.clock.stall(30)
            await agent.clock.advance(0)  # the timers fire before the loop reads the socket
            sock.send(b"HTTP/1.1 204 No Content\r\n\r\n")
            assert await probe == CheckResult("passing", f"HTTP GET {url}: 204 No Content Output: ")
        assert agent.late == 1


@pytest.mark.parametrize(("stall_s", "failures", "runs"), [(0, 1, 1), (30, 1, 2), (30, 9, 2)])
async def test_a_failure_during_a_stall_gets_a_second_attempt(
    stall_s: float, failures: int, runs: int
) -> None:
    class Dropped(Target):
        async def run(self) -> CheckResult:
            self.runs += 1
            agent.clock.stall(stall_s)
            return CheckResult("critical", "EOF") if self.runs <= failures else PASS

    async with an_agent() as agent:
        result = await agent.probe(target := Dropped())
    assert (target.runs, result == PASS) == (runs, runs > failures)


async def test_checks_that_are_due_together_start_in_groups() -> None:
    async with an_agent() as agent:
        target = Target()
        for _ in range(3 * STARTING_MAX):
            last = agent.probe(target)
        await agent.clock.settle()
        assert target.runs == STARTING_MAX
        await agent.clock.advance(2.1 * STARTING_S)
        assert target.runs == 3 * STARTING_MAX  # targets that hang do not keep their slots
        target.answer.set()
        assert await last == PASS


async def test_the_timeout_starts_with_the_probe(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(open_files, "outgoing_max", lambda _: 2)
    async with an_agent() as agent:
        hanging = Target()
        healthy = Target()
        for _ in range(4):
            agent.probe(hanging)
        probe = agent.probe(healthy)
        await agent.clock.advance(2)
        assert (hanging.runs, healthy.runs) == (4, 0)
        await agent.clock.advance(0.9)
        healthy.answer.set()
        assert await probe == PASS


async def test_targets_that_hang_leave_room_for_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(open_files, "outgoing_max", lambda _: 4)
    async with an_agent() as agent:
        hanging = [agent.check(Target(), timeout_s=3) for _ in range(12)]
        await agent.clock.advance(12)
        assert all(results[0].status == "critical" for results in hanging)
        healthy = Target()
        healthy.answer.set()
        results = agent.check(healthy)
        await agent.clock.advance(5)
        assert results == [PASS] * 5
        healthy.answer.clear()
        await agent.clock.advance(2.1)
        assert results[5:] == [TIMED_OUT]


async def test_an_overload_has_one_warning_and_no_result(caplog: pytest.LogCaptureFixture) -> None:
    async with an_agent() as agent:
        target = Target()
        target.answer.set()
        results = agent.check(target)
        for overloads in (1, 2):
            target.error = OSError(errno.EMFILE, "")
            results.clear()
            await agent.clock.advance(5)
            assert (results, caplog.text.count(WARNING)) == ([], overloads)
            target.error = None
            await agent.clock.advance(CALM_S + 1)
            assert set(results) == {PASS}
        assert agent.late >= 6


async def test_a_wait_for_the_agent_ends_without_a_result() -> None:
    class Stuck:
        async def run(self) -> None:
            with own_time():
                await asyncio.Event().wait()

    async with an_agent() as agent:
        probe = agent.probe(Stuck())
        await agent.clock.advance(OWN_TIME_S_MAX)
        assert (probe.result(), agent.late) == (None, 1)


@contextmanager
def no_free_file() -> Iterator[None]:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@pytest.mark.parametrize(
    "members",
    [
        {"HTTP": "http://127.0.0.1:9"},
        {"HTTP": "https://127.0.0.1:9"},
        {"TCP": "127.0.0.1:9"},
        {"TCP": "localhost:9"},
        {"UDP": "127.0.0.1:9"},
        {"H2PING": "127.0.0.1:9", "H2PingUseTLS": False},
        {"GRPC": "127.0.0.1:9"},
        {"OSService": "no-such-unit"},
        {"Args": ["false"]},
    ],
    ids=str,
)
async def test_a_run_without_a_free_file_has_no_result(dialer: Dialer, members: Any) -> None:
    runner = runner_of(dialer, **members)
    async with an_agent() as agent:
        "localhost".encode("idna")  # loads the codec
        with no_free_file():
            result = await agent.probe(runner)
        assert (result, agent.late) == (None, 1)


@pytest.mark.parametrize(("address", "is_own"), [("127.0.0.1", True), ("fe80::1", False)])
def test_no_local_port_is_told_from_no_local_address(address: str, is_own: bool) -> None:
    try:
        dialer_module._raise_if_own(OSError(errno.EADDRNOTAVAIL, ""), address)
    except Overloaded:
        assert is_own
    else:
        assert not is_own


async def test_only_the_lookup_of_a_name_counts_not_the_wait_for_a_thread(
    listener: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = threading.Event()
    names = []

    def look_up(host: str) -> list[str]:
        names.append(host)
        answers.wait()
        return ["127.0.0.1"]

    monkeypatch.setattr(dialer_module, "LOOKUPS_MAX", 1)
    monkeypatch.setattr(dialer_module, "_look_up", look_up)
    port = listener.getsockname()[1]
    with closing(Dialer()) as dialer:
        async with an_agent() as agent:
            *hanging, waiting = (
                agent.probe(runner_of(dialer, TCP=f"{host}:{port}")) for host in ("a", "a", "b")
            )
            await agent.clock.advance(10)
            answers.set()
            assert await waiting == CheckResult("passing", f"TCP connect b:{port}: Success")
    timed_out = CheckResult("critical", f"dial tcp a:{port}: i/o timeout")
    assert [probe.result() for probe in hanging] == [timed_out] * 2
    assert names == ["a", "b"]


async def test_an_address_that_fails_or_hangs_does_not_hide_the_next(
    dialer: Dialer, listener: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect_to = dialer_module._connect_to

    async def hangs_for_one(address: str, port: int) -> socket.socket:
        if address == "192.0.2.1":
            await asyncio.Event().wait()
        return await connect_to(address, port)

    monkeypatch.setattr(dialer_module, "NEXT_ADDRESS_S", 0.001)
    monkeypatch.setattr(dialer_module, "_connect_to", hangs_for_one)
    monkeypatch.setattr(dialer_module, "_look_up", lambda _: ["fe80::1", "192.0.2.1", "127.0.0.1"])
    result = await runner_of(dialer, TCP=f"web:{listener.getsockname()[1]}").run()
    assert result.status == "passing"


async def test_the_timeout_of_a_script_starts_with_the_program(dialer: Dialer) -> None:
    with with_runner(runner_of(dialer, Args=["sh", "-c", "echo $PPID"])) as runner:
        first = await runner.run()
        async with an_agent() as agent:
            os.kill(int(first.output), signal.SIGSTOP)  # as if the runner were busy
            probe = agent.probe(runner)
            await agent.clock.advance(10)
            os.kill(int(first.output), signal.SIGCONT)
            assert await probe == first


@pytest.mark.parametrize("reports", [True, False])
async def test_a_ttl_waits_for_the_reports_that_a_stall_has_held_up(reports: bool) -> None:
    local = make_local(clock := ManualClock())
    await local.start([], [ttl("c", 10)])
    async with running(local):
        local.runs.update_ttl("c", "passing", "")
        await clock.advance(9)
        clock.stall(30)
        await clock.advance(5)
        assert state_of(local, "c")[0] == "passing"
        if reports:
            local.runs.update_ttl("c", "passing", "")
        await clock.advance(6)
        assert state_of(local, "c")[0] == ("passing" if reports else "critical")

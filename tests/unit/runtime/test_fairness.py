"""Who loses when a budget is full, and whose call is next."""

import asyncio
import logging
from collections.abc import AsyncIterator
from functools import partial

import pytest

from registry.calls.base import WITH_TOKEN, TokenEnvelope, encode
from registry.calls.state import WRITE, WriteCall
from registry.errors import NoLeader, Overloaded, WaitedTooLong
from registry.runtime.fairness import call_budget
from registry.runtime.fairness.budget import Budget, Claim
from registry.runtime.fairness.call_budget import CallBudget
from registry.runtime.fairness.flow_keys import caller_at, current_caller
from registry.runtime.fairness.slots import Irrevocable, Slots
from registry.server.peers.fair_calls import classify
from registry.state.machine import encode_command
from registry.state.sessions import SessionRenew
from support.http_api.wire import outcome_of
from support.timing.waiting import until

LARGE = 500_000


@pytest.mark.parametrize(
    ("claims", "lost"),
    [
        pytest.param([("10.0.0.1", 100)], [], id="one caller may use everything"),
        pytest.param(
            [("10.0.0.1", 1), *[("10.0.0.2", 33)] * 3, ("10.0.0.3", 1)],
            [1],
            id="the oldest of the largest caller",
        ),
        pytest.param([("10.0.0.1", 1), ("10.0.0.1", 99), ("10.0.0.1", 1)], [1], id="its largest"),
        pytest.param([("10.0.0.1", 10), ("10.0.0.2", 95)], [1], id="the newcomer itself"),
        pytest.param(
            [("10.0.0.1", 20), *[(f"10.9.{n}.1", 1) for n in range(82)]],
            [1, 2],
            id="many addresses of one network",
        ),
        pytest.param(
            [("fd00:1::1", 20), *[(f"fd00:2:3:4::{n}", 1) for n in range(81)]], [1], id="IPv6"
        ),
    ],
)
def test_a_full_budget_displaces(claims: list[tuple[str, int]], lost: list[int]) -> None:
    budget = Budget(100, "things")
    displaced = list[int]()
    made = []
    for number, (address, amount) in enumerate(claims):
        made.append(Claim(budget, caller_at(address), partial(displaced.append, number)))
        made[-1].resize(amount)
    assert displaced == lost
    for claim in made:
        claim.release()
    assert (budget.held, budget._all.members, budget._all.by_size) == (0, {}, {})


def test_a_flood_gets_one_line_in_the_log(caplog: pytest.LogCaptureFixture) -> None:
    budget = Budget(1, "things")
    with caplog.at_level(logging.WARNING):
        for number in range(200):
            Claim(budget, caller_at(f"10.0.0.{number}"), lambda: None).resize(1)
    assert len(caplog.messages) == 1


class Calls:
    """Calls that work until they are told to end."""

    def __init__(self, group: asyncio.TaskGroup) -> None:
        self.group = group
        self.budget = CallBudget()
        self.started: list[str] = []
        self.tasks: list[asyncio.Task[object]] = []
        self.ends = asyncio.Semaphore(0)

    async def send(self, caller: str, count: int = 1, size: int = LARGE) -> None:
        async def work() -> None:
            self.started.append(caller)
            await self.ends.acquire()

        current_caller.set((caller,) if caller else ())
        self.tasks += [
            self.group.create_task(outcome_of(self.budget.run(size, work, kind="write")))
            for _ in range(count)
        ]
        await asyncio.sleep(0)


@pytest.fixture
async def calls() -> AsyncIterator[Calls]:
    async with asyncio.TaskGroup() as group:
        yield (made := Calls(group))
        for task in made.tasks:
            task.cancel()
    for slots in made.budget.slots.values():
        assert (slots.working, slots.queue.callers) == ({}, {})


async def test_one_caller_gets_a_quarter(calls: Calls) -> None:
    await calls.send("greedy", 20)
    await calls.send("other")
    assert calls.started == ["greedy"] * 4 + ["other"]


async def test_waiting_callers_take_turns(calls: Calls) -> None:
    for name in "abcd":
        await calls.send(name, 20)
    await calls.send("late")
    assert "late" not in calls.started
    for _ in range(5):
        calls.ends.release()
    await until(lambda: "late" in calls.started, seconds=5)


async def test_a_first_small_call_and_the_agents_own_calls_never_wait(calls: Calls) -> None:
    for name in "abcde":
        await calls.send(name, 300, size=0)
    del calls.started[:]
    await calls.send("other", 2, size=100)
    await calls.send("", 3)
    assert calls.started == ["other", "", "", ""]


async def test_a_call_that_waits_too_long_is_refused_and_never_runs(
    calls: Calls, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(call_budget, "QUEUED_S_MAX", 0.01)
    await calls.send("greedy", 5)
    assert isinstance(await calls.tasks[-1], Overloaded)
    assert len(calls.started) == 4


async def test_waiting_calls_are_bounded(calls: Calls) -> None:
    await calls.send("greedy", 200)
    assert isinstance(await calls.tasks[4], Overloaded)
    assert calls.budget.queued.held <= call_budget.QUEUED_BYTES_MAX


async def test_a_vital_call_passes_the_other_calls_of_its_caller(calls: Calls) -> None:
    await calls.send("greedy", 300, size=0)
    renewal = encode(WriteCall(0, encode_command(SessionRenew(id="a"))))
    priority, _ = classify(WITH_TOKEN, encode(TokenEnvelope("token", WRITE, renewal)))
    assert await calls.budget.run(0, lambda: asyncio.sleep(0, "renewed"), priority) == "renewed"


async def test_calls_do_not_wait_for_a_leader_one_after_the_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def hold() -> None:
        await asyncio.sleep(0)
        raise NoLeader

    monkeypatch.setattr("registry.runtime.fairness.slots.QUEUED_S_MAX", -1)
    slots = Slots(4)
    errors = await asyncio.gather(*(outcome_of(slots.run(("a",), "", 1, hold)) for _ in range(3)))
    assert [type(each) for each in errors] == [NoLeader, WaitedTooLong, WaitedTooLong]


async def test_a_write_in_the_log_keeps_its_slot_when_its_caller_leaves(calls: Calls) -> None:
    slots = Slots(4)
    applied = asyncio.Future[None]()
    write = calls.group.create_task(slots.run(("a",), "", 1, lambda: Irrevocable(applied)))
    await asyncio.sleep(0)
    write.cancel()
    await asyncio.wait([write])
    assert slots.working
    applied.set_result(None)
    await until(lambda: not slots.working)


@pytest.mark.parametrize(
    ("wait_s_max", "expected"), [(-1, [0, 1, 4, 2, 3]), (600, [0, 1, 2, 3, 4])]
)
async def test_the_newest_call_follows_one_that_started_too_late(
    wait_s_max: float, expected: list[int]
) -> None:
    slots = Slots(4, wait_s_max)
    started = []

    async def work(number: int) -> None:
        started.append(number)
        if number == 1:
            tasks[1].cancel()
        await asyncio.sleep(0)

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(slots.run(("a",), "", 1, partial(work, n))) for n in range(5)]
    assert started == expected

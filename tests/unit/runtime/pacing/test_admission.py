"""Lanes keep iterations short, and each gets its time."""

import asyncio
from functools import partial
from types import SimpleNamespace

import pytest

from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.fairness.priority import Priority
from registry.runtime.pacing import admission


async def test_a_flood_of_vital_requests_takes_only_its_share(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ran: list[Priority] = []  # each takes more than a slice
    monkeypatch.setattr(admission, "time", SimpleNamespace(thread_time=lambda: len(ran)))
    lanes = admission.running_lanes()
    loop = asyncio.get_running_loop()
    for priority in Priority:
        for _ in range(200):
            start = partial(loop.call_soon, ran.append, priority)
            lanes[priority].enter(((),), start, pytest.fail)
    while len(ran) < 600:  # noqa: ASYNC110 - one iteration at a time
        await asyncio.sleep(0)
    assert ran[-30:] == [*Priority] * 10


async def test_a_limit_lasts_while_it_is_reached_and_requests_succeed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now_s = 0.0
    lane = admission.Lane(1)
    flow = ("loud",)
    clock = SimpleNamespace(monotonic=lambda: now_s, thread_time=lambda: 0)
    monkeypatch.setattr(admission, "time", clock)
    for _ in range(9):
        assert lane.enter(flow, lambda: None, pytest.fail) is None
    lane.leave(flow, was_refused=True)
    for _ in range(4):
        now_s += admission.BACK_OFF_S / 2
        assert lane.refuses(flow)
        lane.leave(flow)
        for _ in range(2):
            lane.enter(flow, lambda: None, pytest.fail)
    lane.yield_to_input()
    assert lane.enter(("quiet",), lambda: None, pytest.fail) is not None
    now_s += admission.BACK_OFF_S
    assert not lane.refuses(flow)


async def test_long_computations_of_one_caller_leave_room_for_others() -> None:
    started: list[str] = []
    may_end = asyncio.Event()

    async def compute(address: str) -> None:
        async def work() -> None:
            started.append(address)
            await may_end.wait()

        current_caller.set((address,))
        await admission.run_long("list", work)

    lanes = admission.running_lanes()
    async with asyncio.TaskGroup() as group:
        for address in [*["loud"] * 20, "quiet"]:
            group.create_task(compute(address))
        await asyncio.sleep(0)
        may_end.set()
        assert started == [*["loud"] * lanes.long_reads.share, "quiet"]
    assert len(started) == 21

"""Long computations in threads: results, cancellation and pauses."""

import asyncio
import io
import itertools
import threading
import time

import pytest

from registry.runtime import background
from registry.runtime.background import (
    ComputationCancelled,
    Throttle,
    file_in_background,
    in_background,
)
from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.pacing.admission import running_lanes
from support.timing.waiting import until


async def test_the_result_and_the_error_reach_the_caller() -> None:
    assert await in_background(lambda throttle: sum(throttle.through(range(1000)))) == 499_500
    with pytest.raises(ZeroDivisionError):
        await in_background(lambda throttle: 1 // 0)


async def test_a_computation_stops_when_its_caller_is_cancelled() -> None:
    began = threading.Event()
    ended = threading.Event()

    def compute(throttle: Throttle) -> None:
        began.set()
        try:
            while True:
                throttle.step()
        except ComputationCancelled:
            ended.set()
            raise

    async with asyncio.TaskGroup() as group:
        task = group.create_task(in_background(compute))
        assert await asyncio.to_thread(began.wait, 10)
        task.cancel()
    assert await asyncio.to_thread(ended.wait, 10)


async def test_a_file_is_closed_if_its_caller_was_cancelled_after_the_last_step() -> None:
    file = io.BytesIO()
    began = threading.Event()
    may_end = threading.Event()

    def write(throttle: Throttle) -> io.BytesIO:
        began.set()
        may_end.wait(20)
        return file

    async with asyncio.TaskGroup() as group:
        task = group.create_task(file_in_background(write))
        assert await asyncio.to_thread(began.wait, 10)
        task.cancel()
    may_end.set()
    await until(lambda: file.closed)


async def test_urgent_work_does_not_wait_for_a_free_worker() -> None:
    may_end = threading.Event()
    async with asyncio.TaskGroup() as group:
        for _ in range(background.WORKERS):
            group.create_task(in_background(lambda _: may_end.wait(20)))
        urgent = group.create_task(in_background(lambda _: may_end.is_set(), is_urgent=True))
        await asyncio.wait([urgent], timeout=10)
        may_end.set()
    assert urgent.result() is False


def test_more_computations_sleep_longer(monkeypatch: pytest.MonkeyPatch) -> None:
    slept: list[float] = []
    worked = iter([0.0, *[0.002] * 3, *[0.004] * 3, 0.0041])
    monkeypatch.setattr(time, "thread_time", lambda: next(worked))
    monkeypatch.setattr(time, "process_time", itertools.count(1).__next__)  # others are busy
    monkeypatch.setattr(time, "perf_counter", itertools.count().__next__)
    monkeypatch.setattr(time, "sleep", slept.append)
    throttle = Throttle()
    throttle.begin()
    for others in (1, 4):
        monkeypatch.setattr(background, "_throttles", {Throttle() for _ in range(others)})
        throttle.step()
    throttle.step()  # no pause: the slice has just begun
    assert slept == pytest.approx([0.002 * 0.5, 0.002 * 5])


def test_a_step_reads_the_cpu_time_only_if_the_slice_may_be_over(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now_s = 0.0
    looks = []
    monkeypatch.setattr(time, "perf_counter", lambda: now_s)
    monkeypatch.setattr(time, "thread_time", lambda: looks.append(now_s) or 0.0)
    throttle = Throttle()
    throttle.begin()
    for now_s in (0.0005, 0.0015, 0.002, 0.003):  # noqa: B007 - the clock reads it
        throttle.step()
    assert looks == [0.0, 0.0015, 0.003]


def test_a_computation_sleeps_only_for_other_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    slept: list[float] = []
    own_s = others_s = 0.0
    monkeypatch.setattr(time, "thread_time", lambda: own_s)
    monkeypatch.setattr(time, "perf_counter", lambda: own_s + others_s)
    monkeypatch.setattr(time, "process_time", lambda: own_s + others_s)
    monkeypatch.setattr(time, "sleep", slept.append)
    throttle = Throttle()
    monkeypatch.setattr(background, "_throttles", {throttle})
    for of_others_s, pauses in ((0, 0), (0.0001, 1), (0, 1)):
        own_s, others_s = own_s + 0.002, others_s + of_others_s
        throttle.step()
        assert len(slept) == pauses


async def test_a_computation_does_not_wait_behind_a_flood_of_another_kind() -> None:
    """The applications of a host have one address. A login must not wait for all their lists."""
    current_caller.set(("127.0.0.1",))
    lanes = running_lanes()  # they last only while something refers to them
    flood = 20
    may_end = threading.Semaphore(0)

    def list_all(_: Throttle) -> None:
        may_end.acquire()

    def log_in(_: Throttle) -> None:
        pass

    async with asyncio.TaskGroup() as group:
        for _ in range(flood):
            group.create_task(in_background(list_all))
        login = group.create_task(in_background(log_in))
        await asyncio.sleep(0)  # no list may end before the login is in the queue
        may_end.release(lanes.long_reads.share)
        try:
            await asyncio.wait_for(login, 10)
        finally:
            may_end.release(flood)

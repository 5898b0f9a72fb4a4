"""Calls into a plugin have a time limit and are counted. Only timeouts pause a function."""

import asyncio
import inspect
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

import pytest

from registry.errors import Overloaded, PluginError
from registry.plugins.invoker import PAUSE_S, REQUESTS_MAX, TIMEOUTS_MAX, Breaker
from registry.plugins.record import ERRORS_MAX, HookEvent, PluginRecord
from registry.plugins.results import returning
from registry.plugins.threads import OUTSTANDING_MAX
from registry.plugins.workers import WORKERS_MAX
from registry.runtime.fairness.flow_keys import current_caller
from support.http_api.wire import outcome_of
from support.runs.campaign import assert_in_time
from support.timing.waiting import until

HOOK = "registry_something"


class Counted:
    def __init__(self) -> None:
        self.counts: dict[str, float] = {}

    def __call__(self, event: HookEvent) -> None:
        key = f"{event.metric},hook={event.hook},plugin={event.plugin}"
        self.counts[key] = self.counts.get(key, 0) + 1


@pytest.fixture
def record() -> Iterator[PluginRecord]:
    made = PluginRecord("mine", "test", on_event=Counted())
    yield made
    made.invoker.threads.close()


def fail() -> None:
    raise LookupError("nobody")


async def fail_soon() -> None:
    raise LookupError("nobody")


@pytest.mark.parametrize("function", [fail, fail_soon])
async def test_the_error_names_the_plugin(record: PluginRecord, function: object) -> None:
    with pytest.raises(PluginError, match=f"^plugin mine failed in {HOOK}: LookupError: nobody$"):
        await record.invoker.call(HOOK, function, limit_s=5)  # type: ignore[arg-type]
    assert record.report()["Errors"] == [f"{HOOK}: LookupError: nobody"]
    assert isinstance(record.on_event, Counted)
    assert record.on_event.counts == {
        f"plugin.calls,hook={HOOK},plugin=mine": 1,
        f"plugin.errors,hook={HOOK},plugin=mine": 1,
    }


async def test_a_call_ends_at_its_limit_and_the_loop_is_free(record: PluginRecord) -> None:
    go_on = threading.Event()
    with pytest.raises(PluginError, match="took longer than 1 s"):
        await record.invoker.call(
            HOOK, go_on.wait, limit_s=1
        )  # long enough for its thread to start

    async def block() -> None:
        go_on.wait()  # blocks only the plugin's event loop

    with pytest.raises(PluginError, match=r"took longer than 0\.05 s"):
        await record.invoker.call(HOOK, block, limit_s=0.05)
    assert record.report()["Outstanding"] == 2
    go_on.set()


def test_a_call_without_a_loop_ends_at_its_limit(record: PluginRecord) -> None:
    go_on = threading.Event()
    with pytest.raises(PluginError, match=r"took longer than 0\.05 s"):
        record.invoker.call_now(HOOK, go_on.wait, limit_s=0.05)
    go_on.set()


async def test_a_timeout_error_of_the_plugin_itself_is_kept(record: PluginRecord) -> None:
    async def wait() -> None:
        raise TimeoutError("the database is slow")

    with pytest.raises(PluginError, match="TimeoutError: the database is slow"):
        await record.invoker.call(HOOK, wait, limit_s=5)


async def test_an_exit_in_a_worker_thread_does_not_end_the_agent(record: PluginRecord) -> None:
    with pytest.raises(PluginError, match="SystemExit: 3"):
        await record.invoker.call(HOOK, sys.exit, 3, limit_s=5)


async def test_allowed_errors_are_not_failures(record: PluginRecord) -> None:
    with pytest.raises(LookupError, match="nobody"):
        await record.invoker.call(HOOK, fail, limit_s=5, allowed_errors=(LookupError,))
    assert record.report()["Errors"] == []


async def test_the_latest_errors_are_kept_and_all_are_counted(record: PluginRecord) -> None:
    for number in range(ERRORS_MAX + 5):
        record.failed(HOOK, f"failure {number}")
    report = record.report()
    assert report["Errors"] == [f"{HOOK}: failure {n + 5}" for n in range(ERRORS_MAX)]
    assert report["ErrorCount"] == ERRORS_MAX + 5


async def test_many_failures_neither_pause_a_function_nor_flood_the_log(
    record: PluginRecord, caplog: pytest.LogCaptureFixture
) -> None:
    for number in range(200):
        with pytest.raises(PluginError, match="ValueError"):
            await record.invoker.call_isolated(HOOK, int, f"no {number}", name="f", limit_s=60)
    for _ in range(10):
        with pytest.raises(PluginError, match="expected bytes"):
            await record.invoker.call_isolated(
                HOOK, returning(bytes, str), "nonsense", name="f", limit_s=60
            )
    assert await record.invoker.call_isolated(HOOK, int, "1", name="f", limit_s=60) == 1
    assert len(caplog.records) == ERRORS_MAX + 1  # the wrong result is a new kind of error


async def test_cancelling_a_call_ends_it_in_the_plugin(record: PluginRecord) -> None:
    begun = threading.Event()
    ended = threading.Event()

    async def wait() -> None:
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    async with asyncio.TaskGroup() as group:
        task = group.create_task(record.invoker.call(HOOK, wait, limit_s=None))
        assert await asyncio.to_thread(begun.wait, 5)
        task.cancel()
    assert await asyncio.to_thread(ended.wait, 5)


def test_the_breaker_admits_one_trial_after_each_pause() -> None:
    breaker = Breaker()
    now = 100.0
    for _ in range(TIMEOUTS_MAX):
        assert breaker.allows_call(now, 2)
        breaker.timed_out(now)
    for _ in range(10):
        assert not breaker.allows_call(now + PAUSE_S - 0.1, 2)
        now += PAUSE_S
        assert breaker.allows_call(now, 2)
        assert not breaker.allows_call(now + 1.9, 2)
        now += 2
        breaker.timed_out(now)
    assert breaker.was_open_since(now)
    assert not breaker.was_open_since(now + PAUSE_S)
    breaker.answered()
    breaker.timed_out(now)
    assert breaker.allows_call(now, 2)
    assert breaker.allows_call(now, 2)
    assert not breaker.was_open_since(-1)


async def test_timeouts_pause_only_their_function(
    record: PluginRecord, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.plugins.invoker.PAUSE_S", 600)
    go_on = threading.Event()
    hang = partial(record.invoker.call_isolated, HOOK, go_on.wait, name="f", limit_s=0.2)
    try:
        # Enough calls to block all threads of the function.
        for error in await asyncio.gather(*(outcome_of(hang()) for _ in range(WORKERS_MAX))):
            assert "took longer" in str(error)
        with pytest.raises(PluginError, match="is paused"):
            await hang()
        assert record.calls == WORKERS_MAX
        assert await record.invoker.call_isolated(HOOK, int, "1", name="other", limit_s=60) == 1
    finally:
        go_on.set()
    assert caplog.text.count(f"is paused plugin=mine hook={HOOK} name=f") == 1
    assert 0 < record.report()["LeftAlone"][HOOK] <= 600


async def test_many_calls_at_once_wait_for_their_turn(record: PluginRecord) -> None:
    """A refusal for this reason would fail writes that a validator accepts."""
    under_way = 0
    most = 0

    async def check(number: int) -> int:
        nonlocal under_way, most
        under_way += 1
        most = max(most, under_way)
        await asyncio.sleep(0)
        under_way -= 1
        return number

    count = OUTSTANDING_MAX * 4
    async with asyncio.TaskGroup() as group:
        calls = [
            group.create_task(
                record.invoker.call_isolated(HOOK, check, number, name="f", limit_s=10)
            )
            for number in range(count)
        ]
    assert [call.result() for call in calls] == list(range(count))
    assert 0 < most <= WORKERS_MAX
    assert record.errors == []


async def test_a_burst_waits_outside_the_time_limit_and_delays_no_other_function(
    record: PluginRecord,
) -> None:
    go_on = threading.Event()
    slow = partial(record.invoker.call_isolated, HOOK, go_on.wait, name="slow")
    async with asyncio.TaskGroup() as group:
        try:
            burst = [group.create_task(slow(limit_s=600)) for _ in range(OUTSTANDING_MAX)]
            other = group.create_task(
                record.invoker.call_isolated(HOOK, int, name="other", limit_s=600)
            )
            await asyncio.wait((other,), timeout=20)
            assert other.done()
            assert record.calls == WORKERS_MAX + 1, "no time limit runs for a call without a thread"
        finally:
            go_on.set()
    assert all(call.result() for call in burst)


async def test_one_client_cannot_take_all_calls_of_a_plugin(record: PluginRecord) -> None:
    async def hang() -> None:
        await asyncio.Event().wait()

    async def answer() -> str:
        return "answered"

    async with asyncio.TaskGroup() as group:
        current_caller.set(("greedy",))
        flood = [
            group.create_task(outcome_of(record.invoker.call_for_client(HOOK, hang, limit_s=60)))
            for _ in range(REQUESTS_MAX + 1)
        ]
        assert isinstance(await flood[0], Overloaded)
        current_caller.set(("other",))
        assert await record.invoker.call_for_client(HOOK, answer, limit_s=60) == "answered"
        assert await record.invoker.call_isolated(HOOK, answer, name="f", limit_s=60) == "answered"
        assert record.errors == []
        for task in flood:
            task.cancel()


async def test_waiting_calls_end_when_the_breaker_opens(record: PluginRecord) -> None:
    go_on = threading.Event()
    begin = time.monotonic()
    try:
        async with asyncio.timeout(10):
            results = await asyncio.gather(
                *(
                    record.invoker.call_isolated(HOOK, go_on.wait, name="f", limit_s=0.05)
                    for _ in range(2000)
                ),
                return_exceptions=True,
            )
    finally:
        go_on.set()
    assert all(isinstance(result, PluginError) for result in results)
    assert "is paused" in str(results[-1])
    assert_in_time(time.monotonic() - begin, 5, "the calls")


@pytest.mark.parametrize("is_checked", [False, True], ids=["plain", "checked result"])
async def test_a_coroutine_that_comes_too_late_is_closed(
    record: PluginRecord, is_checked: bool
) -> None:
    """Otherwise Python warns in the log that it was never awaited."""
    go_on = threading.Event()
    still_needed = asyncio.sleep(0)
    coroutine = asyncio.sleep(0, still_needed)

    def late() -> object:
        go_on.wait(60)
        return coroutine

    function = returning(str, late) if is_checked else late
    async with asyncio.TaskGroup() as group:
        call = group.create_task(record.invoker.call(HOOK, function, limit_s=None))
        await until(lambda: record.invoker.threads.pool_of(HOOK).busy == 1)
        call.cancel()
    go_on.set()
    await until(lambda: inspect.getcoroutinestate(coroutine) == inspect.CORO_CLOSED)
    await still_needed


def test_the_texts_in_a_named_tuple_are_escaped() -> None:
    class Tags(NamedTuple):
        first: str

    load = returning(Mapping[str, Any], lambda: {"tags": Tags("caf\udce9")})
    assert load() == {"tags": ("caf\\xe9",)}

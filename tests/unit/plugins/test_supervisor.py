"""A supervised task starts again after each failure, with growing pauses."""

import asyncio
import random
from collections.abc import Awaitable, Callable

import pytest

from registry.plugins import supervisor
from registry.plugins.record import HookEvent, PluginRecord
from registry.plugins.supervisor import PluginSupervisor
from registry.runtime.backoff import Backoff
from registry.runtime.supervisor import current_supervisor
from support.timing.waiting import until


@pytest.fixture
def events() -> list[HookEvent]:
    return []


@pytest.fixture
def record(events: list[HookEvent]) -> PluginRecord:
    return PluginRecord("mine", "test", on_event=events.append)


@pytest.fixture
def pauses(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The pauses that the supervisor chooses. It does not wait for them."""
    chosen: list[float] = []

    class Skipped(Backoff):
        def pause_s(self, retries: int, rng: random.Random | None = None) -> float:
            chosen.append(super().pause_s(retries, rng))
            return 0.0

    monkeypatch.setattr(supervisor, "Backoff", Skipped)
    return chosen


def raising(*errors: BaseException) -> Callable[[], Awaitable[None]]:
    """A task that raises these errors, one for each call, and then returns."""
    left = list(errors)

    async def run() -> None:
        if left:
            raise left.pop(0)

    return run


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (LookupError("no such key"), "LookupError: no such key"),
        (BaseException(3), "BaseException: 3"),
        (asyncio.CancelledError(), "CancelledError"),
    ],
    ids=["exception", "base", "cancelled-from-within"],
)
async def test_a_failed_task_starts_again_until_it_returns(
    record: PluginRecord,
    events: list[HookEvent],
    pauses: list[float],
    error: BaseException,
    reason: str,
) -> None:
    await PluginSupervisor(record).supervise(raising(error, error), name="work")
    assert record.errors == [f"task work: {reason}"]
    assert events.count(HookEvent("plugin.task_restarts", "mine", "task work")) == 2
    assert record.report()["Tasks"] == []


async def test_the_pause_doubles_up_to_a_minute(record: PluginRecord, pauses: list[float]) -> None:
    await PluginSupervisor(record).supervise(raising(*[OSError()] * 8), name="work")
    for pause, longest in zip(pauses, [1, 2, 4, 8, 16, 32, 60, 60], strict=True):
        assert longest / 2 <= pause <= longest


async def test_a_long_run_resets_the_pause(
    record: PluginRecord, pauses: list[float], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "HEALTHY_AFTER_S", 0.0)
    await PluginSupervisor(record).supervise(raising(*[OSError()] * 4), name="work")
    assert max(pauses) <= 1


async def test_the_report_shows_a_task_in_its_pause(
    record: PluginRecord, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "PAUSE_S_FIRST", 60.0)
    tasks = PluginSupervisor(record)
    tasks.supervise(raising(OSError("down")), name="fails")
    tasks.supervise(asyncio.Event().wait, name="waits")
    await until(lambda: record.errors)
    assert record.report()["Tasks"] == [
        {"Name": "fails", "State": "restarting", "Failures": 1, "LastError": "OSError: down"},
        {"Name": "waits", "State": "running", "Failures": 0, "LastError": ""},
    ]
    await tasks.cancel(30)
    assert record.report()["Tasks"] == []


async def test_an_error_while_a_task_is_cancelled_does_not_start_it_again(
    record: PluginRecord, pauses: list[float]
) -> None:
    started = asyncio.Event()

    async def run() -> None:
        try:
            started.set()
            await asyncio.Event().wait()
        finally:
            raise OSError("cannot close")

    tasks = PluginSupervisor(record)
    task = tasks.supervise(run, name="work")
    await started.wait()
    await tasks.cancel(30)
    assert task.cancelled()
    assert pauses == []


async def test_a_coroutine_cannot_be_supervised(record: PluginRecord) -> None:
    coroutine = asyncio.Event().wait()
    with pytest.raises(TypeError, match="needs a function"):
        PluginSupervisor(record).supervise(coroutine, name="work")  # type: ignore[arg-type]
    coroutine.close()


async def test_a_reported_problem_shows_no_url(
    record: PluginRecord, monkeypatch: pytest.MonkeyPatch
) -> None:
    of_agent = current_supervisor()
    monkeypatch.setattr(supervisor, "current_supervisor", lambda: of_agent)
    tasks = PluginSupervisor(record)
    tasks.report_attempt("403 from https://chat.example/s3cret today")
    await until(lambda: record.errors)
    shown = str([of_agent.failing(), record.errors])
    tasks.report_attempt(None)
    assert shown.count("403 from https://") == 2
    assert "s3cret" not in shown

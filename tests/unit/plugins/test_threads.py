"""The threads of a plugin: where its functions run, and what happens if they hang."""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import CancelledError

import pytest

from registry.errors import Overloaded
from registry.plugins import threads as module
from registry.plugins.threads import PluginThreads
from registry.plugins.workers import WORKERS_MAX
from registry.testing.process import wait_until


@pytest.fixture
def threads() -> Iterator[PluginThreads]:
    threads = PluginThreads("mine")
    yield threads
    threads.close()


def test_functions_run_in_workers_and_async_ones_on_the_loop(threads: PluginThreads) -> None:
    async def where() -> str:
        return threading.current_thread().name

    def where_now() -> str:
        return threading.current_thread().name

    assert threads.submit_async(where).result(5) == "plugin-mine"
    assert threads.submit(where_now).result(5) == "plugin-mine-1"


def test_async_calls_share_one_loop(threads: PluginThreads) -> None:
    async def loop() -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    assert threads.submit_async(loop).result(5) is threads.submit_async(loop).result(5)


def test_a_hanging_call_does_not_delay_the_next(threads: PluginThreads) -> None:
    go_on = threading.Event()
    hanging = [threads.submit(go_on.wait) for _ in range(WORKERS_MAX - 1)]
    assert threads.submit(lambda: 5).result(5) == 5
    assert threads.outstanding == WORKERS_MAX - 1
    go_on.set()
    assert all(each.result(5) for each in hanging)


def test_idle_workers_end_and_no_call_is_lost(
    threads: PluginThreads, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.plugins.workers.IDLE_S", 0.0)  # workers end as calls arrive
    workers = set()
    for count in [1, 2, 2 * WORKERS_MAX] * 20:
        calls = [threads.submit(threading.current_thread) for _ in range(count)]
        workers |= {call.result(30) for call in calls}
    wait_until(lambda: not any(each.is_alive() for each in workers), "the end of all workers")


def test_waiting_calls_have_a_limit_of_their_own(
    threads: PluginThreads, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "OUTSTANDING_MAX", 1)
    monkeypatch.setattr(module, "WAITING_MAX", 2)
    calls = [threads.submit_async(asyncio.Event().wait, waits=True) for _ in range(2)]
    with pytest.raises(Overloaded):
        threads.submit_async(asyncio.Event().wait, waits=True)
    assert threads.submit_async(lambda: 5).result(30) == 5
    for call in calls:
        call.cancel()
    wait_until(lambda: threads.waiting == 0, "the end of the cancelled calls")


def test_calls_beyond_the_limit_are_refused(
    threads: PluginThreads, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "OUTSTANDING_MAX", 2)
    go_on = threading.Event()
    calls = [threads.submit(go_on.wait) for _ in range(2)]
    with pytest.raises(Overloaded, match="plugin mine has 2 calls that have not ended"):
        threads.submit(print)
    with pytest.raises(Overloaded):
        threads.submit_async(print)
    go_on.set()
    for call in calls:
        call.result(5)


def test_cancelling_reaches_the_coroutine(threads: PluginThreads) -> None:
    begun = threading.Event()
    ended = threading.Event()

    async def wait() -> None:
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    call = threads.submit_async(wait)
    assert begun.wait(5)
    call.cancel()
    assert ended.wait(5)
    with pytest.raises(CancelledError):
        call.result(5)


def test_closing_ends_the_threads() -> None:
    threads = PluginThreads("closing")

    async def name() -> threading.Thread:
        return threading.current_thread()

    loop_thread = threads.submit_async(name).result(5)
    worker = threads.submit(threading.current_thread).result(5)
    threads.close()
    loop_thread.join(5)
    worker.join(5)
    assert not loop_thread.is_alive()
    assert not worker.is_alive()


def test_threads_start_when_they_are_needed() -> None:
    before = set(threading.enumerate())
    threads = PluginThreads("idle")
    assert set(threading.enumerate()) <= before
    threads.close()

"""Long messages on streams: their memory limit, and more of them than the thread can decode."""

import asyncio
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from registry.membership.shell import streams
from registry.membership.shell.streams import SHORT_BYTES, Streams, count_received
from registry.runtime.fairness import fair_queue
from registry.runtime.fairness.budget import Budget, Claim


def test_long_messages_share_a_memory_limit_and_short_ones_are_free() -> None:
    budget = Budget(10 * SHORT_BYTES, "messages")
    ended = list[str]()
    longest = count_received(Claim(budget, ("a",), lambda: ended.append("longest")))
    other = count_received(Claim(budget, ("b",), lambda: ended.append("other")))
    longest(10 * SHORT_BYTES)
    other(SHORT_BYTES)
    assert ended == []
    other(1)
    assert (ended, budget.held) == (["longest"], SHORT_BYTES + 1)


class SteppedThread:
    """Ends one job in each step. As in a real thread, a running job cannot be cancelled."""

    def __init__(self) -> None:
        self._jobs = deque[Future[None]]()

    def submit(self, *_: object) -> Future[None]:
        self._jobs.append(Future())
        return self._jobs[-1]

    def step(self) -> None:
        if self._jobs and self._jobs[0].running():
            self._jobs.popleft().set_result(None)
        while self._jobs and not self._jobs[0].set_running_or_notify_cancel():
            self._jobs.popleft()


@pytest.mark.parametrize("messages_max", [1000, 12], ids=["time-runs-out", "memory-runs-out"])
async def test_push_pulls_beyond_the_capacity_do_not_stop_the_replies(
    messages_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    load = 3
    step_s = 0.25
    steps_of_patience = 40
    steps = 120
    message = bytes(SHORT_BYTES + 1)
    live = Mock()
    stream = Mock(wait_closed=AsyncMock())
    accepted = Mock(peer=("127.0.0.1", 1))
    live.settings.swim.stream_timeout_ms = 1e9

    async def read_message(_: object, received: Callable[[int], None], *__: object) -> bytes:
        received(len(message))
        return message

    monkeypatch.setattr(streams, "read_message", read_message)
    monkeypatch.setattr(streams, "LONG_BYTES_MAX", messages_max * len(message))
    thread = SteppedThread()
    server = Streams(live)
    tasks = list[asyncio.Task[None]]()
    clock = SimpleNamespace(monotonic=lambda: len(tasks) // load * step_s)
    monkeypatch.setattr(fair_queue, "time", clock)
    monkeypatch.setattr(streams, "_thread", thread)
    monkeypatch.setattr(server, "_send_reply", reply := AsyncMock())
    async with asyncio.TaskGroup() as group:
        for _ in range(steps):
            thread.step()
            for _ in range(load):
                accepted.caller = (str(len(tasks)),)
                tasks.append(group.create_task(server._serve(accepted, stream, stream)))
                await asyncio.sleep(0)
            for late in tasks[: -load * steps_of_patience]:
                late.cancel()
            for _ in range(6):  # a result passes several futures
                await asyncio.sleep(0)
        for task in tasks:
            task.cancel()
    assert reply.await_count >= 0.8 * steps

"""Lanes keep iterations short, and each gets its time."""

import asyncio
from functools import partial
from types import SimpleNamespace

import pytest

from registry.runtime.pacing import admission
from registry.runtime.shares import Urgency


async def test_a_flood_of_vital_requests_takes_only_its_share(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ran: list[Urgency] = []  # each takes more than a slice
    monkeypatch.setattr(admission, "time", SimpleNamespace(thread_time=lambda: len(ran)))
    lanes, loop = admission.running_lanes(), asyncio.get_running_loop()
    for urgency in Urgency:
        for _ in range(200):
            start = partial(loop.call_soon, ran.append, urgency)
            lanes[urgency].enter(((),), start, pytest.fail)
    while len(ran) < 600:  # noqa: ASYNC110 - one iteration at a time
        await asyncio.sleep(0)
    assert ran[-30:] == [*Urgency] * 10

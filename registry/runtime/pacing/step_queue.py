"""Runs the costly steps of large requests one at a time, so that they cannot fill the event loop.

A request within the limits may still need tens of milliseconds. If hundreds of them ran in one
iteration of the loop, a leader would miss its heartbeats. So the loop is free after each such step,
for as long as the step took. A step runs at once if no other one has run just before.

Small steps overtake large ones, so a flood of the largest requests delays ordinary ones little.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
import time
from collections.abc import Callable
from typing import Final
from weakref import WeakKeyDictionary

#: A step of this many bytes lets smaller ones overtake it for one second.
_BYTES_PER_S: Final = 10_000

#: A shorter step is within the loop's budget, so the next one may run in the next iteration.
_PAUSE_S_MIN: Final = 0.005

_Step = Callable[[], object]

#: The waiting steps of each loop that runs a step or pauses, as a heap.
_waiting: WeakKeyDictionary[asyncio.AbstractEventLoop, list[tuple[float, int, _Step]]]
_waiting = WeakKeyDictionary()
_arrivals = itertools.count()


def call_in_turn(size_bytes: int, step: _Step) -> None:
    """Call `step` now, or when it is its turn."""
    loop = asyncio.get_running_loop()
    if loop in _waiting:
        due_s = loop.time() + size_bytes / _BYTES_PER_S
        heapq.heappush(_waiting[loop], (due_s, next(_arrivals), step))
    else:
        _waiting[loop] = []
        _run(loop, step)


async def take_turn(size_bytes: int) -> None:
    """Return when it is the caller's turn. The turn lasts until the caller waits again."""
    turn = asyncio.get_running_loop().create_future()

    def wake() -> None:
        if not turn.cancelled():
            turn.set_result(None)

    call_in_turn(size_bytes, wake)
    await turn


def _run(loop: asyncio.AbstractEventLoop, step: _Step) -> None:
    began_s = time.perf_counter()
    try:
        step()
    finally:
        loop.call_soon(_pause, loop, began_s)  # runs after a task that the step has woken


def _pause(loop: asyncio.AbstractEventLoop, began_s: float) -> None:
    if (took_s := time.perf_counter() - began_s) < _PAUSE_S_MIN:
        _run_next(loop)
    else:
        loop.call_later(took_s, _run_next, loop)


def _run_next(loop: asyncio.AbstractEventLoop) -> None:
    if _waiting[loop]:
        _run(loop, heapq.heappop(_waiting[loop])[2])
    else:
        del _waiting[loop]

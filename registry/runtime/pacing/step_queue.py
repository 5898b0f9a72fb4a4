"""Runs the costly steps of large requests one at a time, so that they cannot fill the event loop.

One large request may need tens of milliseconds. If hundreds ran in one iteration of the loop, a
leader would miss its heartbeats. So after each such step, the next waits for as long as the step
took. A step runs at once if no other has just run.

Small steps overtake large ones, so a flood of the largest requests delays ordinary ones little.
Steps of about the same size share a `FairQueue`.
"""

import asyncio
import math
import time
from collections.abc import Callable
from typing import Final
from weakref import WeakKeyDictionary

from registry.runtime.fairness.fair_queue import WAIT_S_MAX, FairQueue, Waiter
from registry.runtime.fairness.flow_keys import current_caller

#: Smaller steps may overtake a waiting step for up to `size / _BYTES_PER_S` seconds.
_BYTES_PER_S: Final = 10_000

#: A step shorter than this needs no pause after it.
_PAUSE_S_MIN: Final = 0.005

_Step = Callable[[], object]

#: Event loop -> its queues by (rounded size, longest wait). A loop is listed only while it runs a
#: step or pauses after one.
_waiting: WeakKeyDictionary[asyncio.AbstractEventLoop, dict[tuple[int, float], FairQueue]]
_waiting = WeakKeyDictionary()


def call_in_slice(size_bytes: int, step: _Step) -> None:
    """Call `step` now, or when it gets a time slice."""
    loop = asyncio.get_running_loop()
    if loop in _waiting:
        _queue(loop, size_bytes, math.inf).add((current_caller.get(),), step, step)
    else:
        _waiting[loop] = {}
        _run(loop, step)


async def wait_for_slice(size_bytes: int, *, may_refuse: bool = False) -> None:
    """Return when it is the caller's time slice. The slice lasts until the caller waits again.

    Pass `may_refuse` only if the request has had no effect yet. Under overload it then raises
    `WaitedTooLong`.
    """
    loop = asyncio.get_running_loop()
    if loop in _waiting:
        queue = _queue(loop, size_bytes, WAIT_S_MAX if may_refuse else math.inf)
        await Waiter(queue, (current_caller.get(),)).wait()
    else:
        call_in_slice(size_bytes, lambda: None)


def _queue(loop: asyncio.AbstractEventLoop, size_bytes: int, wait_s_max: float) -> FairQueue:
    low_bits = max(0, size_bytes.bit_length() - 2)
    queues = _waiting[loop]
    key = (size_bytes >> low_bits << low_bits, wait_s_max)
    if key not in queues:
        queues[key] = FairQueue(wait_s_max)
    return queues[key]


def _run(loop: asyncio.AbstractEventLoop, step: _Step) -> None:
    began_s = time.thread_time()
    try:
        step()
    finally:
        # Schedule `_pause` after the step, so that it also measures a task that the step has woken.
        loop.call_soon(_pause, loop, began_s)


def _pause(loop: asyncio.AbstractEventLoop, began_s: float) -> None:
    if (took_s := time.thread_time() - began_s) < _PAUSE_S_MIN:
        _run_next(loop)
    else:
        loop.call_later(took_s, _run_next, loop)


def _run_next(loop: asyncio.AbstractEventLoop) -> None:
    due_s = {}
    for (size_bytes, _), queue in _waiting[loop].items():
        if queue.tickets:
            due_s[queue] = queue.oldest.arrived_s + size_bytes / _BYTES_PER_S
    if due_s:
        _run(loop, min(due_s, key=due_s.__getitem__).start_next)
        for queue in due_s:
            queue.shed()  # runs after the step, so that refusals do not add to its measured time
    else:
        del _waiting[loop]

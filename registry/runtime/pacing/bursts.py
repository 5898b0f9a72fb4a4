"""A queue of short calls, of which a fixed number runs in one iteration of the event loop."""

import asyncio
from collections import deque
from collections.abc import Callable

#: The most steps per iteration. Parsing this many HTTP packets takes about 4 ms.
STEPS_PER_ITERATION = 64

#: The callback that resets the step count is scheduled only after this many steps, so that a light
#: load does not pay for it in every iteration.
_STEPS_PER_RESET = STEPS_PER_ITERATION // 2

#: With more steps than this in the queue, input arrives faster than it is handled.
WAITING_MAX = 256


class BurstQueue:
    """Spreads a burst of callbacks ("steps") over several iterations of the event loop.

    A burst occurs, for example, when 10,000 watchers connect or disconnect at once.
    `after_iteration` receives the number of steps since its last call.
    """

    def __init__(self, after_iteration: Callable[[int], object]) -> None:
        self._after_iteration = after_iteration
        self._count = 0
        self.waiting: deque[Callable[[], object]] = deque()
        self.has_ended = False

    def run(self, step: Callable[[], object]) -> None:
        """Call `step` now, or in a later iteration if this one is full. The order is kept."""
        self._count += 1
        if self._count == _STEPS_PER_RESET:
            asyncio.get_running_loop().call_soon(self._next_iteration)
        if self._count > STEPS_PER_ITERATION and not self.has_ended:
            self.waiting.append(step)
        else:
            step()

    def end(self) -> None:
        """Run all waiting steps now and stop delaying new steps, because the server is stopping."""
        self.has_ended = True
        while self.waiting:
            self.waiting.popleft()()

    def _next_iteration(self) -> None:
        self._after_iteration(min(self._count, STEPS_PER_ITERATION))
        # During a burst, run just one step per iteration. A longer iteration would let more input
        # pile up, which the loop then reads without a break.
        is_burst = self._count > 2 * STEPS_PER_ITERATION and len(self.waiting) > WAITING_MAX
        self._count = STEPS_PER_ITERATION - 1 if is_burst else 0
        if is_burst:
            asyncio.get_running_loop().call_soon(self._next_iteration)
        while self.waiting and self._count < STEPS_PER_ITERATION:
            self.run(self.waiting.popleft())

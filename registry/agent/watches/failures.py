"""Decides when a watch has failed for so long that `registry status` reports it."""

import math
from collections.abc import Callable

from registry.agent.clock import Clock

#: A watch is reported once it has this many failures in a row, and the first is this old.
#: Deploying the handler's server takes less time, so that it raises no alarm.
FAILURES_MIN = 3
FAILING_S_MIN = 300.0


class FailureStreak:
    """Counts failures in a row. Calls `on_change` when one of its two times has changed."""

    def __init__(self, clock: Clock, on_change: Callable[[], None]) -> None:
        self._clock = clock
        self._on_change = on_change
        self._count = 0
        self._began_s = 0.0
        self._hangs = False

    @property
    def report_at_s(self) -> float:
        """The monotonic time from which the failures are reported; infinite if they are too few."""
        if self._hangs:
            return -math.inf
        return self._began_s + FAILING_S_MIN if self._count >= FAILURES_MIN else math.inf

    @property
    def note_at_s(self) -> float:
        """The monotonic time from which even one failure is a note; infinite without a failure."""
        return self._began_s + FAILING_S_MIN if self._count else math.inf

    def set_hanging(self, hangs: bool) -> None:
        """A handler that has run for `FAILING_S_MIN` is reported at once, until it ends."""
        if hangs != self._hangs:
            self._hangs = hangs
            self._on_change()

    def failed(self) -> None:
        if not self._count:
            self._began_s = self._clock.monotonic()
        self._count += 1
        if self._count in (1, FAILURES_MIN):
            self._on_change()

    def succeeded(self) -> None:
        count, self._count = self._count, 0
        if count:
            self._on_change()

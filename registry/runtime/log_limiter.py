"""Limits log lines whose cause a caller or a peer can repeat at will."""

import asyncio
import math
import time
from collections.abc import Callable, Hashable


class LogLimiter:
    """Allows `lines_max` log lines per period, counted from the first line. Not thread-safe.

    `report` receives the number of suppressed lines at the end of the period. Only `report` needs
    an event loop.
    """

    def __init__(
        self,
        lines_max: int = 1,
        period_s: float = 60.0,
        *,
        clock: Callable[[], float] = time.monotonic,
        report: Callable[[int], None] | None = None,
    ) -> None:
        self._lines_max = lines_max
        self._period_s = period_s
        self._clock = clock
        self._report = report
        self._ends_s = -math.inf
        self._count = 0
        self._keys: set[Hashable] = set()
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_full(self) -> bool:
        """Whether the current period admits no further line."""
        return self._count >= self._lines_max and self._clock() < self._ends_s

    def allows(self, key: Hashable = None) -> bool:
        """Whether a line may be logged now. Each `key` is allowed only once per period."""
        if (now_s := self._clock()) >= self._ends_s:
            self.end_period()
            self._ends_s = now_s + self._period_s
        if key in self._keys:
            return False
        self._count += 1
        if self._count <= self._lines_max:
            if key is not None:
                self._keys.add(key)
            return True
        if self._report is not None and self._timer is None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(self._ends_s - now_s, self.end_period)
        return False

    def end_period(self) -> None:
        """Report the number of suppressed lines now, and allow logging again."""
        if self._report is not None and self._timer is not None:
            self._timer.cancel()
            self._report(self._count - self._lines_max)
        self._ends_s = -math.inf
        self._count = 0
        self._timer = None
        self._keys.clear()

"""The recent status changes of checks, which `flapping` reads."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from itertools import takewhile
from typing import Final

from registry.values.bounded_dict import BoundedDict

#: A check is flapping if its status changed at least this often within the window.
CHANGES_MIN: Final = 4
WINDOW_MS: Final = 10 * 60 * 1000

#: Limits of checks, and of changes for each check, that are kept: 5 MB at most.
CHECKS_MAX: Final = 10_000
CHANGES_MAX: Final = 50

#: Node name and check id, in lower case.
CheckKey = tuple[str, str]


class StatusChanges:
    """The times of recent status changes by check, ordered by the last change."""

    def __init__(self) -> None:
        self._times = BoundedDict[CheckKey, deque[int]](CHECKS_MAX)

    def note(self, checks: Iterable[CheckKey], now_ms: int) -> None:
        for check in checks:
            times = self._times[check] = self._times.get(check, deque(maxlen=CHANGES_MAX))
            times.append(now_ms)
        begin = now_ms - WINDOW_MS
        for check in list(takewhile(lambda each: self._times[each][-1] <= begin, self._times)):
            del self._times[check]

    def flapping(self, now_ms: int) -> list[tuple[CheckKey, list[int]]]:
        """The flapping checks with the times of their changes."""
        begin = now_ms - WINDOW_MS
        found = [
            (check, [at for at in times if at > begin])
            for check, times in self._times.items()
            if len(times) >= CHANGES_MIN
        ]
        return [(check, times) for check, times in found if len(times) >= CHANGES_MIN]

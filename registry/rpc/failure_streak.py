"""Tells a wrong setting from a server that stops or starts: only the wrong setting lasts."""

from dataclasses import dataclass

#: Failures last if they go on for this long. A server that starts may need an election first.
LASTING_S = 10.0


@dataclass(slots=True)
class FailureStreak:
    """The failed attempts in a row to use a server."""

    _began_s: float | None = None

    def add(self, now_s: float) -> bool:
        """Count a failed attempt, and return whether the failures have lasted."""
        if self._began_s is None:
            self._began_s = now_s
        return now_s - self._began_s >= LASTING_S

    def end(self) -> None:
        self._began_s = None

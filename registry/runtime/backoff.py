"""The pauses between attempts to reach a peer that is down, or to run a task that fails."""

from __future__ import annotations

import random
from dataclasses import dataclass

FIRST_S = 0.010
MAX_S = 40.0


@dataclass(slots=True)
class Backoff:
    """Doubles the pause with each failure in a row, from `first_s` to `max_s`, until `reset`.

    Each pause is shortened at random by up to half, so that the peers of a server that comes back
    do not all dial at once.
    """

    rng: random.Random
    max_s: float = MAX_S
    first_s: float = FIRST_S
    failures: int = 0
    #: The earliest time of the next attempt, on the clock of `now`.
    retry_at: float = 0.0

    def failed(self, now: float) -> float:
        """Count a failure. Returns the pause that follows it, in seconds."""
        # The exponent is limited too: a peer may be down for years.
        longest: float = min(self.max_s, self.first_s * 2.0 ** min(self.failures, 32))
        self.failures += 1
        pause = longest * self.rng.uniform(0.5, 1.0)
        self.retry_at = now + pause
        return pause

    def reset(self) -> None:
        """Forget all failures: the peer was reached, or is known to be up again."""
        self.failures = 0
        self.retry_at = 0.0

    def remaining(self, now: float) -> float:
        """Seconds until the next attempt; 0 if it may start now."""
        return max(0.0, self.retry_at - now)

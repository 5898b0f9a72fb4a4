"""Exponential back-off: the pause before a retry. Every loop whose pauses grow uses this module."""

from __future__ import annotations

import random
from typing import Final, NamedTuple


class Backoff(NamedTuple):
    """Pauses that double from `first_s` to `max_s`. The caller counts its retries, and waits."""

    first_s: float
    max_s: float

    def pause_s(self, retries: int, rng: random.Random | None = None) -> float:
        """Return the pause in seconds after this many retries in a row; `first_s` after none.

        With `rng` it is shortened at random by up to half, so that many callers of one server do
        not return at once.
        """
        # The exponent is limited too: a peer may be down for years.
        longest_s = min(self.first_s * 2.0 ** min(retries, 32), self.max_s)
        return longest_s * rng.uniform(0.5, 1.0) if rng else longest_s


#: During an outage, so that work goes on within two seconds of its end. An agent holds a request
#: while there is no leader, so most attempts are several seconds apart anyway.
OUTAGE: Final = Backoff(0.1, 1.0)
#: After a refusal, which lasts until a person acts.
REFUSAL: Final = Backoff(0.1, 15.0)


def retry_pause_s(failures: int, rng: random.Random, *, is_outage: bool = True) -> float:
    """Return the pause in seconds before a watch, a follower or a sync tries again."""
    return (OUTAGE if is_outage else REFUSAL).pause_s(failures, rng)

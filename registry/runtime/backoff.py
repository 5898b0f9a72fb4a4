"""Exponential back-off: the pause before a retry. Every loop whose pauses grow uses this module."""

import random
from typing import Final, NamedTuple


class Backoff(NamedTuple):
    """Pauses that double from `first_s` to `max_s`. The caller counts its retries, and waits."""

    first_s: float
    max_s: float

    def pause_s(self, retries: int, rng: random.Random | None = None) -> float:
        """Return the pause in seconds after this many retries in a row; `first_s` for 0.

        With `rng` the pause is shortened at random by up to half, so that the callers of one server
        do not all retry at the same moment.
        """
        # Cap the exponent, which would overflow after a very long outage.
        longest_s = min(self.first_s * 2.0 ** min(retries, 32), self.max_s)
        return longest_s * rng.uniform(0.5, 1.0) if rng else longest_s


#: The back-off during an outage. It is short, so that work resumes within two seconds. The retries
#: cause little load, because an agent holds each request for seconds while there is no leader.
OUTAGE: Final = Backoff(0.1, 1.0)
#: The back-off after a refusal. It is long, because a refusal lasts until a person acts.
REFUSAL: Final = Backoff(0.1, 15.0)


def retry_pause_s(failures: int, rng: random.Random, *, is_outage: bool = True) -> float:
    """Return the pause in seconds before a watch, an alias check or a sync tries again."""
    return (OUTAGE if is_outage else REFUSAL).pause_s(failures, rng)

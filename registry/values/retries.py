"""The pause before a watch, a follower or a sync tries again."""

from __future__ import annotations

import random

FIRST_S = 0.1
#: The limit during an outage, so that work goes on within two seconds of its end. An agent holds a
#: request while there is no leader, so most attempts are several seconds apart anyway.
OUTAGE_S_MAX = 1.0
#: The limit after a refusal, which lasts until a person acts.
REFUSED_S_MAX = 15.0

_RNG = random.Random()


def retry_pause_s(failures: int, rng: random.Random = _RNG, *, is_outage: bool = True) -> float:
    """Return the pause after this many failures in a row. It doubles up to a limit.

    It is shortened at random by up to half, so that many callers do not return at once.
    """
    limit_s = OUTAGE_S_MAX if is_outage else REFUSED_S_MAX
    return min(FIRST_S * 2.0 ** min(failures, 32), limit_s) * rng.uniform(0.5, 1.0)

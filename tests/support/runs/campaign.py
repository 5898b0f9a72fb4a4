"""What a test does differently in a campaign (`make campaign`, `campaigns.py`)."""

import os

#: Set in campaigns only. 1 is the full size; 0 keeps the size of `make test`.
SCALE_VARIABLE = "REGISTRY_SCALE"

IS_CAMPAIGN = SCALE_VARIABLE in os.environ
SCALE = float(os.environ.get(SCALE_VARIABLE, "0"))
IS_LONG = SCALE > 0


def size(short: int, full: int) -> int:
    """Return a number of rounds, requests or seconds: `full` times the scale, at least `short`."""
    return max(short, round(full * SCALE))


def assert_in_time(took_s: float, limit_s: float, what: str) -> None:
    """Check a measured time, in campaigns only.

    Other tests share the machine, so their times say nothing about the code. `make campaign
    NAME=timing` runs each file that uses this function, one test at a time.
    """
    if IS_CAMPAIGN:
        assert took_s < limit_s, f"{what}: {took_s:.3f} s, the limit is {limit_s:g} s"

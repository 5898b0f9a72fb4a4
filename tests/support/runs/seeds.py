"""Seeds for tests that use random values.

By default every run draws the same values, so a new failure is caused by a change of the code.
Campaigns set `REGISTRY_SEED=random` to find new cases. A failing test prints its seed; set the
variable of that test to replay it.
"""

import os
import random

#: If this variable is `random`, each run draws different values.
EVERYWHERE = "REGISTRY_SEED"

#: Any number; it is the same in all runs.
FIXED = 1


def is_random() -> bool:
    """Return whether this run should differ from the previous one."""
    return os.environ.get(EVERYWHERE) == "random"


def seed_from(variable: str) -> int:
    """Return the seed from an environment variable, or else a fixed or a random one."""
    if given := os.environ.get(variable):
        return int(given)
    return random.randrange(2**32) if is_random() else FIXED

"""Tells a deleted file from one that a tool deletes and writes again, as `git checkout` does."""

import math
import os
import time
from collections.abc import Collection
from contextlib import suppress

#: A missing file counts as deleted once its directory has been unchanged for this long.
QUIET_S = 1.0

_STEP_S = 0.02


def returns_soon(missing: Collection[str], read_at_s: float) -> bool:
    """Whether one of the files that a reading at this wall-clock time has missed is there again.

    It blocks for up to `QUIET_S`, and only if the file's directory has just changed.
    """
    changed_s = 0.0
    for directory in {os.path.dirname(name) or "." for name in missing}:
        with suppress(OSError):
            changed_s = max(changed_s, os.stat(directory).st_ctime)
    if changed_s < read_at_s - QUIET_S:
        return False
    wait_s = min(QUIET_S, changed_s + QUIET_S - time.time())
    for _ in range(math.ceil(wait_s / _STEP_S)):
        if any(map(os.path.isfile, missing)):
            break
        time.sleep(_STEP_S)
    return any(map(os.path.isfile, missing))

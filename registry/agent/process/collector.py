"""Settings of Python's garbage collector for an agent.

Reference counts free nearly all objects of an agent. The collector only finds cycles, which are
rare, and it stops all threads while it scans. So it should scan each object few times:

* Loaded modules are never scanned.
* New objects are scanned twice at most, in groups that take a few milliseconds.
* A full collection scans all other objects: 240 ms with 5,000 blocking queries. Python starts one
  when many objects have become old, even if they were freed since. An agent waits until its memory
  has really grown, or until a long time has passed.
"""

import gc
import sys
import time
from collections.abc import Mapping

#: A collection starts when the number of objects has grown by this much. The requests in progress
#: usually have fewer objects, so a steady load does not reach it.
YOUNG_OBJECTS_MAX = 10_000

#: A full collection is due when the number of memory blocks has doubled, and has grown by at least
#: this much (about 100 MiB).
GROWTH_BLOCKS_MIN = 1_000_000

#: A full collection is also due after this time, because a few blocks may hold large values.
FULL_INTERVAL_S = 600.0

#: A collection of the young generations also runs after this many requests. Each blocking request
#: keeps about 40 objects alive.
REQUESTS_PER_COLLECTION = 500

#: The collector's threshold during startup. Only a start that has to wait very long reaches it.
_START_OBJECTS_MAX = 1_000_000

_NEVER = 2**31 - 1
_OLDEST_GENERATION = 2


class FullCollections:
    """Allows a full collection only when it is due; a callback of `gc`."""

    def __init__(self) -> None:
        self._postpone()

    def __call__(self, phase: str, info: Mapping[str, int]) -> None:
        if phase != "stop":
            return
        if info["generation"] == _OLDEST_GENERATION:
            self._postpone()
        elif time.monotonic() >= self._due_s or sys.getallocatedblocks() >= self._due_blocks:
            gc.set_threshold(YOUNG_OBJECTS_MAX, 0, 0)

    def _postpone(self) -> None:
        blocks = sys.getallocatedblocks()
        self._due_blocks = blocks + max(blocks, GROWTH_BLOCKS_MIN)
        self._due_s = time.monotonic() + FULL_INTERVAL_S
        gc.set_threshold(YOUNG_OBJECTS_MAX, 0, _NEVER)


class RequestCollections:
    """Collects young objects after a fixed number of requests.

    Python triggers a collection by allocations minus deallocations. So all cached responses or
    watchers could be replaced without a collection, and the next collection would have to scan them
    at once: 45 ms for a full cache.
    """

    def __init__(self) -> None:
        self._requests = 0

    def count(self, requests: int) -> None:
        self._requests += requests
        if self._requests >= REQUESTS_PER_COLLECTION:
            self._requests = 0
            # Collecting by hand resets Python's allocation count, so Python may never start a
            # collection itself. Therefore run the full collection here when it is due.
            is_full_due = gc.get_threshold()[_OLDEST_GENERATION] == 0
            gc.collect(_OLDEST_GENERATION if is_full_due else _OLDEST_GENERATION - 1)


def pause_collector() -> None:
    """Suspend garbage collection while modules load, because loading creates almost no garbage."""
    gc.set_threshold(_START_OBJECTS_MAX, _NEVER, _NEVER)


def start_collector() -> None:
    """Switch to the settings for a running agent. Call this once, after the modules are loaded."""
    gc.freeze()
    gc.callbacks.append(FullCollections())

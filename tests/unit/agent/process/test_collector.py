"""Full collections are rare, and garbage is still limited."""

import subprocess
import sys

import pytest

#: In each round, 30,000 lists become old and are then dropped.
PROGRAM = """
import gc
from registry.agent.process import collector
collector.GROWTH_BLOCKS_MIN = 200_000
collector.FULL_INTERVAL_S = {interval_s}
collector.start_collector()
before = gc.get_stats()[2]["collections"]
for _ in range(10):
    lists = [[] for _ in range(30_000)]
    for each in lists if {has_cycles} else ():
        each.append(each)
print(gc.get_stats()[2]["collections"] - before)
"""


@pytest.mark.parametrize(
    ("has_cycles", "interval_s", "expected"),
    [
        pytest.param(False, 600, range(1), id="none-while-memory-is-freed"),
        pytest.param(True, 600, range(1, 3), id="few-when-garbage-grows"),
        pytest.param(False, 0, range(1, 30), id="after-the-interval"),
    ],
)
def test_full_collections(has_cycles: bool, interval_s: int, expected: range) -> None:
    program = PROGRAM.format(has_cycles=has_cycles, interval_s=interval_s)
    assert int(subprocess.check_output([sys.executable, "-c", program])) in expected


#: Each request replaces one of 5,000 objects, so Python's own count does not grow.
REPLACING = """
import asyncio, gc
from registry.agent.process import collector
from registry.runtime.pacing.bursts import BurstQueue
table = [set() for _ in range(5000)]
collector.FULL_INTERVAL_S = {interval_s}
collector.start_collector()
before = gc.get_stats()[2]["collections"]
async def serve(turns):
    for place in range(len(table)):
        turns.run(lambda: table.__setitem__(place, set()))
        await asyncio.sleep(0)
asyncio.run(serve(BurstQueue(collector.RequestCollections().count)))
print(len(gc.get_objects(0) + gc.get_objects(1)), gc.get_stats()[2]["collections"] - before)
"""


@pytest.mark.parametrize("interval_s", [0, 600])
def test_replaced_objects_are_scanned_in_small_groups(interval_s: int) -> None:
    program = REPLACING.format(interval_s=interval_s)
    new, full = map(int, subprocess.check_output([sys.executable, "-c", program]).split())
    assert new < 1000
    assert bool(full) == (interval_s == 0)

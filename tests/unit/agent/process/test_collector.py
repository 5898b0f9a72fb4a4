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

"""A pytest plugin that shows how far the workers of a parallel run have come with collecting.

In a fresh clone they first compile every module, and pytest-xdist prints nothing meanwhile.
"""

import sys
from collections.abc import Iterator
from itertools import count

import pytest

_FILES_PER_LINE = 50

_file_numbers: Iterator[int] = count()


def pytest_collectstart(collector: pytest.Collector) -> None:
    worker = getattr(collector.config, "workerinput", {}).get("workerid")
    is_counted = worker == "gw0" and isinstance(collector, pytest.Module)
    if is_counted and next(_file_numbers) % _FILES_PER_LINE == 0:
        # A worker's standard output is its connection to the main process.
        print(f"collecting {collector.nodeid} ...", file=sys.stderr, flush=True)

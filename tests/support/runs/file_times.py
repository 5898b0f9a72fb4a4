"""A pytest plugin that appends the time of each test file to the file in `REGISTRY_FILE_TIMES`.

A line has the seconds, fixtures included, and the path. `.ci/run` prints the slowest.
"""

import os
from collections import defaultdict
from pathlib import Path

import pytest

VARIABLE = "REGISTRY_FILE_TIMES"


class _FileTimes:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._seconds = defaultdict[str, float](float)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[report.nodeid.partition("::")[0]] += report.duration

    def pytest_sessionfinish(self) -> None:
        with self._path.open("a") as file:
            file.write("".join(f"{spent:.1f} {name}\n" for name, spent in self._seconds.items()))


def pytest_configure(config: pytest.Config) -> None:
    # Removed, so that neither the workers nor a pytest that a test starts count a second time.
    if path := os.environ.pop(VARIABLE, ""):
        config.pluginmanager.register(_FileTimes(Path(path)))

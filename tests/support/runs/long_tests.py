"""A pytest plugin that leaves out the long tests, and that measures which tests are long.

    --long=skip      leave out the tests that `tests/long_tests.txt` lists, as `make test` does
    --long=record    run all tests, and write that list anew

A test that is not listed runs, so a new test always runs, and a stale list costs only time. A test
with the marker `always` runs although it is listed.
"""

import time
from collections import defaultdict
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

LIST = "tests/long_tests.txt"

#: Tests of at least this many seconds are long. They take nearly all of the time.
LONG_S = 0.1

_HEADER = "# `make test` leaves these tests out. `make test LONG=record` writes this file.\n"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--long",
        choices=("run", "skip", "record"),
        default="run",
        help=f"what to do with the tests that {LIST} lists; record writes that file",
    )


def pytest_configure(config: pytest.Config) -> None:
    path = config.rootpath / LIST
    if config.getoption("--long") == "skip":
        config.pluginmanager.register(_Skipping(path))
    elif config.getoption("--long") == "record":
        if config.getoption("--for"):
            raise pytest.UsageError(f"{LIST} is written from a run of all tests: leave out FOR")
        config.pluginmanager.register(_Recording(path))


class _Skipping:
    def __init__(self, path: Path) -> None:
        self._listed = set(path.read_text("utf-8").splitlines()) if path.exists() else set()
        self._left_out = 0

    @pytest.hookimpl(trylast=True)  # after `-m`, so that no slow test is counted
    def pytest_collection_modifyitems(
        self, config: pytest.Config, items: list[pytest.Item]
    ) -> None:
        long = list(filter(self._is_long, items))
        config.hook.pytest_deselected(items=long)
        items[:] = [each for each in items if not self._is_long(each)]
        self._left_out = len(long)
        getattr(config, "workeroutput", {})["long_tests"] = len(long)

    def _is_long(self, item: pytest.Item) -> bool:
        return item.nodeid in self._listed and not item.get_closest_marker("always")

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        """Take the number from a worker. In a parallel run, only the workers collect tests."""
        self._left_out = getattr(node, "workeroutput", {}).get("long_tests", self._left_out)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.write_line(
            f"Left out: {self._left_out} long tests ({LIST}), and all that are marked slow.\n"
            "`make test FOR=word` or `make test LONG=run` adds the long tests, "
            "and `make test-all` adds both."
        )


class _Recording:
    """Measures each test apart from the fixtures that it shares with other tests.

    Otherwise the first test of a file would count as long, and without it the second one would.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._unreported_s = 0.0
        self._own_s = defaultdict[str, dict[str, float]](dict)  # by file and test
        self._shared_s = defaultdict[str, float](float)  # by file

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: pytest.FixtureDef[Any]
    ) -> Generator[None, object, object]:
        began_s = time.monotonic()
        try:
            return (yield)
        finally:
            if fixturedef.scope != "function":
                self._unreported_s += time.monotonic() - began_s

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, Any, Any]:
        report = yield
        report.shared_s = self._unreported_s  # a worker sends all attributes of a report
        self._unreported_s = 0.0
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = report.nodeid.partition("::")[0]
        shared_s = getattr(report, "shared_s", 0.0)
        tests = self._own_s[file]
        tests[report.nodeid] = tests.get(report.nodeid, 0.0) + report.duration - shared_s
        self._shared_s[file] += shared_s

    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> None:
        is_complete = exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED)
        if is_complete and not hasattr(session.config, "workerinput"):
            long = sorted(test for file in self._own_s for test in self._long_tests(file))
            self._path.write_text(_HEADER + "".join(f"{test}\n" for test in long), "utf-8")

    def _long_tests(self, file: str) -> list[str]:
        """Return a file's long tests. All are long if too few remain to pay for its fixtures."""
        tests = self._own_s[file]
        quick = [seconds for seconds in tests.values() if seconds < LONG_S]
        if sum(quick) + self._shared_s[file] >= LONG_S * len(quick):
            return list(tests)
        return [test for test, seconds in tests.items() if seconds >= LONG_S]

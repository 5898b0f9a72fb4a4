"""A pytest plugin that decides which tests a run has, and which of them may be skipped.

    make test        every test without a marker, except the long ones (`long_tests.py`)
    make test-all    also those, and those marked `slow`; last, one at a time, those marked
                     `alone`, and beside these, on idle cores, the slow tests in `tests/simulation`
    make campaign    also those marked `campaign`, in the files of that campaign

`--for drain`, as in `make test FOR=drain`, keeps the tests that have this word in their name or in
the path of their file. Unlike `-k`, it does not import the other files, which would take longer
than most selections take to run.

With `REGISTRY_REQUIRE_PROGRAMS=1`, as in CI, a test fails if it is skipped for a missing program.
"""

import os
import re
from collections.abc import Generator
from pathlib import Path

import pytest

from support.runs.campaign import IS_CAMPAIGN

REQUIRE_PROGRAMS = "REGISTRY_REQUIRE_PROGRAMS"

#: Every test in these folders is `slow`.
SLOW_FOLDERS = ("tests/browser/", "tests/engines/", "tests/plugins/")

_SLOW_FILE = re.compile(r"^pytestmark = \[?\s*pytest\.mark\.slow\b", re.MULTILINE)

#: Reasons for a skip that no installation removes. Any other reason counts as a missing program.
ACCEPTED_SKIPS = (
    "no docker on this machine",
    "no Docker engine is running",
    "the engine says that it forgets everything when closed",
    "root may read everything",
    "no IPv6 here",
    "hosts with systemd need root",
    "hosts with systemd are refused",
    "cannot make a PID namespace",
    "mounting is not permitted here",
    "this file system",
    "this system does not count what a process reads",
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--for", default="", metavar="WORD", help="only tests with this word in their name or path"
    )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave out a file if its text shows that none of its tests would be selected."""
    path = os.path.relpath(collection_path, config.rootpath)
    skips_slow = config.getoption("markexpr") == "not slow"
    if skips_slow and f"{path}/".startswith(SLOW_FOLDERS):
        return True
    if not collection_path.match("test_*.py"):
        return None
    text = collection_path.read_text("utf-8")
    if skips_slow and _SLOW_FILE.search(text):
        return True
    if re.search(r"class Test\w+\(", text):  # it may inherit tests from another file
        return None
    required = config.getoption("markexpr").partition(" and ")[0]
    is_in_text = required in ("slow", "alone") and not path.startswith(SLOW_FOLDERS)
    if is_in_text and f"mark.{required}" not in text:
        return True
    if not _has_word(config, path, *re.findall(r"(?:def test_|class Test)\w+", text)):
        return True
    return None  # False would overrule `--ignore`


@pytest.hookimpl(tryfirst=True)  # before `-m` selects
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        if item.nodeid.startswith(SLOW_FOLDERS):
            item.add_marker(pytest.mark.slow)
    config.hook.pytest_deselected(items=[each for each in items if not _is_wanted(each)])
    items[:] = filter(_is_wanted, items)


def _is_wanted(item: pytest.Item) -> bool:
    if item.get_closest_marker("campaign") and not IS_CAMPAIGN:
        return False
    return _has_word(item.config, item.nodeid.partition("[")[0])


def _has_word(config: pytest.Config, *names: str) -> bool:
    """Whether a word in one of the names starts with `--for`: "lease" is not in "release"."""
    pattern = "(?<![a-z])" + re.escape(config.getoption("--for").lower())
    return any(re.search(pattern, name.lower()) for name in names)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return _judge_skip((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return _judge_skip((yield))


def _judge_skip[Report: (pytest.TestReport, pytest.CollectReport)](report: Report) -> Report:
    if os.environ.get(REQUIRE_PROGRAMS) and report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2]
        if not any(accepted in reason for accepted in ACCEPTED_SKIPS):
            report.outcome = "failed"
            report.longrepr = f"{reason} ({REQUIRE_PROGRAMS} makes this a failure)"
    return report

"""A pytest plugin that decides which tests a run has, and which of them may be skipped.

    make test        every test without a marker; it needs only Python
    make test-all    also those marked `slow`; last, one at a time, those marked `alone`,
                     and beside these, on idle cores, the slow tests in `tests/simulation`
    make campaign    also those marked `campaign`, in the files of that campaign

With `REGISTRY_REQUIRE_PROGRAMS=1`, as in CI, a test fails if it is skipped for a missing program.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from typing import TypeVar

import pytest

from support.runs.campaign import IS_CAMPAIGN

Report = TypeVar("Report", pytest.TestReport, pytest.CollectReport)

REQUIRE_PROGRAMS = "REGISTRY_REQUIRE_PROGRAMS"

#: Every test in these folders is `slow`.
SLOW_FOLDERS = ("tests/browser/", "tests/engines/", "tests/plugins/")

#: Reasons for a skip that no installation removes. Any other reason counts as a missing program.
ACCEPTED_SKIPS = (
    "no docker on this machine",
    "no Docker engine is running",
    "the engine says that it forgets everything when closed",
    "root may read everything",
    "no IPv6 here",
    "cannot make a PID namespace",
    "mounting is not permitted here",
    "this file system",
    "this system does not count what a process reads",
)


@pytest.hookimpl(tryfirst=True)  # before `-m` selects
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        if item.nodeid.startswith(SLOW_FOLDERS):
            item.add_marker(pytest.mark.slow)
    if not IS_CAMPAIGN:
        config.hook.pytest_deselected(items=[each for each in items if _is_campaign(each)])
        items[:] = [each for each in items if not _is_campaign(each)]


def _is_campaign(item: pytest.Item) -> bool:
    return item.get_closest_marker("campaign") is not None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return _judge_skip((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return _judge_skip((yield))


def _judge_skip(report: Report) -> Report:
    if os.environ.get(REQUIRE_PROGRAMS) and report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2]
        if not any(accepted in reason for accepted in ACCEPTED_SKIPS):
            report.outcome = "failed"
            report.longrepr = f"{reason} ({REQUIRE_PROGRAMS} makes this a failure)"
    return report

"""A pytest plugin with the settings of Hypothesis. A failing example is shrunk only on request.

Shrinking takes minutes without any output, while the failure itself is known within a second.
"""

import shlex
from collections.abc import Generator

import pytest
from hypothesis import HealthCheck, Phase, settings

from support.runs import seeds

# Examples have no deadline, since other tests may keep the machine busy.
settings.register_profile(
    "shrink",
    deadline=None,
    derandomize=not seeds.is_random(),
    database=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile(
    "tests",
    settings.get_profile("shrink"),
    phases=[each for each in Phase if each not in (Phase.shrink, Phase.explain)],
)
settings.load_profile("tests")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    is_example = report.failed and "@reproduce_failure" in report.longreprtext
    if is_example and Phase.shrink not in settings().phases:
        command = (
            f".venv/bin/python -m pytest --hypothesis-profile=shrink {shlex.quote(report.nodeid)}"
        )
        advice = f"To find the smallest example, which can take minutes, run:\n{command}"
        report.sections.append(("This example was not shrunk", advice))
    return report

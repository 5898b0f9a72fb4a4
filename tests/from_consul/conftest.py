"""Tests with a real Consul. `support.from_consul.consul` finds it and starts its agents."""

from collections.abc import Generator

import pytest

from support.from_consul.consul import ConsulAgent, the_consul


@pytest.fixture
def consul_installed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets the agents of a test find Consul's program."""
    monkeypatch.setenv("REGISTRY_CONSUL_PROGRAM", the_consul().command[0])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the end of each Consul agent's log to the report of a failure."""
    report = yield
    if report.failed:
        for agent in sorted(ConsulAgent.instances, key=lambda agent: agent.log_path):
            report.sections.append((str(agent.log_path), agent.log_tail()))
    return report

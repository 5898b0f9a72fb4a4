"""The report of a failed test has what its agents logged meanwhile."""

import subprocess
import sys
from pathlib import Path

import pytest

TESTS = """
import pytest
from registry.testing import AgentProcess, wait_until

pytest_plugins = ["registry.testing.pytest_plugin"]
DEBUG = ["-dev", "-log-level=debug"]


@pytest.fixture(scope="module")
def lasting(tmp_path_factory):
    with AgentProcess(tmp_path_factory.mktemp("a"), name="lasting", arguments=DEBUG) as agent:
        yield agent


def make_it_log(agent, word):
    agent.client.get("/v1/kv/" + word.lower(), accept=(404,))
    wait_until(lambda: word.lower() in agent.log_tail(), "the line")


def test_passes(lasting):
    make_it_log(lasting, "EARLIER")


def test_fails(lasting, tmp_path):
    make_it_log(lasting, "MEANWHILE")
    with AgentProcess(tmp_path, name="brief", arguments=DEBUG) as brief:
        make_it_log(brief, "FLOODED")
        for _ in range(300):
            brief.client.get("/v1/kv/" + "x" * 200, accept=(404,))
        make_it_log(brief, "BEFORE-ITS-RESTART")
        brief.kill()
        brief.start()
    assert False


def test_fails_with_an_agent_in_its_process(registry_agent):
    agent = registry_agent()
    agent.write_config("broken.json", "{,}")
    agent.client.put("/v1/agent/reload")
    assert False
"""


@pytest.mark.slow
def test_a_failure_shows_the_end_of_what_its_agents_logged_meanwhile(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", f"--basetemp={tmp_path / 'base'}"]
    report = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True).stdout
    assert "2 failed, 1 passed" in report
    shown = ("agent lasting", "kv/meanwhile", "agent brief", "kv/before-its-restart", "faulty file")
    assert [each for each in shown if each not in report] == []
    assert [each for each in ("kv/earlier", "kv/flooded") if each in report] == []
    assert report.count("agent brief") == 1
    assert len(report) < 30_000

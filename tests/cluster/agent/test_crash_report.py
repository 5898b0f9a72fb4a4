"""An agent that dies of SIGSEGV leaves the stacks of its threads in its log."""

import signal
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess

pytestmark = pytest.mark.slow

NO_CORE_FILE = ("sh", "-c", 'ulimit -c 0 && exec "$@"', "sh")


def assert_crash_is_reported(agent: AgentProcess, log: Path) -> None:
    assert agent.process is not None
    assert "Fatal" not in agent.log_tail()
    agent.process.send_signal(signal.SIGSEGV)
    assert agent.process.wait(30) == -signal.SIGSEGV
    assert "Fatal Python error: Segmentation fault" in log.read_text()
    assert "most recent call first" in log.read_text()


def test_in_the_output(tmp_path: Path) -> None:
    with AgentProcess(tmp_path, prefix=NO_CORE_FILE) as agent:
        assert_crash_is_reported(agent, agent.log_path)


def test_in_the_newest_log_file(tmp_path: Path) -> None:
    log = tmp_path / "own.log"
    log.write_text("old line\n" * 20_000)
    config = {"log_file": str(log), "log_rotate_bytes": 100_000}
    with AgentProcess(tmp_path, config=config, prefix=NO_CORE_FILE) as agent:
        assert "old line" not in log.read_text()
        assert_crash_is_reported(agent, log)

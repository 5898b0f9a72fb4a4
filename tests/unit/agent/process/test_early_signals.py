"""Signals at each stage of an agent's start."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from registry.client import AgentUnreachable
from registry.testing.process import AgentProcess, wait_until

pytestmark = pytest.mark.fresh_interpreter

#: Runs the command, and sends it signals when the audit event "EVENT" first names "SUBJECT".
SIGNALLED = """
import os, runpy, signal, sys
event, subject, names = sys.argv[1:4]
del sys.argv[1:7]
names = names.split()
def hook(name, arguments):
    while name == event and names and subject in str(arguments[0]):
        os.kill(os.getpid(), getattr(signal, names.pop(0)))
sys.addaudithook(hook)
runpy.run_module("registry", run_name="__main__")
"""

STAGES = {
    "first import": ("import", "registry.cli.main"),
    "configuration": ("open", "00-test.json"),
    "late import": ("import", "registry.agent.node"),
    "store": ("open", "node-id"),
}


def signalled(root: Path, stage: str, names: str) -> AgentProcess:
    prefix = (sys.executable, "-c", SIGNALLED, *STAGES[stage], names)
    return AgentProcess(root, prefix=prefix, config={"pid_file": str(root / "pid")})


@pytest.mark.parametrize(
    ("stage", "name"),
    [
        ("first import", "SIGINT"),
        ("configuration", "SIGTERM"),
        ("late import", "SIGINT"),
        ("store", "SIGTERM"),
        ("store", "SIGUSR2"),
    ],
)
@pytest.mark.slow
def test_a_stop_is_a_clean_exit(tmp_path: Path, stage: str, name: str) -> None:
    agent = signalled(tmp_path, stage, name).start(wait=False)
    try:
        assert agent.process is not None
        assert agent.process.wait(60) == 0, agent.log_tail()
    finally:
        agent.kill()
    assert "Traceback" not in agent.log_tail()
    assert not (tmp_path / "pid").exists()


@pytest.mark.parametrize("stage", ["first import", "store"])
def test_other_signals_wait_for_the_agent(tmp_path: Path, stage: str) -> None:
    with signalled(tmp_path, stage, "SIGHUP SIGUSR1 SIGPIPE SIGHUP") as agent:
        wait_until(lambda: "reload:" in agent.log_tail(100_000), agent.log_tail)
        assert '"Gauges"' in agent.log_tail(100_000)
        assert agent.stop() == 0


def test_an_agent_runs_without_a_reader_of_its_output(tmp_path: Path) -> None:
    agent = AgentProcess(tmp_path)
    reading, writing = os.pipe()
    os.close(reading)
    words = [sys.executable, "-m", "registry", "agent", "-dev", f"-config-dir={agent.config_dir}"]
    environment = {**os.environ, "PYTHONUNBUFFERED": ""}
    agent.process = subprocess.Popen(words, stdout=writing, stderr=writing, env=environment)
    os.close(writing)

    def answers() -> bool:
        agent.check_running()
        try:
            return bool(agent.client.get("/v1/status/leader").json())
        except AgentUnreachable:
            return False

    try:
        wait_until(answers, "an answer")
        assert agent.stop() == 0
    finally:
        agent.kill()

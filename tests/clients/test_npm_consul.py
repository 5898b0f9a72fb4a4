"""The unmodified npm package `consul` against an agent; the calls are in node/calls.cjs."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess

pytestmark = pytest.mark.slow

CALLS = Path(__file__).parent / "node" / "calls.cjs"


@pytest.mark.essential
def test_calls_of_the_npm_package(agent: AgentProcess, npm_packages: Path) -> None:
    ended = subprocess.run(
        ["node", "--test", "--test-reporter=tap", str(CALLS)],
        env={
            **os.environ,
            "NODE_PATH": str(npm_packages),
            "AGENT_PORT": str(agent.ports["http"]),
            "AGENT_SERF_PORT": str(agent.ports["serf_lan"]),
        },
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    written = len(re.findall(r"^test\(", CALLS.read_text(), re.MULTILINE))
    assert f"# pass {written}" in ended.stdout, ended.stdout

"""An agent applies edits on a host at its limits, with odd file names, and in a container."""

import json
import subprocess
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess, wait_until
from support.platforms.client_packages import need

pytestmark = pytest.mark.slow


def in_namespace(setup: str) -> list[str]:
    """Return a prefix that first runs a shell command in new user and mount namespaces."""
    prefix = [need("unshare"), "-Urm", "sh", "-c", f'{setup} && exec "$@"', "sh"]
    if subprocess.run([*prefix, "true"], check=False).returncode:
        pytest.skip(f"a user namespace does not allow: {setup}")
    return prefix


def define(agent: AgentProcess, file: Path, name: str) -> None:
    """Write a service into the file, and wait until the agent has it."""

    def is_registered() -> bool:
        agent.check_running()
        return name in agent.client.get("/v1/agent/services").json()

    file.write_text(json.dumps({"service": {"name": name}}))
    wait_until(is_registered, agent.log_tail)


@pytest.mark.parametrize(("limit", "value"), [("instances", 0), ("watches", 1)])
def test_at_a_limit_of_inotify(tmp_path: Path, limit: str, value: int) -> None:
    prefix = in_namespace(f"echo {value} > /proc/sys/user/max_inotify_{limit}")
    with AgentProcess(tmp_path, prefix=prefix) as agent:
        file = tmp_path / "elsewhere"
        file.touch()
        (agent.config_dir / "web.json").symlink_to(file)
        define(agent, file, "first")
        define(agent, file, "second")
        assert agent.stop() == 0
    assert agent.log_path.read_text().count("file notifications are unavailable") == 1


def test_a_file_that_is_mounted_alone(tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    inside = tmp_path / "config.d" / "web.json"
    inside.parent.mkdir()
    inside.touch()
    outside.touch()
    with AgentProcess(tmp_path, prefix=in_namespace(f"mount --bind {outside} {inside}")) as agent:
        define(agent, outside, "first")
        define(agent, outside, "second")


def test_names_that_are_not_utf_8(tmp_path: Path) -> None:
    with AgentProcess(tmp_path) as agent:
        file = agent.config_dir / "caf\udce9.json"
        define(agent, file, "first")
        file.with_suffix(".txt").touch()
        define(agent, file, "second")
        file.write_text("{")
        assert r"caf\xe9.json:1" in agent.run("reload", status=1)
        assert r"files=[caf\xe9.json]" in agent.log_path.read_text()

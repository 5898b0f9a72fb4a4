"""The manual's restart keeps a node's locks, also under a systemd before version 244."""

import re
import subprocess
from pathlib import Path

import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from tools.docs.manual import DOCS

#: Stands in for systemd before 244, which stops a unit with SIGTERM also for a restart. As there,
#: `start` does nothing for a unit that is active.
OLD_SYSTEMD = """
sudo() { "$@"; }
systemctl() {
    case "$*" in
    "kill --kill-who=main --signal=SIG"*" registry") kill -s "${3#--signal=SIG}" "$(cat pid)" ;;
    "--quiet is-active registry") test -e pid ;;
    "start registry") test -e pid || echo start ;;
    "restart registry") kill -s TERM "$(cat pid)"; echo start ;;
    *) exit 2 ;;
    esac
}
"""


def restarts_in(page: str) -> list[str]:
    """Return the `systemctl` commands of each block in a page that restarts an agent."""
    runs = re.findall(r"(?m)(?:^\$ .*\bsystemctl .*\n)+", (DOCS / page).read_text())
    return [re.sub(r"(?m)^\$ ", "", each) for each in runs if "start registry" in each]


def restart(agent: AgentProcess, commands: str, directory: Path) -> None:
    done = subprocess.run(
        ["sh", "-ec", OLD_SYSTEMD + commands], cwd=directory, capture_output=True, timeout=90
    )
    assert (done.returncode, done.stdout) == (0, b"start\n"), done.stderr
    assert agent.process
    assert agent.process.wait(90) == 0  # so `Restart=on-failure` starts no agent of its own
    agent.start()


def test_the_manual_has_one_way_to_restart() -> None:
    assert len({*restarts_in("upgrade.md"), *restarts_in("install.md")}) == 1


@pytest.mark.slow
def test_a_lock_survives_the_restart_of_an_upgrade_but_not_a_plain_one(tmp_path: Path) -> None:
    cluster = AgentCluster(tmp_path, servers=1, clients=1, config={"restart_grace": "10m"})
    server, agent = cluster.agents
    agent.write_config("pid.json", {"pid_file": str(tmp_path / "pid")})

    def holder() -> str | None:
        found: str | None = server.client.get("/v1/kv/job").json()[0].get("Session")
        return found

    with cluster:
        node = f"/v1/health/node/{agent.name}"
        wait_until(lambda: "passing" in server.client.get(node).text, "the node's check")
        session = agent.client.put("/v1/session/create").json()["ID"]
        assert agent.client.put(f"/v1/kv/job?acquire={session}").json()

        restart(agent, restarts_in("upgrade.md")[0], tmp_path)
        assert holder() == session

        restart(agent, "sudo systemctl restart registry", tmp_path)
        wait_until(lambda: holder() is None, "the release of the lock")

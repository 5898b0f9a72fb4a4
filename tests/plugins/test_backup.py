"""`registry-backup` in a real cluster: the schedule survives changes of leader and restarts."""

from pathlib import Path
from typing import Any

import pytest

from registry.client import ApiError
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.plugins.packages import PLUGINS

pytestmark = pytest.mark.slow


def status_of(agent: AgentProcess) -> Any:
    """The status, or {} while there is no leader whose plugin has started."""
    try:
        return agent.client.get("/v1/backup").json()
    except ApiError:
        return {}


def leading(cluster: AgentCluster) -> list[str]:
    """The names of the agents that run the plugin's leader task."""
    return [
        agent.name
        for agent in cluster.running
        for plugin in agent.client.get("/v1/agent/plugins").json()
        if "backups" in [task["Name"] for task in plugin["Tasks"]]
    ]


def shows_the_gauge(agent: AgentProcess) -> bool:
    gauges = agent.client.get("/v1/agent/metrics").json()["Gauges"]
    return any(gauge["Name"].endswith(".last_success_timestamp_s") for gauge in gauges)


@pytest.mark.essential
def test_the_schedule_survives_changes_of_leader_and_restarts(tmp_path: Path) -> None:
    directory = tmp_path / "shared"

    def section(interval_s: int) -> dict[str, Any]:
        settings = {"directory": str(directory), "keep": 2, "interval_s": interval_s}
        return {"plugins": {"settings": {"registry_backup": settings}}}

    def assert_continues() -> None:
        """Only the leader runs the task, and it finds that no backup is due."""
        wait_until(lambda: leading(cluster) == [cluster.leader().name], cluster.leader().log_tail)
        wait_until(
            lambda: [*filter(shows_the_gauge, cluster.running)] == [cluster.leader()], "gauges"
        )
        wait_until(lambda: all(status_of(each) == first for each in cluster.running), "the status")
        assert sorted(directory.iterdir()) == files

    arguments = [f"-plugin-dir={PLUGINS / 'registry-backup'}"]
    with AgentCluster(tmp_path, config=section(3600), arguments=arguments) as cluster:
        wait_until(lambda: status_of(cluster.leader()).get("Last"), cluster.leader().log_tail)
        first = status_of(cluster.leader())
        files = sorted(directory.iterdir())
        assert Path(first["Last"]["File"]) in files

        deposed = cluster.leader()
        deposed.run("operator", "raft", "transfer-leader")
        wait_until(lambda: cluster.leader() is not deposed, deposed.log_tail)
        assert_continues()

        cluster.kill()
        cluster.start()
        assert_continues()

        for agent in cluster.agents:
            agent.write_config("20-often.json", section(1))
        killed = cluster.leader()
        killed.kill()
        follower = cluster.followers()[0]

        def has_replaced_the_files() -> bool:
            last = status_of(follower).get("Last")
            now = list(directory.iterdir())
            is_new = len(now) == 2 and all(path.suffix == ".snap" for path in now)
            return is_new and not {*files} & {*now} and bool(last) and last["Node"] != killed.name

        wait_until(has_replaced_the_files, cluster.leader().log_tail)

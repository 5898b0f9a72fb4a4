"""`registry-git` in a real cluster: commits are rolled out, refused and rolled back."""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from registry.client import ApiError
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import wait_until
from support.platforms.git_host import PASSWORD, git_host
from support.plugins.packages import PLUGINS

pytestmark = pytest.mark.slow

#: Two instances, whose checks fail while their configuration has `fatal: true`.
APPLICATION = """
import sys, threading
from registry_agent_client import SyncRegistry

with SyncRegistry(sys.argv[1]) as registry:
    settings = registry.config("web", instance=sys.argv[2])
    is_well = lambda: not settings.value.get("fatal")
    with registry.service("web", id=sys.argv[2], ttl="3s", check=is_well):
        threading.Event().wait()
"""


def test_a_good_a_broken_and_a_fatal_commit_while_leaders_die(tmp_path: Path) -> None:
    def read(path: str) -> Any:
        """None during an election."""
        try:
            return client.client.get(f"/v1/{path}").json()
        except ApiError:
            return None

    def log() -> str:
        return cluster.leader().log_tail()

    def states() -> dict[str, list[str]]:
        return {
            each["Commit"]: [app["State"] for app in each["Applications"]]
            for each in read("release/list") or ()
        }

    def running() -> list[int | None]:
        status = read("release/status/web") or {"Instances": []}
        return [it.get("Release") for it in status["Instances"] if it["Health"] == "passing"]

    def kill_the_leader() -> None:
        killed = cluster.leader()
        killed.kill()
        cluster.leader()
        killed.start()
        wait_until(cluster.is_whole, log)

    with ExitStack() as stack:
        host = stack.enter_context(git_host(tmp_path / "git"))
        manifest = "rollout: {bake: 2s, grace: 1s}"
        first = host.push({"registry.yaml": manifest, "web/default.yaml": "pool: 1"})
        cluster = stack.enter_context(
            AgentCluster(
                tmp_path,
                clients=1,
                config={"plugins": {"settings": {"registry_git": host.settings()}}},
                arguments=[f"-plugin-dir={PLUGINS / 'registry-git'}"],
            )
        )
        (client,) = cluster.clients
        wait_until(lambda: states() == {first: ["applied"]}, log)
        for name in ("web-1", "web-2"):
            command = [sys.executable, "-c", APPLICATION, client.http_address, name]
            stack.callback(stack.enter_context(subprocess.Popen(command)).kill)
        wait_until(lambda: running() == [1, 1], log)

        good = host.push({"web/default.yaml": "pool: 2"})
        assert "Success!" in client.run("release", "wait", f"-commit={good[:7]}")
        assert states()[good] == ["promoted"]
        assert running() == [2, 2]

        broken = host.push({"web/default.yaml": "pool: 3\nhosts: @"})
        kill_the_leader()
        wait_until(lambda: "web/default.yaml" in str(read("release/commits")), log)
        assert "git-releases" not in str(read("operator/findings"))
        for words in (["release", "status"], ["release", "status", "web"]):
            assert f"Commit {broken[:8]} of " in (printed := client.run(*words))
            assert "web/default.yaml: YAML is malformed" in printed
            assert "line 2" in printed
        assert running() == [2, 2]

        fatal = host.push({"web/default.yaml": "pool: 4\nfatal: true"})
        wait_until(lambda: fatal in states(), log)
        kill_the_leader()
        wait_until(lambda: states().get(fatal) == ["failed"], log, seconds=60)
        wait_until(lambda: running() == [2, 2], log)

        kill_the_leader()
        looked = host.listings
        wait_until(lambda: host.listings >= looked + 2, log)
        commits = [each["Commit"] for each in read("release/list")]
        assert commits == [fatal, broken, good, first]
        assert read("appconfig/web") == {"pool": 2}
        for commit, state in ((good, "served"), (broken, "stopped"), (fatal, "taken-back")):
            (result,) = read(f"release/commits?commit={commit}")
            assert [each["State"] for each in result["Applications"]] == [state]
        assert len(read("timeline?kind=commit")["Entries"]) == 1
        assert not any(PASSWORD in each.log_path.read_text() for each in cluster.agents)

"""The commands of the example workflow, as a runner's shell runs them. GitHub takes no part."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
import yaml

from registry.cli.main import main
from registry.testing.process import wait_until
from support.access.guarded import ROOT, GuardedThread, guarded_thread
from support.inputs.working_copies import write_files
from support.platforms.git_host import GitHost, git_host

WORKFLOW = Path(__file__).parents[2] / "examples/github-actions/config.yml"
WEB, JOBS, MANIFEST = "config/web/default.yaml", "config/jobs/default.yaml", "config/registry.yaml"


class Runner(NamedTuple):
    host: GitHost
    agent: GuardedThread

    def shell(self, script: str, directory: Path | None = None, token: str = ROOT) -> int:
        variables = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "REGISTRY_HTTP_ADDR": self.agent.address,
            "REGISTRY_HTTP_TOKEN": token,
            "GITHUB_STEP_SUMMARY": str(self.host.bare.parent / "summary.md"),
            "MESSAGE": "First\n\nmore",
        }
        return subprocess.call(
            ["bash", "-o", "pipefail", "-ec", script], cwd=directory, env=variables
        )

    def run(self, commit: str, job: str = "release") -> int:
        script = yaml.safe_load(WORKFLOW.read_text())["jobs"][job]["steps"][-1]["run"]
        return self.shell(script, self.host.checkout(commit))

    @property
    def price(self) -> int:
        return int(self.agent.ok("GET appconfig/web")["price"])


@pytest.fixture
def runner(tmp_path: Path) -> Iterator[Runner]:
    with (
        git_host(tmp_path) as host,
        guarded_thread(tmp_path, "server", "-server", "-bootstrap") as agent,
    ):
        yield Runner(host, agent)


def test_a_job_passes_unless_the_release_is_refused(runner: Runner, tmp_path: Path) -> None:
    def run(job: str, values: str) -> int:
        return runner.run(runner.host.push({WEB: values}), job)

    agent = runner.agent
    runner.host.push({MANIFEST: "rollout: {bake: 1s}"})
    assert (run("release", "a: 1"), run("check", "a: 2"), run("check", "a: [")) == (0, 0, 1)
    agent.ok("PUT agent/service/register", body={"Name": "web"})
    wait_until(lambda: bool(agent.ok("GET catalog/service/web")), "the instance")
    assert (run("release", "a: ["), run("release", "a: 3")) == (1, 0)
    assert agent.ok("GET release/rollout/web")["State"] == "untried"
    assert "~ a: 1 -> 2" in (tmp_path / "summary.md").read_text()


def test_the_hook_for_pre_commit_fails_for_a_broken_file(tmp_path, monkeypatch):
    hooks = yaml.safe_load((WORKFLOW.parents[1] / "pre-commit/pre-commit-config.yaml").read_text())
    words = hooks["repos"][0]["hooks"][0]["entry"].split()[1:]
    monkeypatch.chdir(tmp_path)
    for text, status in ("a: 1", 0), ("a: [", 1):
        write_files(tmp_path, {WEB: text})
        assert main(words) == status


@pytest.mark.slow
def test_an_old_job_that_is_repeated_after_a_hold_applies_nothing(runner: Runner) -> None:
    push = runner.host.push
    assert runner.run(push({WEB: "price: 10", JOBS: "workers: 1"})) == 0
    assert runner.run(push({WEB: "price: 1"})) == 0
    assert runner.shell("registry release rollback web") == 0
    assert runner.run(other_team := push({JOBS: "workers: 2"})) != 0
    assert runner.run(push({WEB: "price: 10"})) == 0
    assert runner.shell("registry release resume web") == 0
    assert (runner.run(other_team), runner.price) == (0, 10)


@pytest.mark.slow
def test_a_job_that_is_repeated_for_its_approval_passes(runner: Runner) -> None:
    push = runner.host.push
    assert runner.run(push({WEB: "price: 10"})) == 0
    commit = push({WEB: "price: 11", MANIFEST: "rollout: {approval: true}"})
    assert (runner.run(commit), runner.price) == (1, 10)
    push({"README.md": "A commit outside the directory."})
    assert runner.run(commit) != 0  # it is not skipped
    approver = runner.agent.issue('key_prefix "" { policy = "write" }').secret
    assert runner.shell("registry release approve 2", token=approver) == 0
    assert (runner.run(commit), runner.price) == (0, 11)

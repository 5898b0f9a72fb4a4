"""The commands of the example workflow, as a runner's shell runs them. GitHub takes no part."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import yaml

from registry.testing.process import wait_until
from support.access.guarded import ROOT, guarded_thread

WORKFLOW = Path(__file__).parents[2] / "examples/github-actions/config.yml"


def test_a_job_passes_unless_the_release_is_refused(tmp_path: Path) -> None:
    jobs = yaml.safe_load(WORKFLOW.read_text())["jobs"]
    (tmp_path / "config/web").mkdir(parents=True)
    (tmp_path / "config/registry.yaml").write_text("rollout: {bake: 1s}")
    with guarded_thread(tmp_path, "server", "-server", "-bootstrap") as agent:
        variables = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "REGISTRY_HTTP_ADDR": agent.address,
            "REGISTRY_HTTP_TOKEN": ROOT,
            "RUNNER_TEMP": str(tmp_path),
            "MESSAGE": "First\n\nmore",
        }

        def run(job: str, values: str) -> int:
            (tmp_path / "config/web/default.yaml").write_text(values)
            script = jobs[job]["steps"][1]["run"]
            return subprocess.run(["bash", "-ec", script], cwd=tmp_path, env=variables).returncode

        assert (run("release", "a: 1"), run("plan", "a: ["), run("plan", "a: 2")) == (0, 1, 0)
        agent.ok("PUT agent/service/register", body={"Name": "web"})
        wait_until(lambda: bool(agent.ok("GET catalog/service/web")), "the instance")
        assert (run("release", "a: ["), run("release", "a: 3")) == (1, 0)
        assert agent.ok("GET release/rollout/web")["State"] == "untried"
    assert "~ a: 1 -> 2" in (tmp_path / "plan.txt").read_text()

"""The core needs no feature: three servers and a client run from a copy that has none."""

import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import registry
from registry.testing.agent_cluster import AgentCluster, Host, loopback_address
from registry.testing.process import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.fresh_interpreter]

PLUGIN = """
from registry.hooks import CheckResult, CheckType, hookimpl

class Runner:
    def run(self):
        return CheckResult("passing", "from the plugin")

@hookimpl
def registry_check_types():
    return [CheckType(key="mine", type_name="mine", settings=str, create=lambda *_: Runner())]
"""


def copy_core(folder: Path) -> None:
    left_out = shutil.ignore_patterns("docs", "ui", "__pycache__")
    core = shutil.copytree(Path(registry.__file__).parent, folder / "registry", ignore=left_out)
    shutil.rmtree(core / "features")
    # Without this file, an editable installation would supply the original folder.
    (core / "features.py").write_text("raise ImportError('the core has imported a feature')")
    listing = core / "builtins.py"
    listing.write_text(re.sub(r"(?ms)^FEATURES: .*?^]", "FEATURES = []", listing.read_text()))


@pytest.mark.essential
def test_a_cluster_without_features_does_the_jobs_of_the_core(tmp_path: Path) -> None:
    copy_core(tmp_path / "core")
    (tmp_path / "plugins").mkdir()
    (tmp_path / "plugins" / "mine.py").write_text(PLUGIN)
    prefix = ("env", f"PYTHONPATH={tmp_path / 'core'}")
    hosts = [Host(loopback_address(), prefix=prefix) for _ in range(4)]
    arguments = ("-enable-script-checks", f"-plugin-dir={tmp_path / 'plugins'}")
    with AgentCluster(tmp_path, clients=1, hosts=hosts, arguments=arguments) as cluster:
        (agent,) = cluster.clients
        client = agent.client
        plugins = client.get("/v1/agent/plugins").json()
        assert [each["Name"] for each in plugins if each["Source"] == "builtin"] == ["builtin"]

        seen = tmp_path / "seen"
        checks = [{"args": ["echo", "from the script"]}, {"mine": "a"}]
        service = {"name": "web", "checks": [each | {"interval": "1s"} for each in checks]}
        watch = {"type": "key", "key": "a", "args": ["sh", "-c", f"cat >>{seen}"]}
        agent.write_config("web.json", {"service": service, "watches": [watch]})

        def outputs() -> list[str]:
            found = client.get("/v1/health/checks/web").json()
            return [each["Output"].strip() for each in found if each["Status"] == "passing"]

        wait_until(lambda: outputs() == ["from the script", "from the plugin"], agent.log_tail)

        client.put("/v1/kv/a", body=b"1")
        index = client.get("/v1/kv/a").json()[0]["ModifyIndex"]
        leader = cluster.leader()
        leader.kill()
        cluster.leader()
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(client.get, "/v1/kv/a", {"index": str(index), "wait": "60s"})
            cluster.leader().client.put("/v1/kv/a", body=b"2")
            assert waiting.result().json()[0]["Value"] == "Mg=="
        wait_until(lambda: seen.exists() and "Mg==" in seen.read_text(), "the watch's handler")

        def failed() -> list[str]:
            return [each["Node"] for each in client.get("/v1/health/state/critical").json()]

        wait_until(lambda: failed() == [leader.name], "gossip to find the failure", seconds=60)

"""Plugins that were written for 0.13 run unchanged: the promise of `registry/docs/stability.md`.

Never edit these plugins, unless the changelog of the previous minor version announces the change.
"""

import json
from hashlib import sha256
from pathlib import Path

from registry.testing.process import AgentProcess, wait_until
from support.upgrades.stored import DIRECTORY

PLUGINS = DIRECTORY / "plugins_0_13"

DEFINITIONS = """
watches = [{type = "keyprefix", prefix = "app/", mirror = "keys.json"}]
[service]
name = "db"
address = "127.0.0.1"
port = 5432
check = {name = "rows", interval = "1s", sql = {path = "%s", query = "SELECT 7"}}
"""


def test_the_plugins_are_unchanged() -> None:
    content = b"".join(path.read_bytes() for path in sorted(PLUGINS.glob("*.py")))
    assert sha256(content).hexdigest()[:16] == "8d48360a7b7b1321", __doc__


def test_the_plugins_of_the_stable_hooks_work(tmp_path: Path) -> None:
    flags = ("-server", "-bootstrap", "-storage-engine=journal", f"-plugin-dir={PLUGINS}")
    settings = {"plugins": {"settings": {"mirror": {"directory": str(tmp_path)}}}}
    mirror = tmp_path / "keys.json"
    with AgentProcess(tmp_path / "server", arguments=flags, config=settings) as server:
        server.client.kv_put("app/a", b"1")
        server.kill()
        server.write_config("db.conf", DEFINITIONS % (tmp_path / "db"))
        server.start()

        wait_until(mirror.exists, "the handler's file")
        seen = json.loads(mirror.read_text())
        assert (seen["type"], seen["keys"]) == ("keyprefix", {"app/a": "1"})
        assert seen["index"] >= seen["json"][0]["ModifyIndex"]

        wait_until(lambda: server.client.get("/v1/health/service/db?passing").json(), "two runs")
        (check,) = server.client.get("/v1/agent/checks").json().values()
        assert (check["Type"], check["Output"]) == ("sqlite", "rows at 127.0.0.1:5432 is 7")

        server.write_config("broken.conf", "[")
        assert "broken.conf: not TOML" in server.run("reload", status=1)
        assert server.stop() == 0
        assert (tmp_path / "db.closed").exists()
        assert "plugin failed" not in server.log_tail(100_000)

"""A plugin that cannot load and a watch that keeps failing are reported, as a faulty file is."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from registry.agent.self_checks.dry_run_start import dry_run_start
from registry.agent.watches import failures
from registry.app.validation import validate_paths
from registry.errors import ConfigError
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES
from unit.agent.test_faulty_files import PLUGIN, RELOAD, Host, ports

SETTINGS = """
import msgspec

@hookimpl
def registry_settings():
    return msgspec.defstruct("Settings", [("password", str)])
"""
BROKEN = {
    "import": "import gone_with_the_upgrade",
    "hook": PLUGIN.replace("settings=object", "former_argument=1") + SETTINGS,
    "emptied": "",
    "unmarked": PLUGIN.replace("@hookimpl", ""),
    "one unmarked": PLUGIN.replace("@hookimpl", "", 1) + SETTINGS,
}
CHECK = {"probe": "x", "interval": "1h", "status": "passing"}


@pytest.mark.parametrize("text", BROKEN.values(), ids=BROKEN)
async def test_an_agent_starts_without_a_broken_plugin(tmp_path: Path, text: str) -> None:
    host = Host(tmp_path)
    (tmp_path / "team.py").write_text(text)
    content = {
        "plugins": {"settings": {"team": {"password": "s3cret"}}},
        "services": [{"name": "web", "check": CHECK}, {"name": "db"}],
        "check": {"name": "extra", "service_id": "db", **CHECK},
        "watches": [{"type": "nodes", "notify": "x"}],
    }
    host.write("all", content)
    host.define("api", check={"ttl": "1h"})
    [error] = validate_paths([host.files / "all.json"], "", [str(tmp_path)]).errors.found
    assert "plugins.disable and remove its checks and watches" in str(error)
    async with host.agent("-dev", f"-plugin-dir={tmp_path}") as agent:
        for name in ("web", "db"):
            health = await agent.send(f"GET agent/health/service/id/{name}")
            assert (health.status_code, "plugin team" in health.text) == (503, True)
        await agent.until("operator/findings", lambda found: "plugins.disable" in str(found))
        assert await agent.run_command("", "status") == 3
        assert "s3cret" not in (await agent.send("GET agent/self")).text
        await agent.ok(RELOAD)
        host.define("api", 2, check={"ttl": "1h", "nots": "a mistake is still a mistake"})
        assert "api.json" in (await agent.send(RELOAD)).text
        assert (await ports(agent))["api"] == 1
    host.define("api")
    with pytest.raises(ConfigError, match="required plugin 'team'"):
        async with host.agent(f"-plugin-dir={tmp_path}", plugins={"require": ["team"]}):
            pass


@pytest.mark.slow
async def test_a_broken_plugin_fails_the_checks_before_a_restart(tmp_path: Path) -> None:
    host = Host(tmp_path)
    (tmp_path / "team.py").write_text(BROKEN["import"])
    settings = {"plugins": {"settings": {"team": {"a": 1}}}}
    host.write("agent", {"data_dir": str(host.data), "bind_addr": "127.0.0.1", **settings})
    host.write("ports", {"ports": dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES)), strict=True))})
    folder = f"-plugin-dir={tmp_path}"
    arguments = [folder, f"-config-dir={host.files}"]
    objection = (await dry_run_start("s1", arguments)).objection
    assert objection.startswith("s1 would restart without the plugin team")
    assert "plugins.disable" in objection
    words = [sys.executable, "-m", "registry", "validate", "-quiet", folder, str(host.files)]
    done = await asyncio.to_thread(subprocess.run, words, capture_output=True, text=True)
    [line] = done.stderr.splitlines()
    assert (done.returncode, "gone_with_the_upgrade" in line) == (1, True)

    host.write("off", {"plugins": {"disable": ["team"]}})
    assert (await dry_run_start("s1", arguments)).has_passed
    assert not validate_paths([host.files], "", [str(tmp_path)]).errors.found


@pytest.mark.parametrize("end", ["success", "edit"])
async def test_a_failing_watch_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    monkeypatch.setattr(failures, "FAILING_S_MIN", 0.1)
    host = Host(tmp_path)
    repaired = tmp_path / "repaired"
    watch = {"type": "key", "key": "private", "args": ["test", "-e", str(repaired)]}
    host.write("watch", {"watches": [watch]})
    async with host.agent("-dev") as agent:
        for runs in (1, 2):
            await agent.until(
                "agent/watches",
                lambda found, runs=runs: (found[0]["Runs"], found[0]["Result"]) == (runs, "failed"),
            )
            found = await agent.until("operator/findings")
            assert [each["Severity"] for each in found] == ["note"]
            assert "watch.json:1 has failed" in found[0]["Text"]
            await agent.ok(RELOAD)
        await agent.until("operator/findings", lambda found: "watch.json:1 keeps" in str(found))
        if end == "success":
            repaired.touch()
        else:
            host.write("watch", {"watches": [watch | {"key": "other"}]})
        await agent.ok(RELOAD)
        await agent.until("operator/findings", lambda found: not found)

"""Real servers keep their storage engine, change it as the manual says, and try their restart."""

import os
import shutil
import socket
from pathlib import Path
from typing import Any

import pytest

from registry.plugins.discovery import GROUP
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.essential]

SQLITE = f"-plugin-dir={Path(__file__).resolve().parents[3] / 'plugins' / 'registry-sqlite'}"
TOKENS = {"initial_management": "root", "default": "root"}
ACL: dict[str, object] = {"acl": {"enabled": True, "default_policy": "deny", "tokens": TOKENS}}


def image(directory: Path) -> dict[Path, object]:
    return {each: each.stat().st_mtime_ns for each in directory.rglob("*")}


def has_key(agent: AgentProcess) -> bool:
    query = {"raw": "1", "stale": "1"}
    return agent.client.get("/v1/kv/a", query, accept=(200, 403, 404, 500)).body == b"kept"


def test_a_single_server_changes_its_engine_only_by_a_snapshot(tmp_path: Path) -> None:
    def server(*flags: str) -> AgentProcess:
        arguments = ("-server", "-bootstrap", SQLITE, *flags)
        return AgentProcess(tmp_path, arguments=arguments, config=ACL)

    backup = str(tmp_path / "backup.snap")
    with server() as agent:
        agent.client.kv_put("a", b"kept")
        agent.run("snapshot", "save", backup)
    before = image(agent.data_dir)
    agent = server("-storage-engine=sqlite")
    with pytest.raises(AssertionError, match="but the setting is sqlite"), agent:
        pass
    assert image(agent.data_dir) == before

    (agent.data_dir / "store").rename(tmp_path / "old")
    with agent:
        agent.run("snapshot", "restore", backup)
    with server() as agent:
        wait_until(lambda: has_key(agent), "the key, without the flag")
    assert not (agent.data_dir / "store" / "CURRENT").exists()


def install_plugin(site: Path) -> Path:
    """Install the plugin `extra` as pip would. Returns the directory of its metadata."""
    (site / "registry_extra.py").write_text(
        "from registry.hooks import hookimpl\n@hookimpl\ndef registry_self_checks(): return []\n"
    )
    metadata = site / "registry_extra-1.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Name: registry-extra\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text(f"[{GROUP}]\nextra = registry_extra\n")
    return metadata


def test_ok_to_stop_judges_by_what_is_installed_and_configured_now(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (site := tmp_path / "site").mkdir()
    monkeypatch.setenv("PYTHONPATH", str(site), prepend=os.pathsep)
    config = ACL | {"autopilot": {"server_stabilization_time": "1s"}}
    with AgentCluster(tmp_path, config=config, arguments=(SQLITE,)) as cluster:
        asked, server = cluster.followers()

        def verdict() -> Any:
            query = {"node": server.name}
            return asked.client.get("/v1/operator/ok-to-stop", query, accept=(200, 409)).json()

        def assert_no(cause: str) -> None:
            found = verdict()
            assert not found["OK"]
            assert f"{server.name} would fail to restart, because of {cause}" in found["Reasons"][0]

        asked.client.kv_put("a", b"kept")
        metadata = install_plugin(site)
        server.write_config("20.json", {"plugins": {"require": ["extra"]}})
        wait_until(lambda: verdict()["OK"], lambda: f"a yes: {verdict()}", seconds=60)
        shutil.rmtree(metadata)
        assert_no("plugins.require")

        with socket.create_server(("127.0.0.1", 0)) as other_program:
            ports = {"dns": other_program.getsockname()[1]}
            server.write_config("20.json", {"ports": ports, "addresses": {"dns": "127.0.0.1"}})
            server.run("reload")  # it opens no port
            assert_no("ports.dns")
        wait_until(lambda: verdict()["OK"], lambda: f"a yes: {verdict()}", seconds=60)

        server.write_config("20.json", {"storage_engine": "sqlite"})
        assert_no("storage_engine")
        assert "To change engines" in server.log_tail()

        server.stop()
        (server.data_dir / "store").rename(tmp_path / "old")
        server.start()
        wait_until(lambda: has_key(server), "the leader's data on the new engine", seconds=60)
        assert (server.data_dir / "store" / "store.db").exists()

"""After a link has moved, a program keeps to its build, and `ok-to-stop` tries the other build."""

import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess, wait_until
from support.upgrades.versions import (
    PREVIOUS_VERSION,
    THROUGH_PROGRAM,
    THROUGH_PYTHON,
    Version,
    former_version,
    present_version,
    with_plugin,
)

pytestmark = [pytest.mark.slow, pytest.mark.fresh_interpreter]

ONLY_VOTER = "test-node is the only voter, so writes stop until it is back."
LOCK_FLAGS = 0x2DDCCBC058A50C18

PLUGIN = """
from registry.hooks import hookimpl

@hookimpl
def registry_stop():
    pass
"""


def server_of(root: Path, version: Version, prefix: Sequence[str], *flags: str) -> AgentProcess:
    arguments = ("-server", "-bootstrap", *flags)
    config: dict[str, object] = {"enable_script_checks": True, "ui": True}
    server = AgentProcess(root / "host", arguments=arguments, config=config, prefix=prefix)
    version.install(server)
    return server


def objections(server: AgentProcess) -> tuple[str, str]:
    """Return the reasons of `ok-to-stop` that a cluster would have too, and its warnings."""
    query = {"node": server.name}
    answer = server.client.get("/v1/operator/ok-to-stop", query, accept=(409,)).json()
    reasons = (each for each in answer["Reasons"] if each != ONLY_VOTER)
    return " ".join(reasons), " ".join(each for each in answer["Warnings"] if "without" in each)


def test_an_agent_and_a_waiting_lock_keep_to_their_directory(tmp_path: Path) -> None:
    with server_of(tmp_path, present_version(tmp_path / "old"), THROUGH_PYTHON) as server:
        client = server.client
        session = client.put("/v1/session/create").json()["ID"]
        assert client.put(f"/v1/kv/job/.lock?acquire={session}&flags={LOCK_FLAGS}").json()
        command = [server.root / "current/bin/python", "-m", "registry", "lock"]
        command += [f"-http-addr={server.http_address}", "job", "echo locked"]
        with subprocess.Popen(command, cwd=server.root, stdout=subprocess.PIPE) as lock:
            try:
                wait_until(lambda: len(client.get("/v1/session/list").json()) == 2, "its session")
                Version(tmp_path / "nothing", 0).install(server)
                assert client.put(f"/v1/kv/job/.lock?release={session}&flags={LOCK_FLAGS}").json()
                assert (lock.communicate(timeout=60)[0], lock.returncode) == (b"locked\n", 0)
            finally:
                lock.kill()

        client.put("/v1/release/apply", json_body={"Files": {"shop/default.yaml": "pool: 1"}})
        client.put("/v1/snapshot", body=client.get("/v1/snapshot").body)
        assert client.get("/v1/appconfig/shop").json() == {"pool": 1}
        assert "<script" in client.get("/ui/").text
        check = {"Name": "script", "Args": ["true"], "Interval": "1s"}
        client.put("/v1/agent/check/register", json_body=check)
        wait_until(lambda: "passing" in client.get("/v1/agent/checks").text, "a passing script")


@pytest.mark.parametrize("prefix", [THROUGH_PROGRAM, THROUGH_PYTHON], ids=["program", "python"])
def test_ok_to_stop_tries_the_build_behind_the_link(tmp_path: Path, prefix: Sequence[str]) -> None:
    running = with_plugin(present_version(tmp_path / "running"), PLUGIN)
    other = present_version(tmp_path / "other")
    (folder := tmp_path / "plugins").mkdir()
    (folder / "local.py").write_text(PLUGIN)
    with server_of(tmp_path, running, prefix, f"-plugin-dir={folder}") as server:
        assert objections(server) == ("", "")

        other.install(server)
        (folder / "local.py").unlink()
        reasons, warnings = objections(server)
        assert not reasons
        assert "without these plugins, which it runs now: local, team." in warnings

        (other.site / "rocksdict.py").write_text("raise ImportError")
        assert "would fail to restart, because of its installation" in objections(server)[0]

        Version(tmp_path / "mistyped", 0).install(server)
        assert "its program cannot be started" in objections(server)[0]


def test_ok_to_stop_refuses_an_environment_that_was_renamed(tmp_path: Path) -> None:
    """Its Python works, but its program names the former path."""
    with server_of(tmp_path, present_version(tmp_path / "running"), THROUGH_PROGRAM) as server:
        renamed = present_version(tmp_path / "built").site.rename(tmp_path / "renamed")
        Version(renamed, 0).install(server)
        assert "would fail to restart" in objections(server)[0]


def test_ok_to_stop_tries_the_last_release(tmp_path: Path) -> None:
    former = former_version(tmp_path / "former", PREVIOUS_VERSION)
    running = with_plugin(present_version(tmp_path / "running"), PLUGIN)
    # The last release founds the cluster, so that its upgrade is open.
    with server_of(tmp_path, former, THROUGH_PROGRAM) as server:
        server.client.put("/v1/kv/a")
        server.stop()
        running.install(server)
        server.start()
        former.install(server)
        reasons, warnings = objections(server)
        assert (reasons, "runs now: team." in warnings) == ("", True)
        server.write_config("new.json", {"ports": {"dns": "no number"}})
        assert "new.json" in objections(server)[0]

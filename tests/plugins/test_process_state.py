"""What a plugin changes in its process does not disturb the agent or the agent's children."""

import json
import signal
import subprocess
import sys
from pathlib import Path

import certifi
import pytest

from registry.testing import wait_until
from registry.testing.process import AgentProcess
from support.agents.services import register

pytestmark = pytest.mark.slow

#: Makes its change when it is imported, and again in each run of its check.
PLUGIN = """
import asyncio, concurrent.futures, io, logging.config, os, signal, socket, sys, tempfile, time
import warnings
from registry.hooks import CheckResult, CheckType, hookimpl

class Change:
    def __init__(self, *arguments): ...
    def run(self):
        {change}
        return CheckResult("passing", "changed")

Change().run()

@hookimpl
async def registry_start(): ...

@hookimpl
def registry_check_types():
    return [CheckType(key="change", type_name="change", settings=bool, create=Change)]
"""

CHANGES = {
    "directory": "os.makedirs('elsewhere', exist_ok=True); os.chdir('elsewhere')",
    "deleted directory": "os.chdir(made := tempfile.mkdtemp()); os.rmdir(made)",
    "open mask": "os.umask(0)",
    "closed mask": "os.umask(0o777)",
    "environment": "os.environ.update(PATH='/none', COLOR='red', DOCKER_HOST='unix:///other.sock')",
    "streams": "sys.stdout.close(); sys.stdout = sys.stderr = io.StringIO(); "
    "os.dup2(os.open(os.devnull, os.O_WRONLY), 1)",
    "logging": "logging.config.dictConfig({'version': 1}); logging.disable(); "
    "logging.getLogger('registry').handlers.clear(); logging.addLevelName(20, 'green')",
    "unloaded modules": "[sys.modules.pop(it) for it in [*sys.modules] if 'concurrent.' in it]; "
    "import concurrent.futures",
    "warnings": "warnings.simplefilter('error')",
    "alarm": "signal.setitimer(signal.ITIMER_REAL, 0.001); time.sleep(0.01)",
    "socket timeout": "socket.setdefaulttimeout(0.001)",
    "loop policy": "asyncio.set_event_loop_policy(asyncio.AbstractEventLoopPolicy())",
    "low recursion limit": "sys.setrecursionlimit(30)",
    "high recursion limit": "sys.setrecursionlimit(10**7)",
}


def write_plugin(root: Path, change: str) -> None:
    (root / "plugins").mkdir()
    (root / "plugins/changer.py").write_text(PLUGIN.format(change=change))


def run_command(root: Path, *words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "registry", *words]
    return subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=40)


@pytest.mark.parametrize("change", CHANGES)
def test_the_agent_works_after_a_plugin_has_changed(change, tmp_path, monkeypatch):
    monkeypatch.setenv("COLOR", "blue")
    monkeypatch.setenv("DOCKER_HOST", "ssh://own")
    write_plugin(tmp_path, CHANGES[change])
    script = tmp_path / "show"
    script.write_text('#!/bin/sh\necho "$(pwd -P) $(umask) $COLOR" | tee "$@"\n')
    usual_mode = script.stat().st_mode
    script.chmod(0o755)
    inherited = subprocess.check_output([script], cwd=tmp_path, text=True)
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "web.json").write_text(json.dumps({"service": {"name": name}}))
        (tmp_path / name / "web.bak").write_text(json.dumps({"service": {"name": "skipped"}}))
    (tmp_path / "current").symlink_to("old")
    checks = [
        {"name": "change", "change": True},
        {"name": "script", "args": ["./show"]},
        {"name": "docker", "args": ["true"], "docker_container_id": "a"},
    ]
    config = {
        "data_dir": "data",
        "log_file": "logs/",
        "pid_file": "pid",
        "auto_reload_config": False,
        "disable_remote_exec": False,
        "enable_local_script_checks": True,
        "checks": [{**each, "interval": "1s"} for each in checks],
        "watches": [{"type": "services", "args": ["./show", "-a", "handled"]}],
    }
    (tmp_path / "handled").touch()
    flags = ("-server", "-bootstrap", "-plugin-dir=plugins", "-config-dir=current")
    with AgentProcess(tmp_path, arguments=flags, config=config) as agent:

        def outputs() -> dict[str, str]:
            found = agent.client.get("/v1/agent/checks").json()
            return {name: each["Output"] for name, each in found.items()}

        wait_until(lambda: all(outputs().values()), "all checks have run")
        assert outputs()["change"] == "changed"
        assert outputs()["script"] == inherited
        assert "DOCKER_HOST must be" in outputs()["docker"]
        wait_until(lambda: inherited in (tmp_path / "handled").read_text(), "the handler")
        if change in ("directory", "closed mask", "environment", "socket timeout"):
            assert inherited in agent.run("exec", "./show")
        if "recursion" in change:
            assert "child process: thread=plugin-changer" in agent.log_path.read_text()
        register(agent.client, "kept")
        findings = agent.client.get("/v1/operator/findings").json()
        assert [each for each in findings if each["Check"] == "restart"] == []

        (tmp_path / "current").unlink()
        (tmp_path / "current").symlink_to("new")
        agent.process.send_signal(signal.SIGHUP)
        line = "[INFO]  agent: Synced service: service=new"
        logs = (agent.log_path, tmp_path / "logs/consul.log")
        wait_until(lambda: all(line in each.read_text() for each in logs), agent.log_tail)
        assert {each.stat().st_mode for each in (logs[1], tmp_path / "pid")} == {usual_mode}
        for each in agent.data_dir.rglob("*"):
            assert not each.stat().st_mode & 0o666 & ~usual_mode, each
        assert agent.stop() == 0
        assert "Traceback" not in agent.log_path.read_text()
    if change == "directory":
        assert not any(map(Path.is_file, (tmp_path / "elsewhere").rglob("*")))
        with agent:
            assert "kept" in agent.client.get("/v1/agent/services").json()


def test_an_emptied_file_stops_the_start_after_a_change_of_directory(tmp_path):
    write_plugin(tmp_path, CHANGES["directory"])
    flags = ("-server", "-bootstrap", "-plugin-dir=plugins", "-data-dir=data")
    agent = AgentProcess(tmp_path, arguments=flags)
    file = agent.write_config("more.json", {"node_meta": {"rack": "a"}})
    with agent:
        assert agent.stop() == 0
    file.write_text("")
    with pytest.raises(AssertionError, match="the file is empty"), agent:
        pass


def test_an_included_plugin_finds_its_file_after_a_change_of_directory(tmp_path, monkeypatch):
    monkeypatch.delenv("REGISTRY_IGNORE_PLUGINS")
    write_plugin(tmp_path, CHANGES["directory"])
    (tmp_path / "key").write_text("secret")
    config = {"plugins": {"settings": {"spring-config": {"keys": {"*": {"file": "key"}}}}}}
    with AgentProcess(tmp_path, arguments=("-dev", "-plugin-dir=plugins"), config=config) as agent:
        agent.run("reload")


@pytest.mark.parametrize("mask", [0o022, 0])
def test_a_plugin_may_let_others_read_its_files_but_not_write(mask, tmp_path):
    write_plugin(tmp_path, f"os.umask({mask}); open('made', 'w').close()")
    command = [sys.executable, "-m", "registry", "plugins", "check", "plugins"]
    subprocess.run(command, cwd=tmp_path, umask=0o077, check=True, timeout=40)  # as under systemd
    assert (tmp_path / "made").stat().st_mode & 0o777 == 0o644


def run_after_start(code: str) -> None:
    """Run code in a process that has noted its start, as an agent does before it loads plugins."""
    start = "import asyncio, os, sys; from registry.runtime.start_state import remember; remember()"
    subprocess.run([sys.executable, "-c", f"{start}\n{code}"], check=True, timeout=60)


def test_a_sandbox_starts_after_a_plugin_has_changed_the_import_path(tmp_path):
    (tmp_path / "msgspec.py").write_text("raise SystemExit(1)")
    run_after_start(f"""
from registry.redaction import redact_urls
from registry.runtime.sandbox import in_sandbox
sys.path.insert(0, {str(tmp_path)!r})
assert asyncio.run(in_sandbox("team", redact_urls, "text")) == "text"
""")


def test_the_agent_keeps_its_authorities_after_a_plugin_has_chosen_others(monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", certifi.where())
    run_after_start("""
from registry.runtime.network_defaults import trusting_context
before = trusting_context().get_ca_certs()
os.environ["SSL_CERT_FILE"] = os.devnull
assert trusting_context().get_ca_certs() == before != []
""")


@pytest.mark.parametrize(
    ("change", "remedy"),
    [
        ("signal.signal(signal.SIGTERM, print)", "clean up in the hook registry_stop"),
        ("asyncio.new_event_loop().add_signal_handler(15, print)", "in the hook registry_stop"),
        ("from gevent.monkey import patch_socket; patch_socket()", "in a child process"),
    ],
    ids=["signals", "signals of a loop", "patching"],
)
def test_a_change_that_would_harm_the_agent_is_refused_with_a_remedy(change, remedy, tmp_path):
    write_plugin(tmp_path, change)
    done = run_command(tmp_path, "plugins", "check", "plugins")
    assert done.returncode == 1
    assert "changer" in done.stdout
    assert remedy in done.stdout


@pytest.mark.parametrize(
    "change",
    [
        CHANGES["directory"],
        "concurrent.futures.ThreadPoolExecutor().submit(time.sleep, 600)",
        "import gevent.monkey; gevent.spawn(int).get()",
    ],
    ids=["directory", "busy pool", "gevent without patching"],
)
def test_commands_that_inspect_a_plugin_pass_and_end(change, tmp_path):
    write_plugin(tmp_path, change)
    (tmp_path / "a.json").write_text('{"data_dir": "data", "bind_addr": "127.0.0.1"}')
    for words in ("plugins check plugins", "validate -plugin-dir=plugins a.json"):
        done = run_command(tmp_path, *words.split())
        assert done.returncode == 0, done.stdout + done.stderr


def test_validate_reads_all_files_although_a_source_changes_the_directory(tmp_path):
    write_plugin(tmp_path, "pass")
    with (tmp_path / "plugins/changer.py").open("a") as plugin:
        plugin.write("""
from registry.hooks import DefinitionSource

@hookimpl
def registry_definition_sources():
    return [DefinitionSource(suffix=".mine", load=lambda path, text: os.chdir("/") or {})]
""")
    (tmp_path / "a.mine").write_text("text")
    (tmp_path / "b.json").write_text('{"data_dir": "data", "bind_addr": "127.0.0.1"}')
    done = run_command(tmp_path, "validate", "-plugin-dir=plugins", "a.mine", "b.json")
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_registration_of_a_file_ends_although_a_plugin_has_a_busy_pool(tmp_path):
    write_plugin(tmp_path, "concurrent.futures.ThreadPoolExecutor().submit(time.sleep, 600)")
    (installed := tmp_path / "changer-1.dist-info").mkdir()  # `-m` finds it in its directory
    (installed / "METADATA").write_text("Name: changer\nVersion: 1\n")
    (installed / "entry_points.txt").write_text("[registry]\nchanger = plugins.changer\n")
    (tmp_path / "empty.json").write_text("{}")
    assert run_command(tmp_path, "services", "register", "empty.json").returncode == 1

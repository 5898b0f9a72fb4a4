"""The command line and the Python client, in a Python that lacks what Windows lacks."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from registry.cli.table import NOT_ON_WINDOWS
from registry.testing.process import AgentProcess
from tools.releases.requirements import REPOSITORY

COMMAND_LINE = """
from registry.cli.main import main
from registry.cli.table import COMMANDS, NOT_ON_WINDOWS, load, longest_name

for name in COMMANDS:
    if not longest_name(name.split(), NOT_ON_WINDOWS):
        load(name)
for line in sys.argv[1:]:
    if main(line.split()):
        print("failed:", line, file=sys.stderr)
"""
WORKING = [
    "-h",
    "version",
    "docs install",
    "members",
    "catalog services",
    "timeline",
    "plugins list",
    "plugins new mine",
    "kv put windows 1",
    "kv import []",
    "watch -type=key -key=windows",
    "services register service.json",
    "services deregister service.json",
    "release apply config -now -m First",
    "release plan config",
    "release status windows",
    "appconfig render windows -out=yaml=out.yaml",
    "snapshot save state.snap",
    "tls ca create",
]
FAILING = ["watch -type=key -key=windows cat", "members -http-addr=unix:///agent.sock"]

CLIENT = """
from registry_agent_client import SyncRegistry

with SyncRegistry() as registry, registry.service("windows", port=1), registry.lock("windows-lock"):
    print(registry.config("windows").value, registry.discover("windows").pick(wait="60s").port)
"""


def like_windows(code: str, *words: str) -> subprocess.CompletedProcess[str]:
    start = "import sys; from support.platforms.like_windows import imitate; imitate()\n"
    paths = [str(REPOSITORY / "tests"), *sys.path]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(paths)}
    command = [sys.executable, "-c", start + code, *words]
    return subprocess.run(command, env=environment, capture_output=True, text=True)


def test_the_agent_refuses_in_one_line() -> None:
    done = like_windows("from registry.__main__ import main; sys.exit(main())", "agent", "-dev")
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == "registry agent is not supported on Windows: use WSL or a container.\n"


def test_the_manual_names_what_is_refused() -> None:
    page = (REPOSITORY / "registry/docs/install.md").read_text()
    assert [name for name in NOT_ON_WINDOWS if f"`{name}`" not in page] == []


@pytest.mark.slow
def test_commands_and_the_client_work(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("config/windows").mkdir(parents=True)
    Path("config/windows/default.yaml").write_bytes(b"a: 1\r\n")
    Path("service.json").write_text('{"service": {"name": "windows"}}')
    with AgentProcess(tmp_path / "agent", arguments=("-dev",)) as agent:
        monkeypatch.setenv("REGISTRY_HTTP_ADDR", f"127.0.0.1:{agent.ports['http']}")
        monkeypatch.setenv("REGISTRY_CACHE_DIR", str(tmp_path / "cache"))
        commands = like_windows(COMMAND_LINE, *WORKING, *FAILING)
        client = like_windows(CLIENT)
    errors = commands.stderr
    assert "Traceback" not in errors, errors
    assert re.findall("(?m)^failed: (.*)", errors) == FAILING, errors
    assert errors.count("not supported") == len(FAILING), errors
    assert Path("out.yaml").read_text() == "a: 1\n"
    assert client.stdout == "{'a': 1} 1\n", client.stderr

"""A command imports only what it uses, because imports take most of its time."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess

PLUGIN = """
from registry.hooks import CheckType, DefinitionSource, hookimpl

def load(path, text):
    return {"service": {"name": text.strip()}}

@hookimpl
def registry_definition_sources():
    return [DefinitionSource(suffix=".name", load=load)]

@hookimpl
def registry_check_types():
    return [CheckType(key="probe", type_name="probe", settings=str, create=lambda *_: None)]
"""


def imports(*words: str, **variables: str) -> set[str]:
    """Run a command as a program, and return the modules that it has imported."""
    command = [sys.executable, "-v", "-m", "registry", *words]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)
    assert done.returncode == 0, re.sub(r"(?m)^(#|import ).*\n", "", done.stderr)
    found = set(re.findall(r"(?m)^import '([\w.]+)'", done.stderr))
    assert "registry.cli.main" in found
    return found


def among(modules: Iterable[str], *packages: str) -> list[str]:
    prefixes = tuple(f"{each}." for each in packages)
    return sorted(each for each in modules if f"{each}.".startswith(prefixes))


def write(name: str, content: object) -> None:
    Path(name).write_text(json.dumps(content))


def test_a_command_without_plugins_does_not_prepare_for_them(agent: AgentProcess) -> None:
    found = imports("catalog", "nodes", f"-http-addr={agent.http_address}")
    assert not among(found, "registry.runtime.process_guards", "registry.runtime.plugin_logs")


def test_validate_imports_no_server(tmp_path: Path) -> None:
    watch = {"type": "nodes", "filter": "Node == a", "args": ["true"]}
    write("agent.json", {"data_dir": str(tmp_path), "bind_addr": "127.0.0.1", "watches": [watch]})
    write("web.json", {"service": {"name": "web", "check": {"ttl": "1h"}}})
    parts = ("agent.facade", "http.endpoints", "membership", "raft", "server.server")
    unwanted = ("dns", "registry.state.machine", *(f"registry.{each}" for each in parts))
    assert not among(imports("validate", "agent.json", "web.json"), *unwanted)


@pytest.mark.parametrize("path", ["web.json", "."])
def test_a_plain_service_file_needs_no_plugins(agent: AgentProcess, path: str) -> None:
    write("web.json", {"service": {"name": "imports", "check": {"ttl": "1h"}}})
    for verb in "register", "deregister":
        found = imports("services", verb, f"-http-addr={agent.http_address}", path)
        assert not among(found, "registry.builtins", "registry.features", "registry.plugins.loader")


@pytest.mark.parametrize("path", ["web.name", "web.json", "."])
def test_a_service_file_gets_the_plugin_that_it_needs(
    agent: AgentProcess, tmp_path_factory: pytest.TempPathFactory, path: str
) -> None:
    site = tmp_path_factory.mktemp("site")
    (site / "needed.py").write_text(PLUGIN)
    (info := site / "needed-1.dist-info").mkdir()
    (info / "METADATA").write_text("Name: needed\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[registry]\nneeded = needed\n")
    Path("web.name").write_text("needs-plugin")
    if path == "web.json":
        write(path, {"service": {"name": "needs-plugin", "check": {"probe": "x"}}})
    else:
        write("other.json", {"service": {"name": "plain"}})
    for name in ["needs-plugin", "plain"] if path == "." else ["needs-plugin"]:
        agent.client.put("/v1/agent/service/register", json_body={"Name": name})
    address = f"-http-addr={agent.http_address}"
    found = imports("services", "deregister", address, path, PYTHONPATH=str(site))
    assert not {"needs-plugin", "plain"} & agent.client.get("/v1/agent/services").json().keys()
    assert "registry.runtime.process_guards" in found

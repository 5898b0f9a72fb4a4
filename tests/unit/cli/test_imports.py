"""A command imports only what it uses, because imports take most of its time."""

import ast
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest

import registry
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
        assert not among(found, "registry.hooks", "asyncio", "importlib.metadata")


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


class Imports(NamedTuple):
    """The modules that a source file imports."""

    needed: set[str]  # at its top, for its code
    for_annotations: set[str]  # at its top, only for the annotations of functions
    later: set[str]  # inside its functions


def source_of(module: str) -> Path | None:
    path = Path(registry.__file__).parent.parent.joinpath(*module.split("."))
    return next(filter(Path.exists, (path / "__init__.py", path.with_suffix(".py"))), None)


def bindings(node: ast.AST) -> Iterator[tuple[str, str]]:
    """Yield the name and the module of everything that a statement imports."""
    if isinstance(node, ast.Import):
        yield from ((it.asname or it.name.partition(".")[0], it.name) for it in node.names)
    elif isinstance(node, ast.ImportFrom):
        for alias in node.names:
            inner = f"{node.module}.{alias.name}"
            yield alias.asname or alias.name, inner if source_of(inner) else str(node.module)


@cache
def imports_of(module: str) -> Imports:
    found = Imports(set(), set(), set())
    if not (path := source_of(module)):
        return found
    tree = ast.parse(path.read_text())
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            node.returns = None
            found.later.update(name for inner in ast.walk(node) for _, name in bindings(inner))
        elif isinstance(node, ast.arg):
            node.annotation = None
    used = {node.id for node in ast.walk(tree) if isinstance(node, ast.Name)}
    for statement in tree.body:
        for name, imported in bindings(statement):
            is_needed = name in used or path.name == "__init__.py"
            (found.needed if is_needed else found.for_annotations).add(imported)
    found.needed.add(module.rpartition(".")[0] or module)
    return found


def loaded_with(module: str, *, annotations: bool) -> set[str]:
    loaded, waiting = set(), {module}
    while waiting:
        loaded.add(current := waiting.pop())
        found = imports_of(current)
        waiting |= (found.needed | (found.for_annotations if annotations else set())) - loaded
    return loaded


def test_no_command_loads_the_hooks_or_asyncio_only_for_annotations() -> None:
    """They take as long as all else of a command. Import them under `if TYPE_CHECKING`."""
    package = Path(registry.__file__).parent
    files = (path.relative_to(package.parent) for path in (package / "cli").rglob("*.py"))
    own = {".".join(path.with_suffix("").parts).removesuffix(".__init__") for path in files}
    causes = set()
    for module in own.union(*(imports_of(name).later for name in own)):
        loaded = loaded_with(module, annotations=True)
        for heavy in {"registry.hooks", "asyncio"} & loaded - loaded_with(
            module, annotations=False
        ):
            causes |= {
                f"{name} imports {imported}"
                for name in loaded_with(module, annotations=False)
                for imported in imports_of(name).for_annotations
                if heavy in loaded_with(imported, annotations=True)
            }
    assert not causes, "\n".join(sorted(causes))

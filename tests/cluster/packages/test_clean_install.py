"""Each wheel installs and starts in a clean environment.

As for a user, pip takes the newest dependencies from the index, without `constraints.txt`.
"""

import os
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest

from registry import __version__
from registry.testing.process import AgentProcess
from tools.releases.dist import PROJECTS, REPOSITORY, build_wheels, package_of

pytestmark = pytest.mark.campaign

CLIENT = REPOSITORY / "plugins/registry-agent-client"
PLUGINS = [each for each in PROJECTS if each not in (REPOSITORY, CLIENT)]


def metadata_of(project: Path) -> Any:
    return tomllib.loads((project / "pyproject.toml").read_text())["project"]


class Environment:
    """A new virtual environment without any package, not even pip."""

    def __init__(self, python: str, root: Path) -> None:
        self.root = root
        self.python = root / "bin/python"
        self.run(python, "-m", "venv", "--without-pip", root)
        (self.site,) = root.glob("lib/python3.*/site-packages")

    def run(self, *command: str | Path) -> str:
        variables = {
            k: v for k, v in os.environ.items() if not k.startswith(("PYTHON", "REGISTRY"))
        }
        done = subprocess.run(command, cwd=self.root, env=variables, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def install(self, wheel: Path) -> None:
        """Install a wheel and its dependencies, none of which may need a compiler."""
        pip = (sys.executable, "-m", "pip", "--python", self.python)
        self.run(*pip, "install", "--only-binary=:all:", "--no-compile", wheel)
        self.run(*pip, "check")

    def import_modules(self, package: str) -> None:
        """Import every module of a package, also those that it imports late."""
        self.run(self.python, "-W", "error", "-c", _IMPORT_ALL, package)


# `registry.testing` needs pytest, which the author of a plugin installs.
_IMPORT_ALL = """
import importlib, pkgutil, sys
package = importlib.import_module(sys.argv[1])
for module in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
    if not module.name.startswith("registry.testing"):
        importlib.import_module(module.name)
"""


@pytest.fixture(scope="module")
def wheels(tmp_path_factory: pytest.TempPathFactory) -> dict[Path, Path]:
    return build_wheels(tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="module")
def python() -> str:
    return sys.executable


@pytest.fixture(scope="module")
def installed(
    python: str, wheels: dict[Path, Path], tmp_path_factory: pytest.TempPathFactory
) -> Environment:
    environment = Environment(python, tmp_path_factory.mktemp("agent"))
    environment.install(wheels[REPOSITORY])
    return environment


def test_the_agent(installed: Environment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert f"registry v{__version__}\n" in installed.run(installed.root / "bin/registry", "version")
    installed.import_modules("registry")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "executable", str(installed.python))
    with AgentProcess(tmp_path, arguments=("-server", "-bootstrap", "-ui")) as server:
        server.run("kv", "put", "greeting", "hello")
        assert server.run("kv", "get", "greeting") == "hello\n"
        assert server.client.get("/ui/").body.lower().startswith(b"<!doctype html>")


def test_the_client(python: str, wheels: dict[Path, Path], tmp_path: Path) -> None:
    environment = Environment(python, tmp_path)
    environment.install(wheels[CLIENT])
    environment.run(environment.python, "-c", "import registry_agent_client")


@pytest.mark.parametrize("project", PLUGINS, ids=lambda path: path.name)
def test_a_plugin(
    python: str, installed: Environment, wheels: dict[Path, Path], project: Path, tmp_path: Path
) -> None:
    """The plugin sees the agent's packages, but not the dependencies of other plugins."""
    environment = Environment(python, tmp_path)
    (environment.site / "agent.pth").write_text(str(installed.site))
    environment.install(wheels[project])
    if "optional-dependencies" not in metadata_of(project):
        environment.import_modules(package_of(project).name)
    checked = environment.run(environment.python, "-m", "registry", "plugins", "check")
    for name in metadata_of(project)["entry-points"]["registry"]:
        assert name in checked

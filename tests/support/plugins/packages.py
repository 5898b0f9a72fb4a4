"""Install packages with pip, as users do, into directories for `PYTHONPATH`."""

import os
import subprocess
import sys
import tomllib
from collections.abc import Iterable
from pathlib import Path
from tempfile import TemporaryDirectory

from registry.plugins.discovery import IGNORE_VARIABLE
from tools.releases.dist import copy_sources

REPOSITORY = Path(__file__).resolve().parents[3]
PLUGINS = REPOSITORY / "plugins"


def _plugin_names(package: Path) -> list[str]:
    project = tomllib.loads((package / "pyproject.toml").read_text("utf-8"))["project"]
    return list(project.get("entry-points", {}).get("registry", ()))


#: The plugins that an agent loads. The client for applications is not one of them.
PLUGIN_NAMES = sorted(
    name for path in PLUGINS.glob("*/pyproject.toml") for name in _plugin_names(path.parent)
)


def ignore_plugins(names: Iterable[str]) -> None:
    """Make this process and its children ignore these installed plugins, and no others."""
    os.environ[IGNORE_VARIABLE] = ",".join(names)


def install(name: str, target: Path) -> Path:
    """Install a plugin package of this repository and return `target`.

    Agents no longer ignore the plugin, until the tests of the current file have ended.
    """
    ignored = os.environ.get(IGNORE_VARIABLE, "").split(",")
    ignore_plugins(each for each in ignored if each not in _plugin_names(PLUGINS / name))
    # Building writes files into the source directory, so build from a copy.
    with TemporaryDirectory() as directory:
        return install_from(copy_sources(PLUGINS / name, Path(directory)), target)


def install_registry(target: Path) -> Path:
    """Install the registry itself and return `target`."""
    with TemporaryDirectory() as directory:
        return install_from(copy_sources(REPOSITORY, Path(directory)), target)


def install_from(source: Path, target: Path) -> Path:
    """Install a package from its sources or its wheel, without network and dependencies."""
    options = ["--quiet", "--no-index", "--no-deps", "--no-build-isolation", "--no-cache-dir"]
    options.append("--no-compile")  # a test imports only a part of the modules
    command = [sys.executable, "-m", "pip", "install", *options, "--target", str(target)]
    done = subprocess.run([*command, str(source)], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return target

"""Builds the wheels of the agent, the plugins and the client. It needs only setuptools.

    python -m tools.releases.dist DIRECTORY

Each wheel is built from a copy of its sources. setuptools would otherwise add whatever an earlier
build has left in `build/`, such as a module that has since been deleted.
"""

import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

REPOSITORY = Path(__file__).resolve().parents[3]
PROJECTS = [REPOSITORY, *sorted(p.parent for p in REPOSITORY.glob("plugins/*/pyproject.toml"))]

_LEAVE_OUT = shutil.ignore_patterns("__pycache__", "build", "*.egg-info", "tests", "node_modules")
_BUILD = "import sys, setuptools.build_meta as backend; backend.build_wheel(sys.argv[1])"


def copy_sources(project: Path, directory: Path) -> Path:
    """Copy the files of a project that a build needs into `directory`, and return that."""
    for name in ("pyproject.toml", "README.md"):
        shutil.copy(project / name, directory)
    for licence in REPOSITORY.glob("LICENSE*"):
        shutil.copy(licence, directory)
    package = package_of(project)
    shutil.copytree(package, directory / package.name, ignore=_LEAVE_OUT)
    return directory


def package_of(project: Path) -> Path:
    """Return the folder of a project's one Python package."""
    (module,) = project.glob("registry*/__init__.py")
    return module.parent


def build_wheel(source: Path, target: Path) -> Path:
    """Build the wheel of the project in `source` into the directory `target`, and return it."""
    with TemporaryDirectory() as directory:
        command = [sys.executable, "-c", _BUILD, directory]
        subprocess.run(command, cwd=source, stdout=subprocess.DEVNULL, check=True)
        (wheel,) = Path(directory).glob("*.whl")
        return Path(shutil.copy(wheel, target))


def build_wheels(target: Path) -> dict[Path, Path]:
    """Build all wheels into the directory `target`, and return them by project."""
    wheels = {}
    for project in PROJECTS:
        with TemporaryDirectory() as directory:
            wheels[project] = build_wheel(copy_sources(project, Path(directory)), target)
    return wheels


if __name__ == "__main__":
    print(*build_wheels(Path(sys.argv[1])).values(), sep="\n")

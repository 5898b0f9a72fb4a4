"""make finds a suitable Python, replaces a stale environment, and leaves a good one alone."""

import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tools.releases.requirements import REPOSITORY

pytestmark = pytest.mark.slow

#: Runs the code after `-c` as if it were another version of Python.
PRETEND = (
    "import sys; sys.version_info = (3, {}); sys._base_executable = {!r}; "
    "sys.argv[1] == '-c' and exec(sys.argv[2])"
)


class Machine:
    """A clone in a path with a space, and a PATH that has only the Pythons of the test."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.programs = home / "my programs"
        self.clone = home / "my clone"
        self.programs.mkdir()
        self.clone.mkdir()
        for name in ("touch", "true", "uname"):
            (self.programs / name).symlink_to(str(shutil.which(name)))

    def add_real_python(self) -> None:
        (self.programs / "python3.12").symlink_to(Path(sys.executable).resolve())

    def pretend(self, path: Path, minor: int) -> None:
        command = shlex.join([sys.executable, "-Sc", PRETEND.format(minor, str(path))])
        path.unlink(missing_ok=True)
        path.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        path.chmod(0o755)

    def prepare(self, status: int = 0, **variables: str) -> str:
        """Run the script and return its output. By default, `true` stands in for uv."""
        base = {"PATH": str(self.programs), "HOME": str(self.home), "VENV": ".venv", "UV": "true"}
        command = ["/bin/sh", str(REPOSITORY / "tests/tools/venv.sh")]
        done = subprocess.run(
            command, cwd=self.clone, env=base | variables, capture_output=True, text=True
        )
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.fixture
def venv(machine: Machine) -> Path:
    machine.add_real_python()
    machine.prepare()
    return machine.clone / ".venv"


@pytest.mark.parametrize("chosen", ["", "python3", "missing"])
def test_one_line_says_how_to_get_a_python(machine: Machine, chosen: str) -> None:
    machine.pretend(machine.programs / "python3", 9)
    (line,) = machine.prepare(status=1, PYTHON=chosen).splitlines()
    assert "uv python install" in line
    assert not any(machine.clone.iterdir())


def test_a_python_without_rocksdb_is_the_last_choice(machine: Machine) -> None:
    machine.pretend(machine.programs / "python3", 15)
    assert "my programs/python3)" in machine.prepare()
    machine.add_real_python()
    assert str(Path(sys.executable).resolve()) in machine.prepare()


@pytest.mark.parametrize(("minor", "chosen"), [(9, ""), (15, ""), (13, "python3.12")])
def test_another_python_is_replaced(machine: Machine, venv: Path, minor: int, chosen: str) -> None:
    machine.pretend(venv / "bin/python", minor)
    assert "Replacing" in machine.prepare(PYTHON=chosen)
    assert machine.prepare(PYTHON=chosen) == ""


def test_a_moved_environment_is_replaced(machine: Machine, venv: Path) -> None:
    machine.clone = machine.clone.rename(machine.home / "moved")
    assert "Replacing" in machine.prepare()


def test_the_environment_of_another_project_is_not_erased(machine: Machine, venv: Path) -> None:
    other = venv.rename(machine.home / "other")
    assert "remove it" in machine.prepare(status=1, VENV=str(other))
    (other / ".run").touch()  # make has installed into it
    assert "Replacing" in machine.prepare(VENV=str(other))


def test_a_missing_pip_is_added(machine: Machine, venv: Path) -> None:
    assert machine.prepare(UV="") == ""
    subprocess.run([venv / "bin/python", "-c", "import pip"], check=True)


def test_only_a_removed_package_starts_an_installation(machine: Machine, venv: Path) -> None:
    package = next(venv.glob("lib/*/site-packages")) / "a-1.dist-info"
    package.mkdir()
    (venv / ".packages").write_text(f"{package.name}\n")
    created = (venv / "pyvenv.cfg").stat().st_mtime_ns
    machine.prepare()
    assert (venv / "pyvenv.cfg").stat().st_mtime_ns == created
    package.rmdir()
    machine.prepare()
    assert (venv / "pyvenv.cfg").stat().st_mtime_ns > created

"""make finds a suitable Python, replaces a stale environment, and leaves a good one alone."""

import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tools.releases.requirements import REPOSITORY

pytestmark = pytest.mark.slow

VERSION = (REPOSITORY / ".python-version").read_text().strip()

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
        (self.programs / f"python{VERSION}").symlink_to(Path(sys.executable).resolve())

    def pretend(self, path: Path, minor: int) -> None:
        command = shlex.join([sys.executable, "-Sc", PRETEND.format(minor, str(path))])
        path.unlink(missing_ok=True)
        path.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        path.chmod(0o755)

    def prepare(self, status: int = 0, **variables: str) -> str:
        """Run the script and return its output. By default, `true` stands in for uv."""
        base = {"PATH": str(self.programs), "HOME": str(self.home), "VENV": ".venv", "UV": "true"}
        base["PYTHON_VERSION"] = VERSION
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
    assert f"install Python {VERSION} or uv" in line
    assert not any(machine.clone.iterdir())


@pytest.mark.parametrize("minor", [11, 15])
def test_the_default_python_is_not_taken_if_it_is_another(machine, minor):
    machine.pretend(machine.programs / "python3", minor)
    machine.add_real_python()
    assert str(Path(sys.executable).resolve()) in machine.prepare()


def test_uv_fetches_a_missing_python(machine):
    machine.pretend(machine.programs / "python3", 15)
    uv = machine.programs / "uv"
    uv.write_text(
        f'#!/bin/sh\ncase "$2" in install) touch "$HOME/fetched";;\n'
        f'find) [ -f "$HOME/fetched" ] && echo {shlex.quote(sys.executable)};; esac\n'
    )
    uv.chmod(0o755)
    assert "Creating .venv" in machine.prepare(UV=str(uv))
    assert (machine.home / "fetched").exists()


@pytest.mark.parametrize(("minor", "chosen"), [(11, ""), (15, ""), (13, f"python{VERSION}")])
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

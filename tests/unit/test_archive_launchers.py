"""The files that the archive adds to its Python, tried with the Python of the tests.

`make campaign NAME=archive` builds and tries a whole archive.
"""

import hashlib
import json
import os
import subprocess
import sys
import sysconfig
import tarfile
from pathlib import Path

import pytest

from support.platforms.linux import needs_linux
from tools.releases.archive import add_launchers, pack, without_prefix

pytestmark = needs_linux("the archive")

#: Takes the place of the command line. It reports after the test has moved the link.
PROGRAM = """
import json, os, subprocess, sys

def main():
    print("started", flush=True)
    input()
    import late
    helper = subprocess.check_output([sys.executable, "-c", "import late; print(late.BUILD)"])
    print(json.dumps({
        "argv": sys.argv,
        "prefix": sys.prefix,
        "builds": [late.BUILD, helper.decode().strip()],
        "name": open("/proc/self/comm").read().strip(),
        "variables": dict(os.environ),
    }))
    return 3
"""


def make_build(root: Path, program: str = PROGRAM) -> Path:
    (root / "libexec").mkdir(parents=True)
    (root / "libexec/python").symlink_to(Path(sys.executable).resolve())
    (root / "lib/registry").mkdir(parents=True)
    (root / "lib/registry/__init__.py").touch()
    (root / "lib/registry/__main__.py").write_text(program)
    (root / "lib/late.py").write_text(f"BUILD = {root.name!r}")
    library = sysconfig.get_path("stdlib")
    add_launchers(root, ["lib", library, f"{library}/lib-dynload"])
    return root


@pytest.mark.parametrize("command", ["registry", "consul"])
def test_a_program_keeps_to_its_build_and_passes_on_its_variables(
    tmp_path: Path, command: str
) -> None:
    old, new = (make_build(tmp_path / name) for name in ("old build", "new build"))
    (current := tmp_path / "current").symlink_to(old)
    (program := tmp_path / command).symlink_to(current / "bin/registry")
    given = {"PATH": "/none", "PYTHONHOME": "/none", "PYTHONPATH": f"{new}/lib", "app.mode": "a"}
    pipe = subprocess.PIPE
    with subprocess.Popen([program, "-c", "a b", ""], env=given, stdin=pipe, stdout=pipe) as run:
        assert run.stdout.readline() == b"started\n"
        current.unlink()
        current.symlink_to(new)
        seen = json.loads(run.communicate(b"\n")[0])
    assert run.returncode == 3
    assert seen["argv"] == [str(program), "-c", "a b", ""]
    assert (seen["prefix"], seen["builds"]) == (str(old), ["old build"] * 2)
    assert seen["name"] == command
    added = ("PWD", "SHLVL", "_", "LC_CTYPE")  # by any shell, and by any Python
    assert {k: v for k, v in seen["variables"].items() if k not in added} == given

    again = subprocess.run([program], input=b"\n", stdout=pipe, check=False)
    assert json.loads(again.stdout.splitlines()[1])["builds"] == ["new build"] * 2


#: Reports the modules that it can import, and so does each kind of child process.
IMPORTING = """
import importlib.util, json, multiprocessing, subprocess, sys
from concurrent.futures import ProcessPoolExecutor

def found():
    return [name for name in ("own", "linked", "foreign") if importlib.util.find_spec(name)]

def main():
    code = "import json, registry.__main__ as m; print(json.dumps(m.found()))"
    seen = [found(), json.loads(subprocess.check_output([sys.executable, "-c", code]))]
    for method in ("spawn", "forkserver"):
        context = multiprocessing.get_context(method)
        with ProcessPoolExecutor(1, context) as pool:
            seen.append(pool.submit(found).result())
    print(json.dumps([sys.prefix, seen]))
"""


@pytest.mark.parametrize("place", ["none", "home", "PYTHONUSERBASE", "above", "PYTHONEXECUTABLE"])
def test_a_program_and_its_children_import_only_from_the_build(tmp_path: Path, place: str) -> None:
    root = make_build(tmp_path / "opt/build", IMPORTING)
    packages = "lib/python{}.{}/site-packages".format(*sys.version_info)
    (root / packages).mkdir(parents=True)
    (root / packages / "own.py").touch()
    (root / packages / "library.pth").write_text("elsewhere\n")
    (root / packages / "elsewhere").mkdir()
    (root / packages / "elsewhere/linked.py").touch()

    outside = tmp_path / {"home": ".local", "above": "opt"}.get(place, "other")
    (outside / packages).mkdir(parents=True)
    (outside / packages / "foreign.py").touch()
    (outside / "pyvenv.cfg").write_text(f"home = {Path(sys.executable).resolve().parent}\n")
    variables = {"PYTHONUSERBASE": str(outside), "PYTHONEXECUTABLE": f"{outside}/bin/python"}
    given = {"HOME": str(tmp_path)} | {k: v for k, v in variables.items() if k == place}
    done = subprocess.run([root / "bin/registry"], env=given, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == [str(root), [["own", "linked"]] * 4]


def test_the_path_of_the_build_is_replaced_without_moving_binary_data() -> None:
    assert without_prefix(b"a=/tmp/b/lib\n", b"/tmp/b") == b"a=/usr/lib\n"
    binary = b"\0/tmp/b/x:/tmp/b/y\0next\0"
    assert without_prefix(binary, b"/tmp/b") == b"\0/usr/x:/usr/y\0\0\0\0\0next\0"


def test_all_users_can_read_what_is_unpacked_and_only_root_can_write(tmp_path: Path) -> None:
    (root := tmp_path / "root").mkdir(0o700)
    for name, mode in (("program", 0o700), ("text", 0o666)):
        (root / name).touch()
        os.chmod(root / name, mode)
    archive = pack(root, "registry-1-2", tmp_path / "dist")
    with tarfile.open(archive) as tar:
        assert {each.name: (each.uid, each.gid, each.mode) for each in tar} == {
            "registry-1-2": (0, 0, 0o755),
            "registry-1-2/program": (0, 0, 0o755),
            "registry-1-2/text": (0, 0, 0o644),
        }
    digest = hashlib.sha256(archive.read_bytes()).hexdigest()
    assert Path(f"{archive}.sha256").read_text() == f"{digest}  {archive.name}\n"

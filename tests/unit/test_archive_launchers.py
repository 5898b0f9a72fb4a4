"""The files that the archive adds to its Python, tried with the Python of the tests.

`make campaign NAME=archive` builds and tries a whole archive.
"""

from __future__ import annotations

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


def make_build(root: Path) -> Path:
    (root / "libexec").mkdir(parents=True)
    (root / "libexec/python").symlink_to(Path(sys.executable).resolve())
    (root / "lib/registry").mkdir(parents=True)
    (root / "lib/registry/__init__.py").touch()
    (root / "lib/registry/__main__.py").write_text(PROGRAM)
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

"""Installs the programs in `tests/clients` that the tests' own environment cannot hold.

They are installed once, with the usual tools of their registries, into `clients/` of the virtual
environment. If a tool or the network is missing, their tests are skipped with the reason.
"""

import fcntl
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

CLIENTS = Path(__file__).parents[2] / "clients"
INSTALLED = Path(sys.prefix) / "clients"
#: The first build of a Go client takes minutes of CPU, and other tests run beside it.
INSTALL_SECONDS = 900
#: Optimizations and debug information only make the builds longer. With equal flags, the programs
#: share their compiled packages.
GO_FLAGS = ("-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w")
#: Error of an old Go version for a module that needs a newer one.
TOO_OLD = re.compile(r"requires go >=|invalid go version")
#: Errors of npm, go, Maven and pip if they cannot reach their registries.
NO_NETWORK = re.compile(
    r"dial tcp|i/o timeout|GOPROXY|ECONN|ENOTFOUND|EAI_AGAIN|ETIMEDOUT|Could not transfer artifact"
    r"|NewConnectionError"
)
#: Short builds spend much of their CPU time on Java's optimizer and on Go's garbage collector.
_VARIABLES = {
    "MAVEN_OPTS": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
    "GOGC": "400",
    "NO_UPDATE_NOTIFIER": "1",
}


def need(program: str) -> str:
    found = shutil.which(program)
    if found is None:
        pytest.skip(f"{program} is not installed")
    return found


def install(
    name: str, sources: str, command: Sequence[str], *, shared: Sequence[Path] = ()
) -> Path:
    """Run `command` in a copy of the folder `name`, unless this was already done with the same
    sources.

    `shared` are files of other folders that are copied too.
    """
    INSTALLED.mkdir(exist_ok=True)
    target = INSTALLED / name
    paths = [*sorted((CLIENTS / name).glob(sources)), *shared]
    wanted = {path.name: path.read_bytes() for path in paths}
    with (INSTALLED / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (target / "complete").exists() or _content(target, wanted) != wanted:
            shutil.rmtree(target, ignore_errors=True)
            target.mkdir()
            for file_name, content in wanted.items():
                (target / file_name).write_bytes(content)
            _run(name, command, target)
            (target / "complete").touch()
    return target


def _content(target: Path, names: dict[str, bytes]) -> dict[str, bytes]:
    found = [target / name for name in names]
    return {path.name: path.read_bytes() for path in found if path.exists()}


def _run(name: str, command: Sequence[str], directory: Path) -> None:
    try:
        subprocess.run(
            command,
            cwd=directory,
            env={**_VARIABLES, **os.environ},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=INSTALL_SECONDS,
            check=True,
        )
    except subprocess.TimeoutExpired:
        pytest.skip(f"the {name} client was not installed within {INSTALL_SECONDS} s")
    except subprocess.CalledProcessError as error:
        said = " ".join(error.stdout.decode(errors="replace").split())
        if TOO_OLD.search(said):
            pytest.skip(f"the {name} client needs a newer toolchain: {said[:300]}")
        if not NO_NETWORK.search(said):
            raise AssertionError(f"the {name} client could not be installed: {said}") from None
        pytest.skip(f"the {name} client could not be fetched: {said[:300]}")

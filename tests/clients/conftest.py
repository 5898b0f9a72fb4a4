"""An agent for each test module, and clients that pip cannot install.

They are installed once, with the usual tools of their registries, into `clients/` of the virtual
environment. If a tool or the network is missing, their tests are skipped with the reason.
"""

from __future__ import annotations

import fcntl
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess

HERE = Path(__file__).parent
INSTALLED = Path(sys.prefix) / "clients"
#: The first build of a Go client takes minutes of CPU, and other tests run beside it.
INSTALL_SECONDS = 900
GO_TEST = ("test", "-buildvcs=false", "-c", "-o", "calls", ".")
#: Error of an old Go version for a module that needs a newer one.
TOO_OLD = re.compile(r"requires go >=|invalid go version")
#: Errors of npm, go and Maven if they cannot reach their registries.
NO_NETWORK = re.compile(
    r"dial tcp|i/o timeout|GOPROXY|ECONN|ENOTFOUND|EAI_AGAIN|ETIMEDOUT|Could not transfer artifact"
)


def pytest_itemcollected(item: pytest.Item) -> None:
    """The first test of a client also installs it."""
    item.add_marker(pytest.mark.timeout(INSTALL_SECONDS + 300), append=False)


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    """A single server that accepts script checks from the API."""
    with AgentProcess(
        tmp_path_factory.mktemp("agent"),
        arguments=("-server", "-bootstrap", "-enable-script-checks"),
        config={"node_meta": {"rack": "r1"}, "telemetry": {"prometheus_retention_time": "10m"}},
        name="n1",
    ) as agent:
        yield agent


@pytest.fixture(scope="session")
def npm_packages() -> Path:
    """Installs the packages of `node/package.json` and returns the `node_modules` directory."""
    need("node")
    options = "--no-package-lock --no-audit --no-fund --fetch-retries=1 --fetch-timeout=20000"
    command = [need("npm"), "install", *options.split()]
    return install("node", "package.json", command) / "node_modules"


@pytest.fixture(scope="session")
def oidc_provider() -> Path:
    """Installs the locked packages of `oidc/`, and returns the script that starts the provider."""
    need("node")
    options = "--ignore-scripts --no-audit --no-fund --fetch-retries=1 --fetch-timeout=20000"
    return install("oidc", "*", [need("npm"), "ci", *options.split()]) / "provider.mjs"


@pytest.fixture(scope="session")
def go_calls() -> Path:
    """Compiles the program in `go/`."""
    return install("go", "*", [need("go"), *GO_TEST]) / "calls"


@pytest.fixture(scope="session")
def latest_go_calls() -> Path:
    """Compiles the same calls and those of `go-latest/` with the newest client."""
    calls = sorted((HERE / "go").glob("*_test.go"))
    return install("go-latest", "*", [need("go"), *GO_TEST], shared=calls) / "calls"


@pytest.fixture(scope="session")
def spring_application() -> Path:
    """Builds the program in `spring/`, with all its dependencies."""
    need("java")
    command = [need("mvn"), "--batch-mode", "--quiet", "package"]
    return install("spring", "*", command) / "target" / "shop-1.jar"


@pytest.fixture(scope="session")
def program() -> Callable[[str], str]:
    """Finds a program by its name, or skips the test if it is not installed."""
    return need


@pytest.fixture(scope="session")
def prometheus_program() -> str:
    return need("prometheus")


@pytest.fixture(scope="session")
def prometheus_discovery() -> Path:
    """Compiles the program in `prometheus/`."""
    return (
        install("prometheus", "*", [need("go"), "build", "-buildvcs=false", "-o", "discover", "."])
        / "discover"
    )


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
    paths = [*sorted((HERE / name).glob(sources)), *shared]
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
            env={**os.environ, "NO_UPDATE_NOTIFIER": "1"},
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

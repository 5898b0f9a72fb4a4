"""An agent for each test module, and clients that pip cannot install."""

from collections.abc import Callable
from pathlib import Path

import pytest

from support.fixtures.options import Options
from support.platforms.client_packages import CLIENTS, GO_FLAGS, INSTALL_SECONDS, install, need

GO_TEST = ("test", *GO_FLAGS, "-vet=off", "-c", "-o", "calls", ".")


def pytest_itemcollected(item: pytest.Item) -> None:
    """The first test of a client also installs it."""
    item.add_marker(pytest.mark.timeout(INSTALL_SECONDS + 300), append=False)


@pytest.fixture(scope="module")
def agent_options() -> Options:
    """A single server that accepts script checks from the API."""
    return {
        "arguments": ("-server", "-bootstrap", "-enable-script-checks"),
        "config": {"node_meta": {"rack": "r1"}, "telemetry": {"prometheus_retention_time": "10m"}},
        "name": "n1",
    }


@pytest.fixture(scope="session")
def npm_packages() -> Path:
    """Installs the packages of `node/package.json` and returns the `node_modules` directory."""
    need("node")
    options = "--no-package-lock --no-audit --no-fund --fetch-retries=1 --fetch-timeout=20000"
    command = [need("npm"), "install", *options.split()]
    return install("node", "package.json", command) / "node_modules"


@pytest.fixture(scope="session")
def go_calls() -> Path:
    """Compiles the program in `go/`."""
    return install("go", "*", [need("go"), *GO_TEST]) / "calls"


@pytest.fixture(scope="session")
def latest_go_calls() -> Path:
    """Compiles the same calls and those of `go-latest/` with the newest client."""
    calls = sorted((CLIENTS / "go").glob("*_test.go"))
    return install("go-latest", "*", [need("go"), *GO_TEST], shared=calls) / "calls"


@pytest.fixture(scope="session")
def spring_application() -> Path:
    """Builds the program in `spring/`, with all its dependencies."""
    need("java")
    command = [need("mvn"), "--batch-mode", "--quiet", "package"]
    return install("spring", "*", command) / "target" / "shop-1-consul_config.jar"


@pytest.fixture(scope="session")
def viper_program() -> Path:
    """Compiles the program in `viper/`."""
    command = [need("go"), "build", *GO_FLAGS, "-o", "settings", "."]
    return install("viper", "*", command) / "settings"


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
        install("prometheus", "*", [need("go"), "build", *GO_FLAGS, "-o", "discover", "."])
        / "discover"
    )

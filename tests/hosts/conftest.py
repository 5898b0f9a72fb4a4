"""The campaign `hosts` runs the manual's recipes as written, on hosts with systemd.

Each file gets a cluster of its own, and its tests run in their order. A file's `PACKAGES` maps a
host's name to its Debian packages. `REGISTRY_TEST_ARCHIVE` saves the build of the archive.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from support.hosts.installation import Installation
from support.hosts.lab import Lab, open_lab, skip_unless_possible
from support.upgrades.archive import built_archive


@pytest.fixture(scope="session")
def archive(tmp_path_factory: pytest.TempPathFactory) -> Path:
    skip_unless_possible()
    return built_archive(tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="module")
def lab(archive: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    """A lab without hosts."""
    with open_lab(tmp_path_factory.mktemp("desk")) as lab:
        yield lab


@pytest.fixture(scope="module")
def hosts(lab: Lab, archive: Path, request: pytest.FixtureRequest) -> Installation:
    """The servers `a`, `b` and `c`, and the client agent `web-1`, as `install.md` leaves them."""
    installation = Installation(lab, archive)
    installation.install(getattr(request.module, "PACKAGES", {}))
    return installation


@pytest.fixture(autouse=True)
def _journals(lab: Lab) -> Iterator[None]:
    """Print the agents' last warnings and the failed units, which pytest shows for a failure."""
    yield
    for name, host in lab.hosts.items():
        script = "journalctl -q -u registry -p warning -n 15 -o cat; systemctl --failed --quiet"
        print(f"--- {name}\n{host.attempt(script).stdout.decode()}", end="")

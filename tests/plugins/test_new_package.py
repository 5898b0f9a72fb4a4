"""A package from `registry plugins new`, outside the repository, installed beside the registry.

It adds a check type, a route, a command, a storage engine and a watch handler, and its own tests
pass. The test uses only installed packages, no files of the repository.
"""

import os
import subprocess
import sys
from hashlib import sha256
from pathlib import Path

import pytest

from registry.plugins.discovery import IGNORE_VARIABLE
from registry.testing.process import AgentProcess, wait_until
from support.plugins.packages import install_from, install_registry


class SitePackages:
    """A directory with installed packages, in which programs can run."""

    def __init__(self, root: Path) -> None:
        self.path = root / "site"
        self._root = root

    def run(self, *arguments: str | Path, cwd: Path | None = None, agent: str = "") -> str:
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=cwd or self._root,
            env={**os.environ, "PYTHONPATH": str(self.path), "REGISTRY_HTTP_ADDR": agent},
            capture_output=True,
            text=True,
            timeout=240,
        )
        assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-5000:]
        return done.stdout

    def digest(self, package: str) -> str:
        """Return a hash of the source files of an installed package."""
        found = sha256()
        for path in sorted((self.path / package).rglob("*")):
            if path.is_file() and path.suffix != ".pyc":
                found.update(str(path).encode() + path.read_bytes())
        return found.hexdigest()


#: What an author does first. The tests of the package must still pass.
FURTHER_HOOK = """
from registry.hooks import hookimpl

@hookimpl
def registry_kv_validators():
    return []
"""


@pytest.fixture
def site(tmp_path: Path) -> SitePackages:
    """A directory with the registry installed."""
    site = SitePackages(tmp_path)
    install_registry(site.path)
    return site


@pytest.mark.essential
def test_a_new_package_extends_the_registry(
    site: SitePackages, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    where = site.run("-c", "import registry; print(registry.__file__)")
    assert where.startswith(str(site.path))
    before = site.digest("registry")
    parts = "-with=check,route,command,storage,watch"
    said = site.run("-m", "registry", "plugins", "new", parts, "ours")
    assert "Created registry-ours" in said
    package = tmp_path / "registry-ours"

    with (package / "registry_ours" / "__init__.py").open("a") as module:
        module.write(FURTHER_HOOK)
    own = f"--basetemp={tmp_path}/pytest"  # else it deletes the files of earlier runs
    tested = site.run("-m", "pytest", "-q", "-p", "no:cacheprovider", own, cwd=package)
    assert " passed" in tested
    assert "failed" not in tested
    install_from(package, site.path)
    checked = site.run("-m", "registry", "plugins", "check")
    assert "registry_storage_engines" in checked
    assert "Error" not in checked
    # Its source does not conflict with its installed copy.
    assert "Error" not in site.run("-m", "registry", "plugins", "check", str(package))

    monkeypatch.setenv("PYTHONPATH", str(site.path))
    agent = AgentProcess(
        tmp_path / "agent",
        arguments=("-server", "-bootstrap", "-storage-engine=ours"),
        config={"plugins": {"settings": {"ours": {"greeting": "good evening"}}}},
    )
    check = {"id": "room", "name": "room", "interval": "1s", "ours_disk": {"path": "/"}}
    agent.write_config("check.json", {"check": check})
    with agent:
        (plugin,) = [
            each for each in agent.client.get("/v1/agent/plugins").json() if each["Name"] == "ours"
        ]
        assert (plugin["Source"], plugin["Version"]) == ("entry point", "0.1.0")
        assert plugin["Errors"] == []

        def check_has_run() -> bool:
            found = agent.client.get("/v1/agent/checks").json()["room"]
            return found["Type"] == "ours_disk" and "MB are free at /" in found["Output"]

        wait_until(check_has_run, agent.log_tail)
        greeting = agent.client.get("/v1/ours/greeting/ada").json()
        assert greeting == {"Text": "good evening ada", "Node": "test-node"}
        wait_until(lambda: "consul" in agent.client.get("/v1/catalog/services").json(), "itself")
        assert site.run("-m", "registry", "ours", agent=agent.http_address) == "1 services\n"
        agent.client.put("/v1/kv/a", body=b"kept")
        agent.kill()
        agent.start()
        assert agent.client.get("/v1/kv/a?raw").body == b"kept"
        assert (agent.data_dir / "store" / "log").is_file()
    assert site.digest("registry") == before


@pytest.mark.slow
def test_the_printed_steps_work_in_a_fresh_environment(tmp_path):
    new = [sys.executable, "-m", "registry", "plugins", "new", "-dir=my plugins", "ours"]
    printed = subprocess.check_output(new, cwd=tmp_path, text=True)
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "fresh"], check=True)
    variables = {
        "PATH": f"{tmp_path}/fresh/bin:{os.defpath}",
        "HOME": str(tmp_path),
        "PYTEST_DEBUG_TEMPROOT": str(tmp_path),  # else it deletes the files of earlier runs
        IGNORE_VARIABLE: os.environ.get(IGNORE_VARIABLE, ""),
        # The registry's environment has setuptools and pytest, so pip needs no network.
        "PIP_NO_INDEX": "1",
        "PIP_NO_BUILD_ISOLATION": "0",
    }
    steps = ["sh", "-ec", printed.partition("To try it:")[2]]
    done = subprocess.run(steps, cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-5000:]
    assert " passed" in done.stdout
    assert "registry_check_types" in done.stdout

"""The example of three servers on PostgreSQL, with the plugin installed as a user does it."""

import os
import runpy
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
import psutil
import pytest

from support.platforms.linux import needs_loopback_addresses
from support.plugins.packages import PLUGINS, REPOSITORY, install

sys.path.append(str(PLUGINS / "registry-postgres"))

from registry_postgres import testing

pytestmark = pytest.mark.essential

CLUSTER = str(REPOSITORY / "examples" / "postgres" / "cluster.py")


@contextmanager
def running_example(data_dir: Path, packages: Path) -> Iterator[None]:
    with subprocess.Popen(
        [sys.executable, CLUSTER, f"--data-dir={data_dir}"],
        env={**os.environ, "PYTHONPATH": f"{packages}{os.pathsep}{REPOSITORY}"},
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        assert "The cluster is up" in process.stdout.readline()
        children = psutil.Process(process.pid).children()
        try:
            yield
            os.killpg(process.pid, signal.SIGINT)  # as Ctrl-C does
            assert process.wait(60) == 0
            assert not any(child.is_running() for child in children)
        finally:
            for each in (process, *children):
                with suppress(psutil.NoSuchProcess):
                    each.kill()


@needs_loopback_addresses
@pytest.mark.skipif(bool(testing.missing()), reason=testing.missing())
@pytest.mark.slow
def test_data_survives_a_stop_and_a_start(tmp_path: Path) -> None:
    packages = install("registry-postgres", tmp_path / "packages")
    data_dir = tmp_path / "data"
    with httpx.Client(base_url="http://127.0.0.21:8500/v1", timeout=30, trust_env=False) as api:
        with running_example(data_dir, packages):
            assert api.put("/kv/foo", content="Hello foo").json() is True
        with running_example(data_dir, packages):
            assert api.get("/operator/log").json()["Engine"] == "postgres"
            assert api.get("/kv/foo?raw&consistent").text == "Hello foo"
            shown = api.get("/agent/self").text + api.get("/agent/plugins").text
    logs = "".join(path.read_text() for path in data_dir.glob("node*.log"))
    assert (data_dir / "postgres" / "password").read_text() not in shown + logs
    assert "Traceback" not in logs
    assert "second signal" not in logs


def test_one_line_says_that_postgres_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(testing, "program_directory", lambda: None)
    monkeypatch.setattr(sys, "argv", [CLUSTER])
    with pytest.raises(SystemExit, match="PostgreSQL is not installed"):
        runpy.run_path(CLUSTER)["main"]()

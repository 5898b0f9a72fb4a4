"""A trial start that fails or hangs forbids the stop, and shows no output to the caller."""

import json
import os
from pathlib import Path

import pytest

from registry.agent.self_checks import dry_run_start
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES
from support.platforms.linux import needs_linux

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("source", "limit_s", "reason"),
    [
        ("raise ImportError('s3cret')", 60, "would fail to restart, because of its installation"),
        ("import time; time.sleep(60)", 0.3, "did not end within 0.3 s"),
    ],
    ids=["crashes", "hangs"],
)
async def test_a_broken_dependency(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str, limit_s: float, reason: str
) -> None:
    (tmp_path / "rocksdict.py").write_text(source)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(dry_run_start, "DRY_RUN_S", limit_s)
    trial = await dry_run_start.dry_run_start("a", ["-dev"])
    assert reason in trial.objection
    assert "s3cret" not in trial.objection


@needs_linux("/proc")
@pytest.mark.parametrize(
    ("key", "path", "is_writable"),
    [
        ("audit.sink", "new/folder/audit.json", True),
        ("audit.sink", "/dev/stdout", True),
        ("audit.sink", "agent.json/audit.json", False),
        ("audit.sink", "/proc", False),
        # Even root cannot write there.
        ("audit.sink", "/proc/sys/new/audit.json", False),
        ("log_file", "/proc/sys/new/", False),
        ("pid_file", "/proc/sys/pid", False),
    ],
)
async def test_a_file_that_the_start_must_write(
    tmp_path: Path, key: str, path: str, is_writable: bool
) -> None:
    path = os.path.join(tmp_path, path)
    audit = {"audit": {"enabled": True, "sink": {"main": {"path": path}}}}
    ports = {"ports": dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES)), strict=True))}
    file = tmp_path / "agent.json"
    file.write_text(json.dumps(ports | (audit if key == "audit.sink" else {key: path})))
    trial = await dry_run_start.dry_run_start("a", ["-dev", f"-config-file={file}"])
    assert (trial.has_passed, f"because of {key}" in trial.objection) == (
        is_writable,
        not is_writable,
    )
    assert os.listdir(tmp_path) == ["agent.json"]


@needs_linux("/proc")
@pytest.mark.parametrize("folder", [".", "/proc/sys"])
@pytest.mark.parametrize("key", ["addresses.http", "data_dir"])
async def test_a_folder_that_the_start_must_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, key: str, folder: str
) -> None:
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    ports = dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES)), strict=True))
    settings = {"server": True, "bind_addr": "127.0.0.1", "ports": ports, "data_dir": "data"}
    socket = {"addresses": {"http": f"unix://{folder}/http"}}
    settings |= {key: f"{folder}/data"} if key == "data_dir" else socket
    (file := tmp_path / "agent.json").write_text(json.dumps(settings))
    trial = await dry_run_start.dry_run_start("a", [f"-config-file={file}"])
    assert trial.has_passed == (folder == ".")
    assert (f"because of {key}" in trial.objection) == (folder != ".")

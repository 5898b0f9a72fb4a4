"""The example cluster with every protection on."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.testing.process import wait_until

CLUSTER = Path(__file__).resolve().parents[2] / "examples" / "secure_cluster" / "cluster.py"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="needs all of 127.0.0.0/8 on loopback"),
]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Path]:
    command = [sys.executable, str(CLUSTER), "--data-dir", str(tmp_path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as process:
        assert process.stdout is not None
        try:
            assert b"The cluster is up" in process.stdout.readline()
            yield tmp_path
            process.terminate()
            assert process.wait(60) == 0
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def test_every_protection_is_on(cluster: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for line in (cluster / "env.sh").read_text().splitlines():
        monkeypatch.setenv(*line.removeprefix("export ").split("=", 1))
    Client().put("/v1/kv/app/password", {"secret": "true"}, body=b"hunter2")
    for address in ("127.0.0.12", "127.0.0.13"):
        assert Client(Settings(f"https://{address}:8501")).kv_get("app/password") == b"hunter2"

    def text_of(pattern: str) -> bytes:
        return b"".join(path.read_bytes() for path in cluster.glob(pattern) if path.is_file())

    wait_until(lambda: b"/v1/kv/app/password" in text_of("server1/audit*"), "an audit line")
    assert b"hunter2" not in text_of("**/*")
    assert text_of("*.log").count(b"Gossip: true, TLS-Outgoing: true, TLS-Incoming: true") == 3
    assert b"access control is on, but" not in text_of("*.log")
    monkeypatch.delenv("REGISTRY_HTTP_TOKEN_FILE")
    with pytest.raises(ApiError, match="403"):
        Client().kv_get("app/password")
    monkeypatch.delenv("REGISTRY_CLIENT_CERT")
    with pytest.raises(AgentUnreachable):
        Client().get("/v1/status/leader")

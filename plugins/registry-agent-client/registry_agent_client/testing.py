"""A pytest fixture with a real agent. Enable it in the `conftest.py` beside your `pyproject.toml`:

pytest_plugins = ["registry_agent_client.testing"]
"""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import sysconfig
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from .environment import PREFIXES
from .errors import Unavailable
from .sync import SyncRegistry
from .timing import now

#: The environment variable that names the agent's program. The default is `registry` on the PATH.
PROGRAM_VARIABLE = "REGISTRY_TEST_PROGRAM"

START_LIMIT_S = 90.0

_CONNECTION_VARIABLES = ("HTTP_TOKEN", "HTTP_TOKEN_FILE", "HTTP_AUTH", "NAMESPACE", "PARTITION")


@pytest.fixture
def local_registry(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> Iterator[SyncRegistry]:
    """A client of a new, empty development agent. Every client made during the test uses it too."""
    directory = tmp_path_factory.mktemp("registry")
    http, server, serf_lan, serf_wan = _free_ports(4)
    ports = {"http": http, "server": server, "serf_lan": serf_lan, "serf_wan": serf_wan}
    settings = {"bind_addr": "127.0.0.1", "ports": {**ports, "dns": -1, "grpc": -1}}
    (directory / "agent.json").write_text(json.dumps(settings))
    for prefix in PREFIXES:
        monkeypatch.setenv(f"{prefix}HTTP_ADDR", f"http://127.0.0.1:{http}")
        for name in _CONNECTION_VARIABLES:
            monkeypatch.delenv(prefix + name, raising=False)
    monkeypatch.setenv("REGISTRY_CACHE_DIR", str(directory / "cache"))
    with _agent(directory), SyncRegistry() as registry:
        yield registry


@contextmanager
def _agent(directory: Path) -> Iterator[None]:
    log_path = directory / "agent.log"
    command = [_program(), "agent", "-dev", f"-config-file={directory / 'agent.json'}"]
    with (
        log_path.open("wb") as log,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log) as process,
    ):
        try:
            if not _becomes_ready(process):
                tail = log_path.read_text(errors="replace")[-2000:]
                pytest.fail(f"the agent did not start:\n{tail}", pytrace=False)
            yield
        finally:
            process.kill()


def _becomes_ready(process: subprocess.Popen[bytes]) -> bool:
    deadline = now() + START_LIMIT_S
    with SyncRegistry(timeout="200ms") as registry:
        while process.poll() is None and now() < deadline:
            with suppress(Unavailable):
                registry.kv.list()
                return True
    return False


def _program() -> str:
    # Also search the tests' virtual environment, which may not be on the PATH.
    path = os.pathsep.join([sysconfig.get_path("scripts"), os.environ.get("PATH", "")])
    name = os.environ.get(PROGRAM_VARIABLE) or "registry"
    if program := shutil.which(name, path=path):
        return program
    pytest.fail(f"{name} is not installed: install it, or set {PROGRAM_VARIABLE}", pytrace=False)


def _free_ports(number: int) -> list[int]:
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(number)]
        for each in sockets:
            each.bind(("127.0.0.1", 0))
        return [each.getsockname()[1] for each in sockets]

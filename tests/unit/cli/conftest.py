"""Runs commands in this process, against a real agent or against prepared answers."""

import io
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from registry.cli.main import main
from registry.client import Client
from registry.testing.command_line import Outcome, RunCommand, Stub
from registry.testing.process import AgentProcess, wait_until
from support.upgrades.older_agents import request_errors

NODE = "cli-node"


@pytest.fixture(scope="session")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    """One development agent for all tests of a worker. Each test uses its own names."""
    root = tmp_path_factory.mktemp("agent")
    config: dict[str, object] = {"disable_remote_exec": False, "data_dir": ""}
    started = AgentProcess(root, arguments=("-dev",), config=config, name=NODE)
    with started:
        checks = f"/v1/health/node/{NODE}"
        wait_until(lambda: bool(started.client.get(checks).json()), "serfHealth, for sessions")
        yield started


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Remove the user's environment variables, and use a temporary working directory."""
    for name in ("HTTP_ADDR", "HTTP_TOKEN", "HTTP_TOKEN_FILE", "HTTP_AUTH", "HTTP_SSL", "CACERT"):
        for prefix in ("REGISTRY_", "CONSUL_"):
            monkeypatch.delenv(prefix + name, raising=False)
    monkeypatch.delenv("COMP_LINE", raising=False)
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def cli(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> RunCommand:
    """`cli("kv", "get", "a", stdin=b"")` runs `registry kv get a`."""

    def run(*words: str, stdin: bytes = b"") -> Outcome:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        capfd.readouterr()
        status = main(words)
        return Outcome(status, *capfd.readouterr())

    return run


@pytest.fixture
def registry(cli: RunCommand, agent: AgentProcess, monkeypatch: pytest.MonkeyPatch) -> RunCommand:
    """Like `cli`, with a real agent."""
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.http_address)
    return cli


@pytest.fixture
def stub(monkeypatch: pytest.MonkeyPatch) -> Iterator[Stub]:
    """A stub server that the test's commands connect to."""
    with Stub() as made:
        monkeypatch.setenv("REGISTRY_HTTP_ADDR", made.address)
        yield made


@pytest.fixture(autouse=True)
def requests_fit_an_older_agent(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Fails the test of a command that sends a new field without need."""
    errors: list[str] = []
    send = Client.request

    def request(client: Client, method: str, path: str, *more: Any, **options: Any) -> Any:
        errors.extend(request_errors(method, path, options.get("json_body")))
        return send(client, method, path, *more, **options)

    monkeypatch.setattr(Client, "request", request)
    yield
    assert not errors, "leave it out, with `registry.cli.command.without_unset`"

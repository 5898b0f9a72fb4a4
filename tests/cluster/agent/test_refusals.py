"""Invalid input to a real agent: it exits with one clear line or returns an error, and harms
nothing.

Every test of a start runs a separate process, as a user would. The texts for invalid flags and
files are in `unit/cli/test_agent_refusals.py`.
"""

import http.client
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from registry.agent.data_directory import lock_data_directory
from registry.storage.format import FORMAT, FORMAT_KEY
from registry.storage.rocks import RocksStore
from registry.storage.store import Batch
from registry.testing.ports import free_ports
from registry.testing.process import AgentProcess, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.essential]

VALUE_BYTES_MAX = 512 * 1024


def run(*arguments: str, cwd: Path) -> tuple[int, str]:
    """Run `registry agent` with `arguments` until it exits, and return its status and output."""
    done = subprocess.run(
        [sys.executable, "-m", "registry", "agent", *arguments],
        cwd=cwd,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=60,
        check=False,
    )
    return done.returncode, done.stdout.decode(errors="replace")


def refusal(*arguments: str, cwd: Path) -> str:
    """Return the error line with which the agent exited; log lines may precede it."""
    status, output = run(*arguments, cwd=cwd)
    assert status == 1, output
    assert "Traceback" not in output
    errors = [line for line in output.splitlines() if line.startswith("==> ")]
    line = errors[-1]
    assert output.endswith(f"{line}\n"), output
    return line.removeprefix("==> ")


def dev(*arguments: str) -> list[str]:
    """Return arguments for a development agent on free ports."""
    names = ("http", "server", "serf-lan", "serf-wan")
    ports = zip(names, free_ports(len(names)), strict=True)
    return ["-dev", "-bind=127.0.0.1", "-dns-port=-1", *(f"-{n}-port={p}" for n, p in ports),
            *arguments]  # fmt: skip


def test_an_invalid_flag_or_file_ends_the_process(tmp_path: Path) -> None:
    line = refusal("-dev", "-bogus", cwd=tmp_path)
    assert line == "flag provided but not defined: -bogus; see registry agent -h"
    (tmp_path / "a.json").write_text("[" * 100_000)
    line = refusal("-dev", "-config-file=a.json", cwd=tmp_path)
    assert line == f"{tmp_path}/a.json: invalid JSON: nested too deeply"


def test_a_used_port_is_reported(tmp_path: Path) -> None:
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        port = other.getsockname()[1]
        line = refusal(*dev(f"-http-port={port}"), cwd=tmp_path)
        assert line == (
            f"ports.http: cannot listen on 127.0.0.1:{port}: the port is taken; "
            "stop the other program or choose another port"
        )
        line = refusal(*dev(f"-server-port={port}"), cwd=tmp_path)
        assert f"127.0.0.1:{port}" in line
        line = refusal(*dev(f"-dns-port={port}"), cwd=tmp_path)
        assert line == (
            f"ports.dns: cannot listen on 127.0.0.1:{port} (TCP): the port is taken; "
            "stop the other program or choose another port"
        )


@pytest.mark.parametrize("flag", ["-join", "-retry-join"])
def test_a_failed_join_is_reported(tmp_path: Path, flag: str) -> None:
    (port,) = free_ports(1)
    retry = ["-retry-interval=10ms", "-retry-max=2"]
    status, output = run(*dev(f"{flag}=127.0.0.1:{port}", *retry), cwd=tmp_path)
    assert status == 1
    assert output.count("Join cluster failed, will retry: cluster=LAN") == 1
    assert output.splitlines()[-1].startswith("==> max join retry exhausted, exiting: Failed")


# The data directory


def agent_arguments(root: Path) -> list[str]:
    """Return arguments for a server that uses the directories of an `AgentProcess`."""
    return ["-server", "-bootstrap", "-config-dir", str(root / "config.d")]


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> AgentProcess:
    """A stopped server with stored data."""
    agent = AgentProcess(tmp_path_factory.mktemp("stopped"))
    agent.start()
    assert agent.client.kv_put("kept", b"here")
    assert agent.stop() == 0
    return agent


@pytest.fixture
def intact(stopped: AgentProcess) -> Iterator[AgentProcess]:
    """The stopped server. After the test, its data must still exist."""
    yield stopped
    try:
        stopped.start()
        assert stopped.client.kv_get("kept") == b"here"
    finally:
        assert stopped.stop() == 0


def test_a_data_directory_in_use_is_rejected(intact: AgentProcess) -> None:
    intact.start()
    other = AgentProcess(intact.root / "other", config={"data_dir": str(intact.data_dir)})
    line = refusal(*agent_arguments(other.root), cwd=other.root)
    assert str(intact.data_dir) in line
    assert "another process" in line
    assert intact.client.kv_get("kept") == b"here"
    assert intact.stop() == 0


def test_an_engine_needs_no_lock_of_its_own(tmp_path: Path) -> None:
    (tmp_path / "plugins").mkdir()
    (tmp_path / "plugins" / "plain.py").write_text(
        "from registry.hooks import MemoryStore, StorageEngine, hookimpl\n"
        "@hookimpl\n"
        "def registry_storage_engines():\n"
        "    return [StorageEngine(name='plain', open=lambda _: MemoryStore())]\n"
    )
    flags = [f"-plugin-dir={tmp_path / 'plugins'}", "-storage-engine=plain"]
    with AgentProcess(tmp_path / "first", arguments=["-server", "-bootstrap", *flags]) as first:
        other = AgentProcess(tmp_path / "other", config={"data_dir": str(first.data_dir)})
        line = refusal(*agent_arguments(other.root), *flags, cwd=other.root)
        assert f"{first.data_dir}: in use by another process" in line


def test_the_lock_leaves_the_mode_of_consuls_directory(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    with lock_data_directory(tmp_path):
        assert tmp_path.stat().st_mode & 0o777 == 0o755


def test_a_data_directory_of_a_newer_format_is_rejected(intact: AgentProcess) -> None:
    def stamp(number: int) -> None:
        store = RocksStore.open(intact.data_dir / "store")
        batch = Batch()
        batch.put(FORMAT_KEY, str(number).encode())
        store.write(batch)
        store.sync()
        store.close()

    stamp(FORMAT + 1)
    line = refusal(*agent_arguments(intact.root), cwd=intact.root)
    assert f"has format {FORMAT + 1}" in line
    assert str(intact.data_dir) in line
    # No older version can change the format number back, so write it directly, without the store's
    # check.
    _restamp(intact.data_dir / "store", FORMAT)


def _restamp(directory: Path, number: int) -> None:
    from rocksdict import AccessType, Options, Rdict

    database = Rdict(str(directory), Options(raw_mode=True), access_type=AccessType.read_write())
    database[FORMAT_KEY] = str(number).encode()
    database.flush_wal(True)
    database.close()


def test_an_unusable_data_directory_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    arguments = ["-server", "-bootstrap", "-bind=127.0.0.1"]
    line = refusal(*arguments, "-data-dir=file", cwd=tmp_path)
    assert line == f'command line: data_dir "{tmp_path}/file" is not a directory'
    line = refusal(*arguments, "-data-dir=file/below", cwd=tmp_path)
    assert line.startswith(f"cannot create the data directory {tmp_path}/file/below: ")
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "store").write_text("no directory")
    line = refusal(*arguments, "-data-dir=data", *dev()[1:], cwd=tmp_path)
    assert "data/store" in line


@pytest.mark.skipif(os.geteuid() == 0, reason="root may read everything")
def test_an_unreadable_data_directory_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir(mode=0)
    arguments = ["-server", "-bootstrap", "-data-dir=data", *dev()[1:]]
    assert "data" in refusal(*arguments, cwd=tmp_path)


# Requests


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    arguments = ("-dev", "-log-level=debug")
    with AgentProcess(tmp_path_factory.mktemp("serving"), arguments=arguments) as running:
        yield running
        assert "Traceback" not in running.log_path.read_text(errors="replace")


def send(agent: AgentProcess, method: str, path: str, body: bytes = b"") -> tuple[int, str]:
    connection = http.client.HTTPConnection("127.0.0.1", agent.ports["http"], timeout=20)
    try:
        connection.request(method, path, body)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    finally:
        connection.close()


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "text"),
    [
        ("PUT", "/v1/agent/service/register", b"{", 400, "Request decode failed: "),
        ("PUT", "/v1/agent/service/register", b'{"Name": 5}', 400, "Request decode failed: "),
        ("PUT", "/v1/agent/service/register", b'{"Nam": "a"}', 400, "Request decode failed: json:"),
        ("PUT", "/v1/catalog/register", b"[]", 400, "Request decode failed: "),
        ("PUT", "/v1/session/create", b'{"LockDelay": "x"}', 400, "Request decode failed: "),
        ("PUT", "/v1/txn", b"{}", 400, "Failed to parse body: "),
        ("GET", "/v1/kv/a?index=x", b"", 400, "Invalid index"),
        ("GET", "/v1/kv/a?wait=5", b"", 400, "Invalid wait time"),
        ("PUT", "/v1/kv/", b"x", 400, "Missing key name"),
        ("POST", "/v1/kv/a", b"x", 405, "method POST not allowed"),
    ],
)
def test_an_invalid_request_is_rejected(
    agent: AgentProcess, method: str, path: str, body: bytes, status: int, text: str
) -> None:
    answered, message = send(agent, method, path, body)
    assert answered == status
    assert message.startswith(text)
    assert "\n" not in message


def test_a_value_can_have_at_most_512_kib(agent: AgentProcess) -> None:
    largest = b"v" * VALUE_BYTES_MAX
    assert send(agent, "PUT", "/v1/kv/large", largest) == (200, "true\n")
    status, text = send(agent, "PUT", "/v1/kv/large", largest + b"v")
    assert status == 413
    assert text.startswith(
        f"Request body({VALUE_BYTES_MAX + 1} bytes) too large, max size: {VALUE_BYTES_MAX} bytes."
    )
    assert agent.client.kv_get("large") == largest


def test_an_invalid_reload_changes_nothing(agent: AgentProcess) -> None:
    path = agent.write_config("service.json", {"service": {"name": "web", "port": 1}})

    def port() -> int | None:
        services: dict[str, dict[str, int]] = json.loads(
            send(agent, "GET", "/v1/agent/services")[1]
        )
        return services.get("web", {}).get("Port")

    wait_until(lambda: port() == 1, "the service of the new file")
    path.write_text('{"service": {"name": "web",\n "port": "x"}}')
    status, text = send(agent, "PUT", "/v1/agent/reload")
    assert status == 500
    assert f"{path}:2: service.port must be a number" in text
    assert "\n" not in text
    assert port() == 1

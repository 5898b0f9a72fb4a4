"""A pytest plugin with a real agent. It has no entry point, so installing it changes no test run.

This line in pytest's configuration starts one agent for all tests, before anything is imported:

    addopts = -p registry_agent_client.testing --registry-config=config

`--registry-secret=shop:db.password=test` supplies a value that the schema requires and git lacks.

With this line in `conftest.py` instead, each test that uses `local_registry` gets a new agent:

    pytest_plugins = ["registry_agent_client.testing"]
"""

import itertools
import json
import os
import shutil
import socket
import subprocess
import sysconfig
import tempfile
import time
from argparse import ArgumentTypeError, Namespace
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from . import threads
from .config import followers
from .connection import path_of
from .environment import PREFIXES, VALUES_FILE
from .errors import Refused, Unavailable
from .sync import SyncRegistry, open_clients
from .timing import now, pause

#: The environment variable that names the agent's program. The default is `registry` on the PATH.
PROGRAM_VARIABLE = "REGISTRY_TEST_PROGRAM"

START_LIMIT_S = 90.0

_CONNECTION_VARIABLES = (
    "HTTP_TOKEN",
    "HTTP_TOKEN_FILE",
    "HTTP_AUTH",
    "HTTP_SSL",
    "NAMESPACE",
    "PARTITION",
)

_HAS_SHARED_AGENT = pytest.StashKey[bool]()

#: The application, the name and the value of a `--registry-secret`.
_Secret = tuple[str, str, str]


class LocalRegistry(SyncRegistry):
    """The client of a test agent, which can also change the configuration."""

    def __init__(self) -> None:
        super().__init__()
        self._connection = self._registry._connection
        self._changed: set[tuple[str, str]] = set()  # applications, and names of their values

    def set_config(self, app: str, values: Mapping[str, object]) -> None:
        """Set values such as `{"db.pool": 5}` for all profiles, until the end of the test.

        Returns when the clients of this process use the values. Raises `ConfigRejected` if a client
        rejects them, and `Refused` if the agent does not release them.
        """
        path = path_of("/v1/appconfig", app)
        found = self._portal.call(self._connection.request, "GET", path, accept=[404, 422])
        if found.status_code == 404:
            self._release(Repository=app, Files={f"{app}/default.json": "{}"})
        overrides = [_override(app, name, value) for name, value in values.items()]
        self._release(Set=overrides, Force=True)
        self._changed.update((app, name) for name in values)
        for follower in list(followers):
            follower.validate_accepted(self._connection, app)

    def _set_secrets(self, secrets: Sequence[_Secret]) -> None:
        """Set them as plain overrides, so that `set_config` can replace them."""
        try:
            self._release(Set=[_override(*secret) for secret in secrets])
        except Refused as error:
            pytest.fail(f"cannot set --registry-secret: {error}", pytrace=False)

    def _release(self, **body: object) -> None:
        body |= {"Now": True, "Message": "Test"}
        response = self._portal.call(
            self._connection.request, "PUT", "/v1/release/apply", body=body
        )
        if stopped := response.json().get("Stopped"):
            raise Refused(f"the agent did not release the values: {stopped}", 422)
        self._portal.call(self._wait_for_followers, threads.current_id())

    async def _wait_for_followers(self, waiting_thread: int) -> None:
        deadline = now() + self._connection.timeout_s
        attempts = itertools.count(1)
        for follower in list(followers):
            while await follower.is_behind(self._connection, waiting_thread):
                if now() > deadline:
                    raise Unavailable(
                        "a client did not read the change: is its event loop running?"
                    )
                await pause(next(attempts), 0.02)

    @contextmanager
    def _restoring(self, secrets: Sequence[_Secret]) -> Iterator[None]:
        """Undo `set_config` and the changes of keys after the block. Held locks stay."""
        before = {each.key: each for each in self.kv.list() if not each.session}
        yield
        for entry in self.kv.list():
            if entry.session or entry == before.get(entry.key):
                before.pop(entry.key, None)
            elif entry.key not in before:
                self.kv.delete(entry.key)
        for entry in before.values():
            self.kv.put(entry.key, entry.value, flags=entry.flags)
        if self._changed:
            replaced = [secret for secret in secrets if secret[:2] in self._changed]
            added = self._changed.difference(secret[:2] for secret in secrets)
            self._release(
                Set=[_override(*secret) for secret in replaced],
                Unset=[{"Application": app, "Name": name} for app, name in added],
            )


def _override(app: str, name: str, value: object) -> dict[str, str]:
    return {"Application": app, "Name": name, "Value": json.dumps(value), "Type": "json"}


def _secret(text: str) -> _Secret:
    target, _, value = text.partition("=")
    app, _, name = target.partition(":")
    if not (app and name and value):
        raise ArgumentTypeError("expected APP:NAME=VALUE, such as shop:db.password=test")
    return app, name, value


def _secrets_of(options: Namespace) -> list[_Secret]:
    """The last value of a name wins, so that the command line overrides `addopts`."""
    given: list[_Secret] = getattr(options, "registry_secret", [])
    return list({secret[:2]: secret for secret in given}.values())


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--registry-config",
        metavar="DIRECTORY",
        help="release this directory, relative to the rootdir, to the registry's test agent",
    )
    parser.addoption(
        "--registry-secret",
        metavar="APP:NAME=VALUE",
        type=_secret,
        action="append",
        default=[],
        help="set this string for all profiles, after --registry-config; may be repeated",
    )


@pytest.hookimpl(tryfirst=True)  # pytest-django imports the settings in the same hook
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Start the agent that all tests share. pytest calls this only for a plugin named with `-p`."""
    stack = ExitStack()
    early_config.add_cleanup(stack.close)
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="registry-")))
    _prepare(directory, stack.enter_context(pytest.MonkeyPatch.context()))
    try:
        stack.enter_context(_agent(directory))
        _configure(early_config.rootpath, early_config.known_args_namespace)
    except pytest.fail.Exception as error:
        raise pytest.UsageError(error.msg) from None
    stack.callback(_close_clients, os.environ["REGISTRY_HTTP_ADDR"])
    early_config.stash[_HAS_SHARED_AGENT] = True


@pytest.fixture
def local_registry(
    pytestconfig: pytest.Config,
    tmp_path_factory: pytest.TempPathFactory,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[LocalRegistry]:
    """A client of the test agent, which the application's clients use too."""
    if _HAS_SHARED_AGENT in pytestconfig.stash:
        with LocalRegistry() as registry, registry._restoring(_secrets_of(pytestconfig.option)):
            yield registry
        return
    if any(each._has_default_address for each in open_clients):
        pytest.fail(
            "a SyncRegistry was made before this test, so it uses another agent; add this line to "
            "pytest's configuration: addopts = -p registry_agent_client.testing",
            pytrace=False,
        )
    directory = tmp_path_factory.mktemp("registry")
    _prepare(directory, monkeypatch)
    with _agent(directory):
        _configure(pytestconfig.rootpath, pytestconfig.option)
        registry = LocalRegistry()
        yield registry
        _close_clients(registry._connection.address)


def _close_clients(address: str) -> None:
    """Close the clients of an agent that is about to stop, so that they log no outage."""
    for client in open_clients.copy():
        if client._registry._connection.address == address:
            client.close()


def _configure(root: Path, options: Namespace) -> None:
    """Give a new agent the files and the secrets that the options name."""
    if directory := getattr(options, "registry_config", None):
        command = [_program(), "release", "apply", str(root / directory), "-now", "-m", "Test"]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        if done.returncode:
            output = (done.stdout + done.stderr).strip()
            pytest.fail(f"cannot release --registry-config={directory}: {output}", pytrace=False)
    if secrets := _secrets_of(options):
        with LocalRegistry() as registry:
            registry._set_secrets(secrets)


def _prepare(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Write the settings of a new agent, and point the environment at it."""
    http, server, serf_lan, serf_wan = _free_ports(4)
    ports = {"http": http, "server": server, "serf_lan": serf_lan, "serf_wan": serf_wan}
    settings = {"bind_addr": "127.0.0.1", "ports": {**ports, "dns": -1, "grpc": -1}}
    (directory / "agent.json").write_text(json.dumps(settings))
    for prefix in PREFIXES:
        monkeypatch.setenv(f"{prefix}HTTP_ADDR", f"http://127.0.0.1:{http}")
        for name in _CONNECTION_VARIABLES:
            monkeypatch.delenv(prefix + name, raising=False)
    monkeypatch.delenv(VALUES_FILE, raising=False)
    monkeypatch.setenv("REGISTRY_CACHE_DIR", str(directory / "cache"))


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
    with SyncRegistry(timeout=0) as registry:  # the client would log its own retries
        while process.poll() is None and now() < deadline:
            with suppress(Unavailable):
                registry.kv.list()
                return True
            time.sleep(0.05)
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

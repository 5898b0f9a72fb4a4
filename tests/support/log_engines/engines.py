"""Real log engines for tests, with their plugins from this repository."""

import importlib.util
import sys
from collections.abc import Iterator
from contextlib import ExitStack, aclosing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import Any

import msgspec

from registry.client import Client
from registry.hooks import ExternalLog
from support.plugins.packages import PLUGINS

#: Loads a plugin from its sources, which is seconds faster than an installation.
_PLUGIN_FILE = """\
import sys
sys.path.append({source!r})
from registry_{name} import registry_log_engines, registry_settings
"""


_ROTATE = """
SELECT 'CREATE USER app SUPERUSER' WHERE to_regrole('app') IS NULL \\gexec
CREATE SCHEMA IF NOT EXISTS app;
ALTER USER app PASSWORD '{password}';
SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app';
"""


def _source(name: str) -> str:
    return str(PLUGINS / f"registry-{name}")


def _module(name: str, part: str = "") -> ModuleType:
    if _source(name) not in sys.path:
        sys.path.append(_source(name))
    return importlib.import_module(f"registry_{name}{part}")


def missing(name: str) -> str:
    """Return why this engine cannot run here, or ""."""
    library = {"postgres": "asyncpg", "etcd": "grpc"}[name]
    if importlib.util.find_spec(library) is None:
        return f"the Python module {library} is not installed"
    return str(_module(name, ".testing").missing())


def engine_of(client: Client) -> str:
    """Return the name of the engine that keeps the log of this agent's cluster."""
    return str(client.get("/v1/operator/log").json()["Engine"])


@dataclass(frozen=True, slots=True)
class RunningEngine:
    name: str
    #: The plugin's `LocalPostgres` or `LocalEtcd`.
    server: Any
    #: The agent's flags that load the plugin and its settings. They do not select the engine.
    arguments: tuple[str, ...]

    @property
    def founding_arguments(self) -> tuple[str, ...]:
        """The flags with which a server starts a new cluster on this engine."""
        return (*self.arguments, f'-hcl=log_engine="{self.name}"')

    @property
    def testing(self) -> ModuleType:
        """The plugin's module that starts local servers."""
        return _module(self.name, ".testing")

    def founding_arguments_with(self, **settings: object) -> tuple[str, ...]:
        """As `founding_arguments`, with other values for some of the plugin's settings."""
        lines = (
            f"{key} = {msgspec.json.encode(value).decode()}" for key, value in settings.items()
        )
        block = f"plugins {{ settings {{ {self.name} {{ {', '.join(lines)} }} }} }}"
        return (*self.founding_arguments, f"-hcl={block}")

    def open(self, name: str) -> ExternalLog:
        """Open a log in this process."""
        plugin = _module(self.name)
        (engine,) = plugin.registry_log_engines()
        settings = msgspec.convert(self.server.settings, plugin.registry_settings())
        log: ExternalLog = engine.open(settings, name)
        return log

    async def set_password(self, password: str) -> dict[str, Any]:
        """Make the engine demand this password of all connections. Returns the new settings."""
        if self.name == "postgres":
            self.server.sql(_ROTATE.format(password=password))
            url = self.server.url.replace("//registry:", "//app:")
            return {"url": url, "password": password, "schema": "app"}
        settings: dict[str, Any] = self.server.settings | {"user": "app", "password": password}
        root = _module("etcd", ".settings").Settings(**settings | {"user": "root", "password": "r"})
        calls: list[tuple[str, ...]] = [("UserChangePassword", "app", password)]
        async with aclosing(_module("etcd", ".client").EtcdClient(root)) as client:

            async def call(method: str, *fields: str) -> Any:
                request = _module("etcd", ".testing").encoded(*map(str.encode, fields))
                return await client.call(f"Auth/{method}", request)

            if b"app" not in await call("UserList"):
                calls = [("UserAdd", "root", "r", ""), ("UserAdd", "app", password, "")]
                calls += [("UserGrantRole", user, "root") for user in ("root", "app")]
                calls = [("RoleAdd", "root"), *calls, ("AuthEnable",)]
            for each in calls:
                await call(*each)
        return settings


@contextmanager
def running_engine(name: str, **options: Any) -> Iterator[RunningEngine]:
    """Run a new "postgres" or "etcd" until the block ends."""
    with ExitStack() as stack:
        root = Path(stack.enter_context(TemporaryDirectory(prefix=f"registry-{name}-")))
        kind = getattr(_module(name, ".testing"), f"Local{name.title()}")
        server = stack.enter_context(kind(root / "data", **options))
        (root / f"{name}.py").write_text(_PLUGIN_FILE.format(source=_source(name), name=name))
        config = root / "settings.json"
        config.write_bytes(msgspec.json.encode({"plugins": {"settings": {name: server.settings}}}))
        yield RunningEngine(name, server, (f"-plugin-dir={root}", f"-config-file={config}"))

"""The built-in features, registered through the same hooks as plugins.

`registry.app` passes this module to `Plugins.load`. No lower layer imports it.
"""

from __future__ import annotations

from pathlib import Path

from registry.agent.checks.builtin import CHECK_TYPES
from registry.agent.watches.handlers import builtin_watch_handlers
from registry.config.formats import load_hcl, load_json
from registry.hooks import (
    CheckType,
    DefinitionSource,
    KeyService,
    LoginType,
    StorageEngine,
    WatchHandler,
    hookimpl,
)
from registry.server.login import kubernetes_type as kubernetes
from registry.server.login.jwt_type import JwtLogin
from registry.server.secrets.key_file import unwrap, wrap
from registry.storage.memory import MemoryStore
from registry.storage.store import Store


@hookimpl
def registry_storage_engines() -> list[StorageEngine]:
    return [
        StorageEngine(name="rocksdict", open=_open_rocks),
        StorageEngine(name="memory", open=_open_memory, durable=False),
    ]


@hookimpl
def registry_check_types() -> list[CheckType]:
    return list(CHECK_TYPES)


@hookimpl
def registry_definition_sources() -> list[DefinitionSource]:
    return [
        DefinitionSource(suffix=".json", load=load_json),
        DefinitionSource(suffix=".hcl", load=load_hcl),
    ]


@hookimpl
def registry_watch_handlers() -> list[WatchHandler]:
    return builtin_watch_handlers()


@hookimpl
def registry_key_services() -> list[KeyService]:
    return [KeyService(name="file", wrap=wrap, unwrap=unwrap)]


@hookimpl
def registry_login_types() -> list[LoginType]:
    jwt = JwtLogin()
    return [
        LoginType(name="jwt", value_names=jwt.value_names, verify=jwt.verify),
        LoginType(name="kubernetes", value_names=kubernetes.value_names, verify=kubernetes.verify),
    ]


def _open_rocks(directory: Path) -> Store:
    from registry.storage.rocks import RocksStore  # client agents do not load RocksDB

    return RocksStore.open(directory)


def _open_memory(directory: Path) -> Store:
    return MemoryStore()

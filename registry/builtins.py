"""The built-in plugins: the features, and the core's engines, check types and file formats.

Every agent has them. They are registered through the same hooks as installed plugins.

`registry.app` passes `load()` to `Plugins.load`. No lower layer imports this module.
"""

import sys
from importlib import import_module
from pathlib import Path

from registry.agent.checks.builtin import CHECK_TYPES
from registry.agent.watches.handlers import builtin_watch_handlers
from registry.config.formats import load_hcl, load_json
from registry.hooks import (
    CheckType,
    DefinitionSource,
    KeyService,
    StorageEngine,
    WatchHandler,
    hookimpl,
)
from registry.plugins.features import FeatureHook
from registry.plugins.record import BUILTIN
from registry.server.secrets.key_file import unwrap, wrap
from registry.state.extensions import state_hook
from registry.storage.memory import MemoryStore
from registry.storage.store import Store

#: The folders of `registry.features`, in the order in which they contribute.
FEATURES: list[str] = [
    "acl",
    "kv",
    "steering",  # changes the catalog, so it must precede the features that record changes
    "appconfig",
    "audit",
    "console",
    "dns",
    "exec",
    "external_checks",
    "from_consul",
    "jwt",
    "kubernetes",
    "leases",
    "mesh",
    "queries",
    "timeline",
]


def load() -> dict[str, object]:
    """Return the built-in plugins by name: this module, and each feature."""
    features = {name: import_module(f"registry.features.{name}.plugin") for name in FEATURES}
    return {BUILTIN: sys.modules[__name__], **features}


def from_all_features[**P, R](
    hook: FeatureHook[P, R], *args: P.args, **kwargs: P.kwargs
) -> list[R]:
    """Call a hook in every built-in feature, even in features that the configuration disables."""
    functions = (each for plugin in load().values() for each in hook.functions_in(plugin))
    return [function(*args, **kwargs) for function in functions]


def register_state() -> None:
    """Register all features' tables and commands. Call it before any state is opened or read."""
    # Imported here, so that an agent opens its ports before it loads the state machine.
    from registry.state.machine import SCHEMA

    SCHEMA.add(*(module for modules in from_all_features(state_hook) for module in modules))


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


def _open_rocks(directory: Path) -> Store:
    from registry.storage.rocks import RocksStore  # client agents do not load RocksDB

    return RocksStore.open(directory)


def _open_memory(directory: Path) -> Store:
    return MemoryStore()

"""Loads and validates everything that an agent needs to start; also used by `registry validate`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from registry.agent.local.check_factory import CheckFactory
from registry.agent.local.records import FROM_FILE
from registry.agent.local.settings import LocalSettings
from registry.agent.persistence import has_stored_service
from registry.agent.process.start_problems import start_problems
from registry.agent.services import complete_service
from registry.agent.watches.plan import validate_watch
from registry.agent.watches.runner import MESH_TYPES, make_handler
from registry.config.flags import AgentFlags
from registry.config.loading import LoadedConfig, load_flags, plugin_selection
from registry.errors import ConfigError, Rejected
from registry.plugins import Plugins


def load_plugins(flags: AgentFlags) -> Plugins:
    """Load the plugins that the flags and the configuration files select."""
    return Plugins.load([Path(path) for path in flags.plugin_dirs], plugin_selection(flags))


def prepare(flags: AgentFlags, plugins: Plugins) -> LoadedConfig:
    """Return the configuration, and apply the plugins' settings.

    Raises `ConfigError`, or `ConfigErrors` for several, for everything that would keep this agent
    from starting, as far as this can be checked without opening ports and stores.
    """
    loaded = load_flags(flags, plugins)
    plugins.narrow(loaded.config.plugins)
    plugins.configure(loaded.plugin_settings)
    mistakes = start_problems(loaded.config)
    with mistakes.collect():
        plugins.storage_engine(loaded.config.engine_name)
    for problem in _problems(loaded, plugins):
        mistakes.add(problem)
    mistakes.raise_any()
    return loaded


def _problems(loaded: LoadedConfig, plugins: Plugins) -> Iterator[ConfigError]:
    """Yield errors in checks and watches that need the plugins or other definitions to detect."""
    config, settings = loaded.config, LocalSettings.from_config(loaded.config)
    factory = CheckFactory(plugins.check_type, lambda: settings)
    services = {complete_service(service).id for service in loaded.services}
    checks = [factory.complete(check) for check in loaded.checks]
    checks += [check for service in loaded.services for check in factory.complete_of(service)]
    for check in checks:
        owner = check.service_id
        try:
            if owner and owner not in services and not has_stored_service(config.data_dir, owner):
                raise Rejected(f'ServiceID "{owner}" does not exist')
            factory.prepare(check, FROM_FILE)
        except (Rejected, ConfigError) as problem:
            yield ConfigError(str(problem), field=f"check {check.id}")
    for watch in loaded.watches:
        if watch.type in MESH_TYPES:
            continue
        try:
            validate_watch(watch, config.datacenter)
            make_handler(watch, plugins)
        except ConfigError as problem:
            yield problem

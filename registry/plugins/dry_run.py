"""Tries the contributions of plugins without an agent, for `registry plugins check`."""

import argparse
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from registry.errors import ConfigError, PluginError, RegistryError
from registry.plugins.collection import Plugins
from registry.plugins.record import BUILTIN, PluginRecord
from registry.storage.sizes import sizes_error
from registry.storage.store import Store

_ENGINES = "registry_storage_engines"
_COMMANDS = "registry_cli_commands"

#: Time limit for adding the arguments of one command to a parser.
_CONFIGURE_LIMIT_S = 5.0


def try_out(plugins: Plugins, name_error: Callable[[str], str | None] = lambda name: None) -> None:
    """Exercise the plugins without an agent, and record their errors.

    This collects all contributions, validates the default settings, tries each storage engine, and
    builds each command's parser. `name_error` returns why a command's name is unusable, or None.
    """
    plugins.collect_all()
    defaults = plugins.validated_settings({})
    trials: dict[str, Callable[[Any, PluginRecord], None]] = {
        _ENGINES: _open,
        _COMMANDS: partial(_configure, name_error),
    }
    for hook, try_one in trials.items():
        for record in plugins.records(hook):
            if record.source == BUILTIN:
                continue
            lacks_settings = "registry_settings" in record.hooks and record.name not in defaults
            for contribution in plugins.contributions_of(hook, record):
                try:
                    try_one(contribution, record)
                except RegistryError as error:
                    if lacks_settings and isinstance(error, ConfigError):
                        continue  # from `get_settings`: only an agent has them
                    if not isinstance(error, PluginError):  # a PluginError is already recorded
                        record.failed(hook, error)


def _open(engine: Any, record: PluginRecord) -> None:
    with tempfile.TemporaryDirectory(prefix="registry-trial-") as directory:
        store = engine.open_unwrapped(Path(directory, "store"))
        if not isinstance(store, Store):
            raise record.failed(_ENGINES, f"returned {type(store).__name__}, expected a Store")
        if error := sizes_error(store):
            raise record.failed(_ENGINES, f"the storage engine {engine.name} {error}")


def _configure(name_error: Callable[[str], str | None], command: Any, record: PluginRecord) -> None:
    if error := name_error(command.name):
        raise record.failed(_COMMANDS, error)
    parser = argparse.ArgumentParser(prog=command.name)
    record.invoker.call_now(_COMMANDS, command.configure, parser, limit_s=_CONFIGURE_LIMIT_S)

"""Tries the contributions of plugins without an agent, for `registry plugins check`."""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path
from typing import Any

from registry.errors import PluginError, RegistryError
from registry.plugins.collection import Plugins
from registry.plugins.record import BUILTIN, PluginRecord
from registry.storage.store import Store

_ENGINES, _COMMANDS = "registry_storage_engines", "registry_cli_commands"

#: Time limit for adding the arguments of one command to a parser.
_CONFIGURE_LIMIT_S = 5.0


def try_out(plugins: Plugins) -> None:
    """Collect all contributions, then try engines, commands and settings types without an agent."""
    plugins.collect_all()
    plugins.validated_settings({})
    for record in plugins.records(_ENGINES):
        if record.source == BUILTIN:
            continue  # built-in features need no trial
        for engine in plugins.contributions_of(_ENGINES, record):
            _open(engine, record)
    for record in plugins.records(_COMMANDS):
        for command in plugins.contributions_of(_COMMANDS, record):
            _configure(command, record)


def _open(engine: Any, record: PluginRecord) -> None:
    with tempfile.TemporaryDirectory(prefix="registry-trial-") as directory:
        try:
            store = engine.open(Path(directory, "store"))
        except RegistryError as problem:
            if not isinstance(problem, PluginError):  # a PluginError is already recorded
                record.failed(_ENGINES, problem)
            return
        if isinstance(store, Store):
            store.close()
        else:
            record.failed(_ENGINES, f"gave {type(store).__name__}, expected a Store")


def _configure(command: Any, record: PluginRecord) -> None:
    parser = argparse.ArgumentParser(prog=command.name)
    try:
        record.call_now(_COMMANDS, command.configure, parser, limit_s=_CONFIGURE_LIMIT_S)
    except RegistryError as problem:
        if not isinstance(problem, PluginError):
            record.failed(_COMMANDS, problem)

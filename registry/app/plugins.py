"""Loads the plugins for commands that run without an agent."""

from collections.abc import Sequence
from pathlib import Path

from registry import builtins
from registry.plugins import Plugins
from registry.plugins.discovery import installed_copies
from registry.plugins.settings import PluginSelection


def builtin_names() -> list[str]:
    """Return the names of the built-in plugins, which no other plugin can have."""
    return list(builtins.load())


def load_all(plugin_dirs: Sequence[str] = ()) -> Plugins:
    """Load the built-in features, the installed plugins and those in these directories.

    If a plugin is both in a directory and installed, only the copy in the directory is loaded.
    """
    directories = [Path(path) for path in plugin_dirs]
    selection = PluginSelection(disable=installed_copies(directories))
    return Plugins.load(directories, selection, builtins=builtins.load())

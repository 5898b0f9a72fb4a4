"""Plugins for commands that run without an agent."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from registry import builtins
from registry.plugins import Plugins


def builtin_names() -> list[str]:
    """Return the names of the built-in plugins, which no other plugin can have."""
    return list(builtins.load())


def load_all(plugin_dirs: Sequence[str] = ()) -> Plugins:
    """Load the built-in features, the installed plugins and those in these directories."""
    return Plugins.load([Path(path) for path in plugin_dirs], builtins=builtins.load())

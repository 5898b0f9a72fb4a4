"""Delays the preparation of the process for plugins until the first ones are loaded.

Most commands load no plugin, and the guards against plugins would add a quarter to their time.
"""

from collections.abc import Callable

_steps: list[Callable[[], None]] = []


def before_plugins(step: Callable[[], None]) -> None:
    """Run `step` once, before this process loads plugins."""
    _steps.append(step)


def prepare_for_plugins() -> None:
    """Run the steps that have not run yet."""
    while _steps:
        _steps.pop(0)()

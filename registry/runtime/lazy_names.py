"""Lets a module export names that it imports only when they are first used (PEP 562)."""

from collections.abc import Callable, Mapping, Sequence
from importlib import import_module


def lazy_names(exporter: str, sources: Mapping[str, Sequence[str]]) -> Callable[[str], object]:
    """Return a `__getattr__` for the module `exporter`. `sources` has the names of each module.

    Hide the result from type checkers, which would otherwise accept any misspelt name.
    """

    def find(name: str) -> object:
        for module, names in sources.items():
            if name in names:
                return getattr(import_module(module), name)
        raise AttributeError(f"module {exporter!r} has no attribute {name!r}")

    return find

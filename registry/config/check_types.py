"""Which type of check a definition selects, derived from what the built-in types declare."""

from __future__ import annotations

from functools import cache

from registry.builtins import registry_check_types
from registry.config.definitions import CheckDefinition
from registry.hooks import CheckType


@cache
def builtin_types() -> tuple[CheckType, ...]:
    """Return the built-in types. If a definition has fields of several, the first one is used."""
    return tuple(registry_check_types())


def check_key(check: CheckDefinition) -> str:
    """Return the key of the check's type (`hooks.CheckType.key`)."""
    selected = _selected(check)
    return check.plugin_type or (selected[0].key if selected else "ttl")


def schedules(check: CheckDefinition) -> set[str]:
    """Return the schedules of all types that the check has fields of."""
    found: set[str] = {kind.schedule for kind in _selected(check)}
    if key := check.plugin_type:
        found.add(next((kind.schedule for kind in builtin_types() if kind.key == key), "interval"))
    return found


def _selected(check: CheckDefinition) -> list[CheckType]:
    return [kind for name, kind in _selecting_fields() if getattr(check, name, None)]


@cache
def _selecting_fields() -> list[tuple[str, CheckType]]:
    return [(name, kind) for kind in builtin_types() for name in kind.selected_by or (kind.key,)]

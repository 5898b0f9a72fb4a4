"""Recognizes the checks and watches of a plugin that cannot be loaded.

Only the plugin knows its keys. So while a plugin is broken, a definition that has unknown keys and
no known type or handler is taken to be that plugin's. It then does not make its file faulty.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, NoReturn

from registry.config.definition_reader import WATCH_FIELDS, check_kind
from registry.hooks import CheckType


def missing_check_types(
    definition: Mapping[str, Any], known: Sequence[CheckType]
) -> list[CheckType]:
    """Return check types with which a check, or the checks of a service, can be read."""
    members = check_kind("file", tuple(known)).members
    missing: set[str] = set()
    for check in _checks_in(definition) or [definition]:
        keys = {key.casefold() for key in check}
        if keys.isdisjoint(each.key.casefold() for each in known):
            missing |= keys.difference(members)
    return [
        CheckType(key=key, type_name=key, settings=object, create=_refuse)
        for key in sorted(missing)
    ]


def has_missing_handler(watch: Mapping[str, Any], known: Collection[str]) -> bool:
    """Whether a watch has an unknown key, and none of the `known` keys of handlers."""
    keys = {key.casefold() for key in watch}
    return keys.isdisjoint(map(str.casefold, known)) and not keys <= WATCH_FIELDS.keys()


def _checks_in(service: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    values = (value for key, value in service.items() if key.casefold() in ("check", "checks"))
    items = (item for each in values for item in (each if isinstance(each, list) else [each]))
    return [item for item in items if isinstance(item, Mapping)]


def _refuse(*_: object) -> NoReturn:
    raise ValueError("its plugin cannot be loaded")

"""Merges values by the rules of dynaconf, a settings library for Python.

A top-level value replaces the value of a lower layer, unless it has a mark such as
`dynaconf_merge`.
"""

from collections.abc import Iterator
from typing import Any, Final

from registry.appconfig.documents.values import text_of

MARK: Final = "dynaconf_merge"
_UNIQUE: Final = "dynaconf_merge_unique"


def assignments(tree: dict[str, Any]) -> Iterator[tuple[tuple[str, ...], Any, bool]]:
    """Yield (path, value, whether the document sets `dynaconf_merge`) for each top-level key."""
    for name, value in tree.items():
        if name != MARK:
            yield tuple(name.replace("__", ".").split(".")), value, _is_true(tree.get(MARK))


def unquoted(text: str) -> str:
    """A value of an INI file, without the quotes around it."""
    return text[1:-1] if text[:1] + text[1:][-1:] in ('""', "''") else text


def merged(old: Any, new: Any, is_merged: bool) -> Any:
    """Merge `new` into `old` where dynaconf's merge marks ask for it, and remove the marks."""
    if isinstance(new, list):
        items = [each for each in new if each not in (MARK, _UNIQUE)]
        kept = old if isinstance(old, list) and (is_merged or len(items) < len(new)) else []
        is_unique = _UNIQUE in new
        return [each for each in kept if not (is_unique and each in items)] + items
    if not isinstance(new, dict):
        return new
    if isinstance(new.get(MARK), (dict, list)):
        return merged(old, new[MARK], True)
    is_merged = _is_true(new[MARK]) if MARK in new else is_merged
    found = dict(old) if is_merged and isinstance(old, dict) else {}
    spellings = {key.lower(): key for key in found}
    for name, value in new.items():
        if name != MARK:
            key = spellings.get(name.lower(), name)
            found[key] = merged(found.get(key), value, is_merged)
    return found


def _is_true(value: Any) -> bool:
    return not isinstance(value, (dict, list)) and text_of(value).lower() == "true"

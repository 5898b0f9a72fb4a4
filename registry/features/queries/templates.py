"""Renders a template: replaces `${…}` in its texts with parts of the requested name."""

import re
from collections.abc import Callable
from typing import Any

import msgspec

from registry.features.queries.definitions import PreparedQuery, ServiceQuery
from registry.state.regexp import compile_pattern
from registry.values.sizes import limits
from registry.values.text.api_names import api_name

_VARIABLE = re.compile(r"\$\$\{|\$\{([^}]*)\}?")
_MATCH_CALL = re.compile(r"match\(\s*(-?[0-9]{1,6})\s*\)")
_OTHER_CALL = re.compile(r"([a-zA-Z_][\w.]*)\(.*\)", re.DOTALL)


def render_template(query: PreparedQuery, name: str, segment: str = "") -> PreparedQuery:
    """The query that a template defines for `name`.

    Raises `TooLarge` before the regular expression or the inserted values exceed their limits.
    Raises `ValueError` with the position of an unknown variable.
    """
    groups: list[str] = []
    if query.template.regexp:
        groups = compile_pattern(query.template.regexp).groups_in(name) or []
    values = {
        "name.full": name,
        "name.prefix": query.name,
        "name.suffix": name.removeprefix(query.name),
        "agent.segment": segment,
    }

    def replaced(found: re.Match[str], place: str) -> str:
        if found.group(1) is None:
            return "${"  # "$${" is the escape for "${"
        inside = found.group(1).strip()
        if not found.group().endswith("}"):
            raise ValueError(f"Bad format '{found.string}' in Service{place}: a }} is missing")
        if (call := _MATCH_CALL.fullmatch(inside)) is not None:
            number = int(call.group(1))
            return groups[number] if 0 <= number < len(groups) else ""
        if inside in values:
            return values[inside]
        raise ValueError(
            f"Bad evaluation for '{found.string}' in Service{place}: "
            f"{_position(found)}: {_unknown_error(inside)}"
        )

    size = 0

    def counted(found: re.Match[str], place: str) -> str:
        nonlocal size
        value = replaced(found, place)
        size += len(found.group()) + len(value)  # a variable without a value takes time too
        limits.TEMPLATE.validate(size)
        return value

    def change(text: str, place: str) -> str:
        return _VARIABLE.sub(lambda found: counted(found, place), text)

    service: ServiceQuery = _map_texts(query.service, change, "")
    if query.template.remove_empty_tags:
        kept = tuple(tag for tag in service.tags or () if tag)
        service = msgspec.structs.replace(service, tags=kept)
    return msgspec.structs.replace(query, service=service)


def _position(found: re.Match[str]) -> str:
    """Return "LINE:COLUMN" of the expression inside `${…}`, for an error message."""
    before = found.string[: found.start(1)]
    spaces = len(found.group(1)) - len(found.group(1).lstrip())
    return f"{before.count(chr(10)) + 1}:{len(before) - before.rfind(chr(10)) + spaces}"


def _unknown_error(inside: str) -> str:
    if (call := _OTHER_CALL.fullmatch(inside)) is not None and call.group(1) != "match":
        return f"unknown function called: {call.group(1)}"
    return f"unknown variable accessed: {inside}"


def _map_texts(value: Any, change: Callable[[str, str], str], place: str) -> Any:
    """Return a deep copy with `change(text, place)` applied to every string but dict keys."""
    if isinstance(value, str):
        return change(value, place)
    if isinstance(value, tuple):
        return tuple(_map_texts(item, change, f"{place}[{at}]") for at, item in enumerate(value))
    if isinstance(value, dict):
        return {key: _map_texts(item, change, f"{place}[{key}]") for key, item in value.items()}
    if isinstance(value, msgspec.Struct):
        names = value.__struct_fields__
        changed = {
            name: _map_texts(getattr(value, name), change, f"{place}.{api_name(name)}")
            for name in names
        }
        return msgspec.structs.replace(value, **changed)
    return value

"""Decides which JSON value the text of `name=text` means. No value changes its characters."""

import math
import re
from contextlib import suppress
from functools import cache
from typing import Any, Final

import msgspec

from registry.appconfig.documents.configuration import Configuration
from registry.appconfig.documents.json_format import read_json
from registry.appconfig.documents.layers import ABSENT
from registry.appconfig.documents.names import path_of
from registry.appconfig.documents.parser import reading
from registry.appconfig.documents.values import Scalar, Untyped, bare, json_of, mapped
from registry.appconfig.documents.yaml_format import read_yaml, scalar_of
from registry.errors import InvalidInput

_JSON_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")

#: JavaScript rounds larger integers.
_EXACT_MAX: Final = 1 << 53

_CHANGE_TYPE: Final = "to change the type, write the value as JSON and pass -json"


def typed_value(text: str, name: str, configuration: Configuration) -> str:
    """Convert the text to JSON of the type that the setting has. Raises `InvalidInput`."""
    present = kind_of(configuration.layers.find(name))
    with reading():
        value = _new_value(text) if present == "null" else _value_as(present, text)
    if value is ABSENT:
        advice = "write it as JSON writes numbers, or, " * (present == "number") + _CHANGE_TYPE
        raise InvalidInput(f"{name} is a {present}, and the new value is not: {advice}")
    return json_of(value).decode()


def _new_value(text: str) -> Any:
    if text.startswith(("[", "{")):  # `[::1]` and `{id}` are text
        return read_json(text) if _is_json(text) else text
    return read_json(text) if _comes_back(text) else text


def _value_as(kind: str, text: str) -> Any:
    """Return the value of this kind that the text means, or `ABSENT`."""
    value: Any = text
    if kind == "number" and _JSON_NUMBER.fullmatch(text) and math.isfinite(float(text)):
        value = read_json(text)
    elif kind == "boolean" and text:
        value = scalar_of(text, "yaml-1.1")
    elif kind in ("list", "mapping") and text.startswith(("[", "{")):
        with suppress(InvalidInput):
            value = read_json(text) if _is_json(text) else mapped(read_yaml(text)[0], _as_written)
    return value if kind_of(value) == kind else ABSENT


def _as_written(item: Any) -> Any:
    """Type an item of `[a, +49]` like a new value."""
    text = item.text if isinstance(item, Scalar) else str(item) if type(item) is int else None
    return item if text is None else _new_value(text)


def _is_json(text: str) -> bool:
    try:
        msgspec.json.decode(text)
    except msgspec.DecodeError:
        return False
    return True


def _comes_back(text: str) -> bool:
    """Whether a program that reads the text as a number or a Boolean prints the same text."""
    if not (number := _JSON_NUMBER.fullmatch(text)):
        return text in ("true", "false")
    if number[3] or abs(value := float(text)) >= _EXACT_MAX:
        return False
    return text == str(value if number[2] else int(value))


def kind_of(value: Any) -> str:
    """Return "number", "boolean", "text", "list", "mapping", or "null" if there is no value."""
    if isinstance(value := bare(value), Scalar):
        return {"bool": "boolean", "date": "text"}.get(value.kind, "number")
    kinds = {bool: "boolean", int: "number", list: "list", dict: "mapping"}
    return "text" if isinstance(value, str) else kinds.get(type(value), "null")


def validate_new_name(name: str) -> None:
    """Raise `InvalidInput` for a name that would make a second setting beside the one meant."""
    words = name.split(".") if path_of(name) == (name,) else path_of(name)
    if not all(word and word == word.strip() for word in words):
        raise InvalidInput(
            f"{name!r} is no setting, and a new name cannot have an empty part or a space at the "
            "end of a part: write NAME=VALUE, such as db.pool=50"
        )


def validate_types(old: Configuration, new: Configuration, *, keeps_scalars: bool) -> None:
    """Raise `InvalidInput` if a setting is deleted, or gets another type.

    Without `keeps_scalars`, text may replace a number or a Boolean.
    """
    after = cache(new.by_name)
    for name, node, changed in new.differences(old):
        if node is None:
            continue
        was = kind_of(node.value)
        if was == "null" or node.value == {}:
            continue
        if changed is None:
            # Properties spell a list as `hosts[0]` and `hosts[1]`, which a whole list replaces.
            whole = after().get(name.partition("[")[0])
            if not (whole and kind_of(whole.value) == "list"):
                raise InvalidInput(f"this would delete the setting {name}: {_CHANGE_TYPE}")
        elif kind_of(value := changed.value) != was:
            is_free = isinstance(node.value, Untyped) or not keeps_scalars
            if not is_free or {was, kind_of(value)} & {"list", "mapping"}:
                raise InvalidInput(f"{name} is a {was}, and the new value is not: {_CHANGE_TYPE}")

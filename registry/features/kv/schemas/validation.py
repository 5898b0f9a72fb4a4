"""Checks a schema, or a value by its schema. These functions run in the sandbox."""

from __future__ import annotations

from functools import lru_cache
from itertools import islice
from typing import Final

import msgspec

from registry.errors import InvalidInput
from registry.values.json_schema import Schema

_SHOWN_MAX: Final = 5


def validate_schema(schema: bytes) -> None:
    """Raise `InvalidInput` unless this is a JSON Schema."""
    _compiled(schema)


def validate_value(schema: bytes, value: bytes) -> None:
    """Raise `InvalidInput` unless the value fits. It is JSON, unless the schema asks for text."""
    try:
        compiled = _compiled(schema)
    except InvalidInput:
        raise InvalidInput("that schema is invalid: replace or delete it") from None
    if (document := compiled.document) is True:
        return
    is_text = isinstance(document, dict) and document.get("contentMediaType") == "text/plain"
    violations = compiled.violations(_text(value) if is_text else _json(value))
    if shown := "; ".join(map(str, islice(violations, _SHOWN_MAX))):
        raise InvalidInput(shown)


@lru_cache(maxsize=8)
def _compiled(schema: bytes) -> Schema:
    return Schema(_json(schema))


def _text(raw: bytes) -> str:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        raise InvalidInput("it is not UTF-8 text") from None


def _json(raw: bytes) -> object:
    if not raw.strip():
        raise InvalidInput("it is empty, and must be JSON")
    try:
        return msgspec.json.decode(_text(raw).removeprefix("\ufeff"))
    except msgspec.DecodeError as error:
        raise InvalidInput(str(error)) from None

"""Validates a merged configuration against a JSON Schema."""

import json
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final, Protocol

from registry.appconfig.documents.json_format import guessed, read_json
from registry.appconfig.documents.json_schema import InvalidSchema, Schema, Violation
from registry.appconfig.documents.parser import reading
from registry.appconfig.documents.values import Secret, Untyped, bare, json_of, secrets_in
from registry.errors import InvalidInput
from registry.values.text.file_text import file_text

#: At most this many schema errors are reported.
ERRORS_MAX: Final = 100

#: Schema keywords that can reject untyped text such as "5" although the number 5 would pass.
_OF_TYPES: Final = ("type", "enum", "const", "anyOf", "oneOf")
#: Schema keywords whose result depends on the values inside a list or mapping.
_OF_CONTENTS: Final = ("enum", "const", "contains", "uniqueItems", "anyOf", "oneOf")

_Place = tuple[str | int, ...]


class _Merged(Protocol):
    def tree(self) -> dict[str, Any]: ...


def violations(schema: bytes, configuration: _Merged) -> list[str]:
    """Return the schema errors, without quoting any value. Raises `InvalidSchema`.

    Text from an untyped format, such as "5" in an env file, counts as a number or a boolean where
    the schema expects one. A masked secret counts as present, and its value is not checked.
    """
    errors = _errors(_read_schema(schema), configuration.tree())
    return list(islice(dict.fromkeys(map(str, errors)), ERRORS_MAX))


def schema_problems(path: str, schema: bytes, configuration: _Merged) -> list[str]:
    """Like `violations`, with the schema's path in each text. A bad schema is a problem too."""
    try:
        return [f"does not match {path}: {error}" for error in violations(schema, configuration)]
    except InvalidInput as error:
        return [f"{path} is not a schema: {error}"]


def _read_schema(data: bytes) -> Schema:
    try:
        with reading():
            document = _plain(read_json(file_text(data)))
    except InvalidInput as error:
        raise InvalidSchema(str(error)) from None
    return Schema(document)


def _errors(schema: Schema, tree: dict[str, Any]) -> list[Violation]:
    instance = _plain(tree)
    errors = list(schema.violations(instance))
    tried: set[_Place] = set()
    # Convert rejected text such as "5" to its type, and validate again. This is a loop because a
    # converted value can satisfy an `if` of the schema, whose `then` rejects more text.
    while places := set(_mistyped(errors)) - tried:
        tried |= places
        for place in places:
            _retype(instance, tree, place)
        errors = list(schema.violations(instance))
    return [_masked(each, tree) for each in errors if not _is_unknown(each, tree)]


def _plain(value: Any) -> Any:
    return json.loads(json_of(value))


def _find(tree: Any, place: _Place) -> tuple[_Place, Any]:
    """Follow the path `place` into `tree`, and return the path and value that were reached.

    The walk stops early at a secret, a scalar or a missing key.
    """
    path: _Place = ()
    for word in place:
        if isinstance(tree, Secret) or not isinstance(inner := bare(tree), (dict, list)):
            break
        # The validator reports a key such as "404" as a number.
        key: Any = str(word) if isinstance(inner, dict) else int(word)
        if isinstance(inner, dict) and key not in inner:
            break
        path = (*path, key)
        tree = inner[key]
    return path, tree


def _mistyped(errors: Iterable[Violation]) -> Iterator[_Place]:
    for error in errors:
        if error.keyword in _OF_TYPES:
            yield error.path
        for branch in error.branches:
            yield from _mistyped(branch)


def _retype(instance: Any, tree: dict[str, Any], place: _Place) -> None:
    path, value = _find(tree, place)
    if isinstance(value, Untyped):
        text = value.lower() if value.lower() in ("true", "false") else value
        _find(instance, path[:-1])[1][path[-1]] = _plain(guessed(Untyped(text)))


def _is_unknown(error: Violation, tree: dict[str, Any]) -> bool:
    """Whether the error might disappear if the hidden secrets had their real values."""
    if error.branches and all(error.branches):
        return any(all(_is_unknown(it, tree) for it in branch) for branch in error.branches)
    _, value = _find(tree, error.path)
    is_about_values = isinstance(value, Secret) or error.keyword in _OF_CONTENTS
    return is_about_values and not all(each.is_revealed for each in secrets_in(value))


def _masked(error: Violation, tree: dict[str, Any]) -> Violation:
    """Mask an error about a secret, because its message may quote the keys inside the secret."""
    path, value = _find(tree, error.path)
    if isinstance(value, Secret):
        return Violation(path, error.keyword, "the secret does not fit the schema")
    return error

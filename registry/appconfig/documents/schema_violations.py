"""Validates a merged configuration against a JSON Schema."""

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple, Protocol

from registry.appconfig.documents.json_format import guessed, read_json
from registry.appconfig.documents.json_schema import InvalidSchema, Place, Schema, Violation
from registry.appconfig.documents.parser import reading
from registry.appconfig.documents.schema_gaps import Gap, gaps_of
from registry.appconfig.documents.values import Secret, Untyped, bare, json_of, secrets_in
from registry.errors import InvalidInput
from registry.values.text.file_text import file_text

#: Schema keywords that can reject untyped text such as "5" although the number 5 would pass.
_OF_TYPES: Final = ("type", "enum", "const", "anyOf", "oneOf")
#: Schema keywords whose result depends on the values inside a list or mapping.
_OF_CONTENTS: Final = ("enum", "const", "contains", "uniqueItems", "anyOf", "oneOf")


class Mismatch(NamedTuple):
    """One error of a configuration. Its text quotes no value."""

    text: str
    gaps: tuple[Gap, ...] = ()  # the values that would resolve it, if it is about missing values


class _Merged(Protocol):
    def tree(self) -> dict[str, Any]: ...


def mismatches(files: Mapping[str, bytes], configuration: _Merged) -> list[Mismatch]:
    """Return the errors for the schemas in `files`, by path. An invalid schema is an error too.

    Text from an untyped format, such as "5" in an env file, counts as a number or a boolean where
    the schema expects one. A masked secret counts as present, and its value is not checked.
    """
    problems = []
    schemas = {}
    for path, data in files.items():
        try:
            schemas[path] = _read_schema(data)
        except InvalidSchema as error:
            problems.append(Mismatch(f"{path} is not a schema: {error}"))
    for path, schema in schemas.items():
        try:
            instance = _plain(tree := configuration.tree())
            errors = _errors(schema, instance, tree)
            for violation, gaps in zip(
                errors, gaps_of(errors, [*schemas.values()], instance), strict=True
            ):
                problems.append(Mismatch(f"does not match {path}: {violation}", tuple(gaps)))
        except InvalidInput as error:
            problems.append(Mismatch(f"cannot be checked against {path}: {error}"))
    return list(dict.fromkeys(problems))


def _read_schema(data: bytes) -> Schema:
    try:
        with reading():
            document = _plain(read_json(file_text(data)))
    except InvalidInput as error:
        raise InvalidSchema(str(error)) from None
    return Schema(document)


def _errors(schema: Schema, instance: Any, tree: dict[str, Any]) -> list[Violation]:
    """Validate `instance`, which is `tree` as plain JSON, and convert its untyped strings."""
    errors = list(schema.violations(instance))
    tried: set[Place] = set()
    # Convert rejected text such as "5" to its type, and validate again. This is a loop because a
    # converted value can satisfy an `if` of the schema, whose `then` rejects more text.
    while places := set(_mistyped(errors)) - tried:
        tried |= places
        for place in places:
            _retype(instance, tree, place)
        errors = list(schema.violations(instance))
    return _certain(errors, tree)


def _plain(value: Any) -> Any:
    return json.loads(json_of(value))


def _find(tree: Any, place: Place) -> tuple[Place, Any]:
    """Follow the path `place` into `tree`, and return the path and value that were reached.

    The walk stops early at a secret, a scalar or a missing key.
    """
    path: Place = ()
    for word in place:
        if isinstance(tree, Secret) or not isinstance(inner := bare(tree), (dict, list)):
            break
        key: Any = str(word) if isinstance(inner, dict) else int(word)
        if isinstance(inner, dict) and key not in inner:
            break
        path = (*path, key)
        tree = inner[key]
    return path, tree


def _mistyped(errors: Iterable[Violation]) -> Iterator[Place]:
    for error in errors:
        if error.keyword in _OF_TYPES:
            yield error.path
        for branch in error.branches:
            yield from _mistyped(branch)


def _retype(instance: Any, tree: dict[str, Any], place: Place) -> None:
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


def _certain(errors: Iterable[Violation], tree: dict[str, Any]) -> list[Violation]:
    return [_masked(error, tree) for error in errors if not _is_unknown(error, tree)]


def _masked(error: Violation, tree: dict[str, Any]) -> Violation:
    """Mask an error about a secret, because its message may quote the keys inside the secret."""
    path, value = _find(tree, error.path)
    if isinstance(value, Secret):
        return Violation(path, error.keyword, "the secret does not fit the schema")
    return error._replace(
        branches=tuple(tuple(_certain(branch, tree)) for branch in error.branches)
    )

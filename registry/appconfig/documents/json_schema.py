"""Validates values against a JSON Schema. The errors name paths, never values.

A few kilobytes of schema can take any time and memory: use this only in `registry.runtime.sandbox`.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple, override

from registry.errors import InvalidInput

#: The keys and list indexes that lead to a value.
Place = tuple[str | int, ...]


class InvalidSchema(InvalidInput):
    """The schema itself is invalid. The message gives the reason in one line."""


class Violation(NamedTuple):
    path: Place  # where in the validated value the error is
    keyword: str  # the schema keyword that failed, such as "type"
    message: str  # may quote the keys of the validated object, but never a value
    branches: tuple[tuple[Violation, ...], ...] = ()  # the errors of each branch of anyOf or oneOf
    missing: str | None = None  # the key that the object at `path` must have, and lacks

    @override
    def __str__(self) -> str:
        words = (str(word).replace("~", "~0").replace("/", "~1") for word in self.path)
        return f"at /{'/'.join(words)}: {self.message}" if self.path else self.message


class Schema:
    """A compiled schema. The draft is 2020-12 unless `$schema` names another.

    A `$ref` reaches neither the network nor a file.
    """

    def __init__(self, document: object) -> None:
        """Compile the schema `document`, which is decoded JSON. Raises `InvalidSchema`."""
        import jsonschema_rs  # imported here, so that only the sandbox loads it

        if not isinstance(document, dict | bool):
            raise InvalidSchema("a schema is an object, true or false")
        try:
            self._validator = jsonschema_rs.validator_for(
                document, mask="the value", offline=True, validate_formats=True
            )
        except jsonschema_rs.ValidationError as error:
            raise InvalidSchema(str(_violation(error, document))) from error
        except (ValueError, jsonschema_rs.ReferencingError) as error:
            raise InvalidSchema(" ".join(str(error).split())) from error

    def violations(self, value: Any) -> Iterator[Violation]:
        """Return the schema errors in the decoded JSON `value`. Raises `InvalidInput`."""
        try:
            return (_violation(error, value) for error in self._validator.iter_errors(value))
        except ValueError as error:
            raise InvalidInput("the value is nested too deeply, or is not JSON") from error

    def write_only_places(self, value: Any) -> Iterator[tuple[str, ...]]:
        """Yield the places in `value` that are marked `writeOnly`, with list indexes as strings."""
        for unit in self._validator.evaluate(value).list()["details"]:
            annotations = unit.get("annotations") or unit.get("droppedAnnotations")
            if isinstance(annotations, dict) and annotations.get("writeOnly") is True:
                words = unit["instanceLocation"].split("/")[1:]
                yield tuple(word.replace("~1", "/").replace("~0", "~") for word in words)


def _violation(error: Any, value: Any) -> Violation:
    keyword = str(error.schema_path[-1]) if error.schema_path else ""
    message = " ".join(error.message.splitlines())
    branches = tuple(
        tuple(_violation(inner, value) for inner in branch)
        for branch in getattr(error.kind, "context", ())
    )
    place, subject = _follow(error.instance_path, value)
    is_missing = error.kind.name == "required" and isinstance(subject, dict)
    return Violation(place, keyword, message, branches, error.kind.property if is_missing else None)


def _follow(words: list[str | int], value: Any) -> tuple[Place, Any]:
    """Return a path with the keys as `value` has them, and the value there or None.

    The validator reports the key "404" as a number.
    """
    place: list[str | int] = []
    for word in words:
        if isinstance(value, list) and isinstance(word, int):
            place.append(word)
            value = value[word]
        else:
            place.append(str(word))
            value = value.get(str(word)) if isinstance(value, dict) else None
    return tuple(place), value

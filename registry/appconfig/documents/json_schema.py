"""Validates values against a JSON Schema. The errors name paths, never values.

A few kilobytes of schema can take any time and memory: use this only in `registry.runtime.sandbox`.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple, override

from registry.errors import InvalidInput


class InvalidSchema(InvalidInput):
    """The schema itself is invalid. The message gives the reason in one line."""


class Violation(NamedTuple):
    path: tuple[str | int, ...]  # where in the validated value the error is
    keyword: str  # the schema keyword that failed, such as "type"
    message: str  # may quote the keys of the validated object, but never a value
    branches: tuple[tuple[Violation, ...], ...] = ()  # the errors of each branch of anyOf or oneOf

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
            raise InvalidSchema(str(_violation(error))) from error
        except (ValueError, jsonschema_rs.ReferencingError) as error:
            raise InvalidSchema(" ".join(str(error).split())) from error

    def violations(self, value: Any) -> Iterator[Violation]:
        """Return the schema errors in the decoded JSON `value`. Raises `InvalidInput`."""
        try:
            return map(_violation, self._validator.iter_errors(value))
        except ValueError as error:
            raise InvalidInput("the value is nested too deeply, or is not JSON") from error


def _violation(error: Any) -> Violation:
    keyword = str(error.schema_path[-1]) if error.schema_path else ""
    message = " ".join(error.message.splitlines())
    branches = tuple(tuple(map(_violation, each)) for each in getattr(error.kind, "context", ()))
    return Violation(tuple(error.instance_path), keyword, message, branches)

"""One JSON Schema, and the errors that it finds in a value."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import Any

import msgspec

#: Maximum number of errors in a rejection.
ERRORS_MAX = 5

#: Replaces values in error messages, since they may be secret.
_MASK = "the value"

#: With this `contentMediaType`, a schema applies to the text of a value, not to JSON in it.
TEXT = "text/plain"


class NoSchema(ValueError):
    """The document is not a valid JSON Schema; the text is the reason, in one line."""


class Schema:
    """A compiled JSON Schema. The draft is 2020-12 unless `$schema` names another.

    A remote `$ref` is never fetched. `pattern` supports neither lookaround nor backreferences, so
    that every pattern runs in linear time: a slow one would block the server's other work.
    """

    def __init__(self, document: object) -> None:
        import jsonschema_rs  # late: only agents with schemas load it

        if not isinstance(document, Mapping | bool):
            raise NoSchema("a schema is an object, true or false")
        plain: Any = document if isinstance(document, bool) else dict(document)
        self._takes_all = plain is True
        self.is_text = isinstance(plain, dict) and plain.get("contentMediaType") == TEXT
        try:
            self._validator = jsonschema_rs.validator_for(
                plain,
                mask=_MASK,
                offline=True,
                validate_formats=True,
                pattern_options=jsonschema_rs.RegexOptions(),
            )
        except jsonschema_rs.ValidationError as error:
            place = _pointer(error.instance_path)
            raise NoSchema(f"{place}: {error.message}" if place else error.message) from error
        except (ValueError, jsonschema_rs.ReferencingError) as error:
            raise NoSchema(_line(error)) from error

    def errors(self, value: bytes) -> list[str]:
        """Return the errors in a value, each with its path (a JSON pointer; none for the whole
        value).

        The schema `true` also accepts values that are not JSON.
        """
        if self._takes_all:
            return []
        try:
            instance: object = value.decode() if self.is_text else msgspec.json.decode(value)
        except RecursionError:
            return ["it is nested too deeply"]
        except (msgspec.DecodeError, UnicodeDecodeError) as invalid:
            what = "text in UTF-8" if self.is_text else "JSON"
            return [f"it is not {what}: {_line(invalid)}"]
        found = self._validator.iter_errors(instance)
        shown = [_error_text(error) for error in islice(found, ERRORS_MAX)]
        more = sum(1 for _ in found)
        return [*shown, f"and {more} more"] if more else shown


def _error_text(error: Any) -> str:
    place = _pointer(error.instance_path)
    return f"at {place}: {error.message}" if place else str(error.message)


def _pointer(path: list[str | int]) -> str:
    words = (str(word).replace("~", "~0").replace("/", "~1") for word in path)
    return "".join(f"/{word}" for word in words)


def _line(error: Exception) -> str:
    return " ".join(str(error).split())

"""Find the schema of a key: the one with the longest matching prefix."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from registry.hooks import KvWrite, WriteRefused

from .schema import NoSchema, Schema

#: Verbs that write a value.
WRITING = frozenset({"set", "cas", "lock", "unlock"})


class Table:
    """All schemas at one moment: those from the settings, and those stored below `keys`.

    `stored` has the latter by prefix, with None for an invalid schema. Settings take precedence.
    """

    def __init__(
        self, configured: Mapping[str, Schema], stored: Mapping[str, Schema | None], keys: str
    ) -> None:
        self._schemas = {**stored, **configured}
        self._longest_first = sorted(self._schemas, key=len, reverse=True)
        self._keys = keys

    def validate(self, write: KvWrite) -> None:
        """Raise `WriteRefused` if the value does not match the schema of its key."""
        if write.verb not in WRITING:
            return
        key, value = write.key, write.value or b""
        if self._keys and key.startswith(self._keys):
            self._validate_schema(key, value)
            return
        prefix = next((each for each in self._longest_first if key.startswith(each)), None)
        # User interfaces create a folder as a key with a trailing slash and an empty value.
        if prefix is None or (key.endswith("/") and not value):
            return
        schema = self._schemas[prefix]
        if schema is None:
            raise WriteRefused(f"{key} cannot be checked: {self._keys}{prefix} is not a schema")
        if errors := schema.errors(value):
            raise WriteRefused(f"{key} breaks the schema of {prefix}: {'; '.join(errors)}")

    def _validate_schema(self, key: str, value: bytes) -> None:
        try:
            read_schema(value)
        except NoSchema as error:
            raise WriteRefused(f"{key} is not a valid schema: {error}") from error


def read_schema(value: bytes) -> Schema:
    """Parse a schema. Raises `NoSchema`."""
    try:
        return Schema(msgspec.json.decode(value))
    except (msgspec.DecodeError, RecursionError) as error:
        raise NoSchema(f"not JSON: {error}") from error

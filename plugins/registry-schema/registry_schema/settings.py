"""The settings in `plugins.settings.schema`: schemas for prefixes of keys."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from .schema import NoSchema, Schema

Document = dict[str, Any] | bool


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """`prefixes` maps prefixes of keys to schemas, or to paths of schema files.

    `keys`, if not empty, is a prefix in the KV store with more schemas. Files are read together
    with the settings, so a reload uses their new content, and `prefixes` then holds the contents.
    Raises `ValueError` for an invalid schema, and if neither is set: so the plugin is inactive
    until it has settings.
    """

    prefixes: Mapping[str, dict[str, Any] | bool | str] = {}
    keys: str = ""

    def __post_init__(self) -> None:
        if not self.prefixes and not self.keys:
            raise ValueError("set prefixes or keys, or remove these settings")
        if self.keys and not self.keys.endswith("/"):
            raise ValueError("keys must end in a slash")
        read = {prefix: _document(prefix, given) for prefix, given in self.prefixes.items()}
        msgspec.structs.force_setattr(self, "prefixes", read)
        self.schemas()

    def schemas(self) -> dict[str, Schema]:
        """Return the schemas by prefix."""
        return {prefix: _schema(prefix, document) for prefix, document in self.prefixes.items()}


def _document(prefix: str, given: dict[str, Any] | bool | str) -> Document:
    if not isinstance(given, str):
        return given
    try:
        document: Document = msgspec.json.decode(Path(given).read_bytes())
    except OSError as error:
        raise ValueError(f"{prefix}: {given}: {error.strerror}") from error
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(f"{prefix}: {given}: {error}") from error
    return document


def _schema(prefix: str, document: object) -> Schema:
    try:
        return Schema(document)
    except NoSchema as error:
        raise ValueError(f"{prefix}: not a schema: {error}") from error

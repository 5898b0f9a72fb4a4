"""Schemas for single values: `config/_schemas/app/` has the schema of each key below `app/`.

Only the schema with the longest matching prefix applies. A new schema affects only later writes.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from itertools import chain, islice
from typing import Final

from registry.acl.permissions import Permissions
from registry.features.appconfig.layers.judging import SHOWN_MAX
from registry.features.appconfig.layers.keys import Changes, Stored
from registry.features.appconfig.layers.layout import PREFIX_SCHEMAS
from registry.features.appconfig.layers.needs import validate_schema_writer
from registry.features.appconfig.layers.schema_costs import InvalidSchema
from registry.features.appconfig.layers.schemas import Schema
from registry.state.base import Refused
from registry.state.kv import ENTRIES, decode_entry, get_entry, list_entries
from registry.state.machine import StateMachine
from registry.state.tables import prefixes_of, rows_under
from registry.state.topics import TopicIndex, kv_prefix_topic
from registry.storage.store import Reader
from registry.storage.throttled import step_of
from registry.values.quote import quote

#: With more schemas than this, each write of a key looks for its schema in the store.
_REMEMBERED_MAX: Final = 256

_TABLE: Final = ENTRIES + PREFIX_SCHEMAS

_compiled = lru_cache(maxsize=32)(Schema)


class PrefixSchemas:
    """Remembers which prefixes have a schema, so that other writes need no read."""

    def __init__(self, machine: StateMachine) -> None:
        self._reader = machine.reader
        self._prefixes: tuple[bytes, ...] | None = None
        changes = TopicIndex(PrefixSchemas._forget)
        changes.add(self, (kv_prefix_topic(PREFIX_SCHEMAS),))
        machine.topics.indexes.append(changes)

    def _forget(self) -> None:
        self._prefixes = None

    def covers(self, key: bytes) -> bool:
        """Whether a schema may apply to the key."""
        if self._prefixes is None:
            found = tuple(key for key, _ in rows_under(self._reader, _TABLE, limit=_REMEMBERED_MAX))
            self._prefixes = found if len(found) < _REMEMBERED_MAX else (b"",)
        return key.startswith(self._prefixes)

    def concern(self, changes: Changes) -> bool:
        """Whether a schema may apply to one of the changed keys."""
        return any(map(self.covers, changes.keys))


def affects_schemas(changes: Changes) -> bool:
    """Whether the changes may set or remove a schema. This reads no keys."""
    return any(key.startswith(PREFIX_SCHEMAS) for key in changes.keys) or any(_trees(changes))


def schema_refusal(reader: Reader, changes: Changes, writer: Permissions) -> Refused | None:
    """Return the refusal of an invalid value or schema, or None.

    Raises `PermissionDenied` for a new or removed schema of keys that the writer may not write.
    """
    # User interfaces create a folder as a key with a trailing slash and an empty value.
    written = {
        key: new
        for key, new in changes.keys.items()
        if new is not None and (new.value or not key.endswith(b"/"))
    }
    for key in chain(_replaced_schemas(reader, changes), written):
        if key.startswith(PREFIX_SCHEMAS):
            validate_schema_writer(writer, key)
    for key, new in written.items():
        if error := _error(reader, key, new):
            return Refused(f"key {quote(key)} {error}", "bad-request")
    return None


def _trees(changes: Changes) -> Iterator[bytes]:
    """The parts of the deleted trees that are below `PREFIX_SCHEMAS`."""
    for tree in changes.trees:
        if tree.startswith(PREFIX_SCHEMAS):
            yield tree
        elif PREFIX_SCHEMAS.startswith(tree):
            yield PREFIX_SCHEMAS


def _replaced_schemas(reader: Reader, changes: Changes) -> Iterator[bytes]:
    """The keys of the schemas that the changes delete or overwrite. An empty value is no schema."""
    for key in changes.keys:
        entry = get_entry(reader, key) if key.startswith(PREFIX_SCHEMAS) else None
        if entry is not None and entry.value != b"":
            yield key
    for tree in _trees(changes):
        yield from (key for key, entry in list_entries(reader, tree) if entry.value != b"")


def _error(reader: Reader, key: bytes, new: Stored) -> str | None:
    if key.startswith(PREFIX_SCHEMAS):
        try:
            _compiled(Stored(b"", is_secret=True) if new.is_secret else new)
        except InvalidSchema as error:
            return f"is not a schema: {error}"
        return None
    for entry in map(decode_entry, prefixes_of(reader, _TABLE, key)):
        if entry.value == b"":
            continue
        try:
            schema = _compiled(Stored.of(entry.value, entry.flags))
        except InvalidSchema:
            return f"has an invalid schema below {PREFIX_SCHEMAS.decode()}: replace or delete that"
        if not (errors := schema.value_errors(new.value, step_of(reader))):
            return None
        # An error can quote the names in a value.
        shown = "; ".join(islice(errors, SHOWN_MAX)) if not new.is_secret else "it is a secret"
        return f"violates its schema below {PREFIX_SCHEMAS.decode()}: {shown}"
    return None

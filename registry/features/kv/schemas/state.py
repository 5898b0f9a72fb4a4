"""Finds the schema of a key, and the writes that change a schema. An empty value is no schema.

This is a part of the state, so a leader without the guard refuses the writes that need it. A schema
can still be deleted there: that is the way out for a cluster that does not want the feature.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from registry.acl.permissions import Permissions
from registry.state.base import Command, NeededStep
from registry.state.kv import ENTRIES, KeyCommand, KeyWrite, KvValue, decode_entry, get_entry
from registry.state.tables import prefixes_of, rows_under
from registry.storage.store import Reader

SCHEMAS: Final = b"config/_schemas/"

#: Limits for one listing of schemas, which runs on the event loop.
_LISTED_MAX: Final = 256
_LISTED_BYTES_MAX: Final = 1 << 20


def schema_of(reader: Reader, key: bytes) -> KvValue | None:
    """The schema with the longest prefix of the key, or None."""
    values = (decode_entry(row).value for row in prefixes_of(reader, ENTRIES + SCHEMAS, key))
    return next((each for each in values if each != b""), None)


def prefixes_with_schema(reader: Reader, trees: Iterable[bytes]) -> Iterator[bytes]:
    """The prefixes in these trees that have a schema. Beyond the limits, the trees themselves."""
    count = size = 0
    for tree in trees:
        for rest, row in rows_under(reader, ENTRIES + SCHEMAS + tree):
            count, size = count + 1, size + len(row)
            if count > _LISTED_MAX or size > _LISTED_BYTES_MAX:
                yield tree
                break
            if decode_entry(row).value != b"":
                yield tree + rest


def may_change_schema(write: KeyWrite) -> bool:
    is_tree_above = write.verb == "delete-tree" and SCHEMAS.startswith(write.key)
    return is_tree_above or write.key.startswith(SCHEMAS)


def has_value(write: KeyWrite) -> bool:
    """False for a deletion, and for a folder: an empty value for a key that ends with a slash."""
    return write.value is not None and (write.value != b"" or not write.key.endswith(b"/"))


def validate_writer(writes: Iterable[KeyWrite], reader: Reader, writer: Permissions) -> None:
    """Raise `PermissionDenied` for a new or removed schema of keys that the token may not write."""
    trees = []
    for each in filter(may_change_schema, writes):
        prefix = each.key[len(SCHEMAS) :]
        if each.verb == "delete-tree":
            trees.append(prefix)
        elif has_value(each) or ((old := get_entry(reader, each.key)) and old.value != b""):
            writer.validate("key", prefix, "write-tree")
    for prefix in prefixes_with_schema(reader, trees):
        writer.validate("key", prefix, "write-tree")


def _needs_guard(command: Command, reader: Reader, writer: Permissions) -> bool:
    assert isinstance(command, KeyCommand)
    writes = command.key_writes()
    validate_writer(writes, reader, writer)
    return any(_needs_check(each, reader) for each in writes)


def _needs_check(write: KeyWrite, reader: Reader) -> bool:
    if write.key.startswith(SCHEMAS):  # the end of a lock's session may delete a later schema
        return bool(write.value) or write.verb == "lock"
    return has_value(write) and schema_of(reader, write.key) is not None


#: The step of `SchemaGuard`.
GUARD: Final = NeededStep("check schemas", "kv", (KeyCommand,), _needs_guard)

"""Which writes store a schema, or have one in the state. A leader without the guard refuses them.

This is a part of the state, so it works while the feature is off. A schema can still be deleted:
that is the way out for a cluster that does not want the feature any more.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from registry.acl.permissions import Permissions
from registry.features.appconfig.layers.keys import StateKeys
from registry.features.appconfig.layers.layout import (
    PREFIX_SCHEMAS,
    ROOT,
    SHARED,
    as_text,
    layer_of,
    schema_key,
    schema_owner,
)
from registry.state.base import Command, NeededStep
from registry.state.kv import ENTRIES, KeyCommand, KeyWrite, decode_entry, get_entry, list_entries
from registry.state.tables import prefixes_of
from registry.storage.store import Reader

#: With more folders than this, one of them is assumed to have a schema.
_FOLDERS_MAX: Final = 256


def validate_schema_writer(writer: Permissions, key: bytes) -> None:
    """Raise `PermissionDenied` unless the token may write all keys that a prefix schema is for."""
    writer.validate("key", key.removeprefix(PREFIX_SCHEMAS), "write-tree")


def _needs_guard(command: Command, reader: Reader, writer: Permissions) -> bool:
    assert isinstance(command, KeyCommand)
    if command.keys_depend_on_state:  # a release or a promotion
        return True
    writes = command.key_writes(reader)
    for each in writes:
        if removed := _removed_prefix_schemas(reader, each):
            validate_schema_writer(writer, removed)
    owners = {owner for each in writes if (owner := _owner(each))}
    return any(_stores_schema(each) or _has_prefix_schema(reader, each) for each in writes) or any(
        _has_layer_schema(reader, owner) for owner in owners
    )


def _stores_schema(write: KeyWrite) -> bool:
    """An empty value is no schema. A lock counts: the end of its session may delete a later one."""
    is_schema = write.key.startswith(PREFIX_SCHEMAS) or schema_owner(write.key) is not None
    return is_schema and (bool(write.value) or write.verb == "lock")


def _removed_prefix_schemas(reader: Reader, write: KeyWrite) -> bytes:
    """The key or tree below `PREFIX_SCHEMAS` in which the write removes a schema, or b""."""
    is_tree = write.verb == "delete-tree"
    key = PREFIX_SCHEMAS if is_tree and PREFIX_SCHEMAS.startswith(write.key) else write.key
    if not key.startswith(PREFIX_SCHEMAS):
        return b""
    if not is_tree:
        return key if _is_schema(reader, key) else b""
    entries = enumerate(entry for _, entry in list_entries(reader, key))
    return key if any(entry.value != b"" or at >= _FOLDERS_MAX for at, entry in entries) else b""


def _is_schema(reader: Reader, key: bytes) -> bool:
    return (entry := get_entry(reader, key)) is not None and entry.value != b""


def _has_prefix_schema(reader: Reader, write: KeyWrite) -> bool:
    if write.value is None or write.key.startswith(PREFIX_SCHEMAS):
        return False
    rows = prefixes_of(reader, ENTRIES + PREFIX_SCHEMAS, write.key)
    return any(decode_entry(row).value != b"" for row in rows)


def _owner(write: KeyWrite) -> str:
    """The application, or `SHARED`, whose layers the write may change and leave; else ""."""
    if write.verb != "delete-tree":
        return layer.owner if (layer := layer_of(write.key)) else ""
    if write.key == ROOT or not write.key.startswith(ROOT) or write.key.startswith(PREFIX_SCHEMAS):
        return ""
    if schema_key(SHARED).startswith(write.key):
        return SHARED
    name, _, rest = write.key.removeprefix(ROOT).partition(b"/")
    is_of_layers = any(
        place.startswith(rest) or rest.startswith(place)
        for place in (b"default/", b"profile/", b"instance/")
    )
    return as_text(name) if rest and is_of_layers else ""


def _has_layer_schema(reader: Reader, owner: str) -> bool:
    if owner != SHARED:
        if "," in owner:
            return False
        owners = [owner, SHARED]
    else:
        owners = list(map(as_text, islice(StateKeys(reader).folders(ROOT), _FOLDERS_MAX + 1)))
    return len(owners) > _FOLDERS_MAX or any(_is_schema(reader, schema_key(o)) for o in owners)


#: The step of `LayerGuard`.
GUARD: Final = NeededStep("judge layers", "appconfig", (KeyCommand,), _needs_guard)

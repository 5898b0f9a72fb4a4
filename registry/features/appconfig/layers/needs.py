"""Which writes of keys the state has a schema for. A leader without the guard refuses them.

This is a part of the state, so it works while the feature is off. A schema itself can still be
written or deleted: that is the way out for a cluster that does not want the feature any more.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from registry.features.appconfig.layers.keys import StateKeys
from registry.features.appconfig.layers.layout import (
    PREFIX_SCHEMAS,
    ROOT,
    SHARED,
    as_text,
    ignore_key,
    layer_of,
    schema_key,
)
from registry.state.base import Command, NeededStep
from registry.state.kv import ENTRIES, KeyCommand, KeyWrite, decode_entry, get_entry
from registry.state.tables import prefixes_of
from registry.storage.store import Reader

#: With more folders than this, one of them is assumed to have a schema.
_FOLDERS_MAX: Final = 256


def _has_schema(command: Command, reader: Reader) -> bool:
    assert isinstance(command, KeyCommand)
    if command.keys_depend_on_state:  # a release or a promotion
        return True
    writes = command.key_writes(reader)
    owners = {owner for each in writes if (owner := _owner(each))}
    return any(_has_prefix_schema(reader, each) for each in writes) or any(
        _has_layer_schema(reader, owner) for owner in owners
    )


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
        if "," in owner or get_entry(reader, ignore_key(owner)) is not None:
            return False
        owners = [owner, SHARED]
    else:
        owners = list(map(as_text, islice(StateKeys(reader).folders(ROOT), _FOLDERS_MAX + 1)))
    return len(owners) > _FOLDERS_MAX or any(
        (entry := get_entry(reader, schema_key(each))) is not None and entry.value != b""
        for each in owners
    )


#: The step of `LayerGuard`.
GUARD: Final = NeededStep("judge layers", "appconfig", (KeyCommand,), _has_schema)

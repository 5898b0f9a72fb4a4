"""Compares a release with the keys of the state. Plans, the leader and `apply` all use this.

A release owns the default layer, the profiles and the schema of each of its applications. It leaves
the layers of instances, the secrets, and the keys of other programs as they are.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from registry.features.appconfig.layers.keys import Changes, Stored
from registry.features.appconfig.layers.layout import (
    SHARED,
    Layer,
    as_text,
    folder_of,
    layer_of,
    schema_key,
)
from registry.features.appconfig.layers.merging import Step
from registry.features.appconfig.releases.storage import current_release, digest_of
from registry.features.appconfig.releases.trees import KEYS_MAX, InvalidRelease, Tree, unpack
from registry.state.base import Refused
from registry.state.kv import KeyWrite, KvEntry, SecretValue, get_entry, list_entries
from registry.storage.store import Reader
from registry.storage.throttled import step_of

#: Deleting fewer keys of a layer is no reason to refuse, unless they are all that it has.
_MANY_DELETED: Final = 3

MOVED: Final = Refused(
    "the keys have changed since the plan; nothing was written: look at a new plan", "conflict"
)


@dataclass(slots=True)
class Draft:
    """What a release would do."""

    trees: dict[str, Tree]
    #: Identifies the keys that a plan is based on: those of its applications, and of `_shared`.
    base: str = ""
    #: The keys that differ.
    changes: Changes = field(default_factory=Changes)
    #: The applications with such a key, or whose current release has other content.
    changed: list[str] = field(default_factory=list)
    #: The reasons to refuse it. `layers` finds further ones.
    errors: list[str] = field(default_factory=list)

    @property
    def deleted(self) -> int:
        return sum(new is None for new in self.changes.keys.values())

    @property
    def written(self) -> int:
        return len(self.changes.keys) - self.deleted

    def key_writes(self) -> list[KeyWrite]:
        return [
            KeyWrite("delete", key) if new is None else KeyWrite("set", key, new.value, new.flags)
            for key, new in self.changes.keys.items()
        ]

    def refusal(self, base: str) -> Refused | None:
        """`base` is that of an earlier plan, or "" for any."""
        if base not in ("", self.base):
            return MOVED
        return Refused(self.errors[0], "conflict") if self.errors else None


def draft_of(
    reader: Reader, packed: Mapping[str, bytes], *, allows_deletes: bool
) -> Draft | Refused:
    """Return the draft of a release with these trees; `Refused` if they are invalid."""
    step = step_of(reader)
    try:
        trees = unpack(packed, step)
    except InvalidRelease as error:
        return Refused(f"Invalid release: {error}", "bad-request")
    draft, base = Draft(trees), hashlib.sha256()
    for app in sorted({*trees, SHARED}):
        owned = dict(_owned(reader, app))
        for key, entry in owned.items():
            # Not the values: a token that may not read `_shared` could guess them from the hash.
            base.update(b"%d %d %b" % (entry.modify_index, len(key), key))
        if app in trees:
            changes = _changes(app, trees[app], owned, draft.errors, step)
            if not allows_deletes and None in changes.values():
                draft.errors += _emptied_layers(owned, changes, step)
            draft.changes.keys.update(changes)
            if changes or current_release(reader, app).digest != digest_of(trees[app]):
                draft.changed.append(app)
    if draft.deleted > KEYS_MAX:
        draft.errors.append(f"a release deletes at most {KEYS_MAX} keys: use kv delete -recurse")
    draft.base = base.hexdigest()[:16]
    return draft


def _owned(reader: Reader, app: str) -> Iterator[tuple[bytes, KvEntry]]:
    yield from list_entries(reader, Layer(app).prefix)
    profiles = list_entries(reader, folder_of(app) + b"profile/")
    yield from ((key, entry) for key, entry in profiles if layer_of(key))
    if (schema := get_entry(reader, schema_key(app))) is not None:
        yield schema_key(app), schema


def _changes(
    app: str, tree: Tree, owned: Mapping[bytes, KvEntry], errors: list[str], step: Step
) -> dict[bytes, Stored | None]:
    changes: dict[bytes, Stored | None] = {
        key: None for key, entry in owned.items() if not isinstance(entry.value, SecretValue)
    }
    folder = folder_of(app)
    for leaf in tree:
        step()
        key, new = folder + leaf.path.encode(), leaf.stored
        if (old := owned.get(key)) is None:
            changes[key] = new
        elif isinstance(old.value, SecretValue):
            errors.append(f"{as_text(key)} holds a secret: remove this name from the file")
        elif (old.value, old.flags) == (new.value, new.flags):
            del changes[key]
        else:
            changes[key] = new
    return changes


def _is_profile(layer: Layer | None, key: bytes) -> bool:
    return layer is not None and bool(layer.profile) and key == layer.prefix


def _emptied_layers(
    owned: Mapping[bytes, KvEntry], changes: Mapping[bytes, Stored | None], step: Step
) -> Iterator[str]:
    """A file that is missing, cut off or in the wrong folder must not take an application down."""
    before, deleted, added = Counter[Layer | None](), Counter[Layer | None](), set[Layer | None]()
    for key in {**owned, **changes}:
        step()
        layer = layer_of(key)
        # A folder has no value, but its deletion may be that of an empty profile.
        if key.endswith(b"/") and not (_is_profile(layer, key) and key in owned and key in changes):
            continue
        if key in owned:
            before[layer] += 1
            deleted[layer] += key in changes and changes[key] is None
        else:
            added.add(layer)
    for layer, count in deleted.items():
        is_emptied = count == before[layer] and layer not in added
        if layer and (is_emptied or (count >= _MANY_DELETED and 2 * count > before[layer])):
            where = layer.prefix.decode(errors="replace")
            yield (
                f"it would delete {count} of {before[layer]} keys under {where}: "
                "if that is intended, use -allow-deletes"
            )

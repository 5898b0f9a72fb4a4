"""The changed files and values of a comparison, as a plan lists them."""

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec
from msgspec import UNSET

from registry.api_objects.release_plans import FileAction, ReleaseChangeObject, ReleaseFileObject
from registry.appconfig.files.tree import Tree
from registry.appconfig.revisions.comparison import Change


def file_changes(
    pairs: Iterable[tuple[Mapping[str, str], Mapping[str, str]]], meanings: Mapping[str, str]
) -> list[ReleaseFileObject]:
    """List the files that have changed or have an entry in `meanings`, sorted by path."""
    actions: dict[str, FileAction] = dict.fromkeys(meanings, "")
    for old, new in pairs:
        for path, _ in old.items() ^ new.items():
            actions[path] = "added" if path not in old else "changed" if path in new else "removed"
    return [
        ReleaseFileObject(path, actions[path], meanings.get(path, "")) for path in sorted(actions)
    ]


def digests_of(tree: Tree) -> dict[str, str]:
    return {each.path: each.digest for each in tree.files}


def change_object(change: Change) -> ReleaseChangeObject:
    action = "added" if change.old is None else "removed" if change.new is None else "changed"
    return ReleaseChangeObject.of(
        change, action=action, old=raw_json(change.old), new=raw_json(change.new)
    )


def raw_json(json: str | bytes | None) -> Any:
    return msgspec.Raw(json) if json else UNSET

"""Compares the old and new version of each file, by value or by line. Runs in the sandbox."""

import difflib
import io
import zlib
from collections.abc import Iterator
from typing import Final

from registry.appconfig.documents.sources import Source
from registry.appconfig.files.tree import Part, Tree
from registry.appconfig.revisions.comparison import CHANGES_BYTES_MAX, Change, size_bytes_of
from registry.appconfig.revisions.revision import label_of

#: The size limit for the diff of one file.
FILE_LINES_BYTES_MAX: Final = 256 << 10

#: Path -> (the file's old documents, its new documents).
Files = dict[str, tuple[tuple[Part, ...], tuple[Part, ...]]]


def changed_files(old: Tree, new: Tree) -> Files:
    """Return the changed files that hold settings, except for files that cannot be parsed."""
    paths = sorted((old.parsed | new.parsed).keys() - {it.path for it in new.files if it.error})
    pairs = {path: (old.parsed.get(path, ()), new.parsed.get(path, ())) for path in paths}
    return {path: pair for path, pair in pairs.items() if pair[0] != pair[1]}


def documents_of(files: Files) -> set[str]:
    return {part.digest for pair in files.values() for parts in pair for part in parts}


def changed_values(
    files: Files, objects: dict[str, bytes], room_bytes: int
) -> tuple[list[Change], int]:
    """Return each file's changed values, and the bytes left (negative if some did not fit)."""
    changes = list[Change]()
    for path, pair in files.items():
        old, new = (_values(parts, objects) for parts in pair)
        for key in (each for each in new | old if old.get(each) != new.get(each)):
            change = Change("", path, *key, old.get(key), new.get(key))
            if (room_bytes := room_bytes - size_bytes_of(change)) < 0:
                return changes, room_bytes
            changes.append(change)
    return changes, room_bytes


def _values(parts: tuple[Part, ...], objects: dict[str, bytes]) -> dict[tuple[str, str], bytes]:
    """Return a file's settings as {(profile condition, name): JSON value}."""
    from registry.appconfig.documents.configuration import merge

    found: dict[tuple[str, str], bytes] = {}
    for part in parts:
        label = label_of(" | ".join(map(str, part.conditions)))
        alone = merge([Source(origin="", document=zlib.decompress(objects[part.digest]))])
        found |= {(label, name): each.json for name, each in alone.settings().items()}
    return found


def changed_lines(
    pairs: list[tuple[dict[str, str], dict[str, str]]], objects: dict[str, bytes]
) -> tuple[list[str], bool]:
    """Return the lines of a unified diff, and whether any file was left out as too large.

    Each item of `pairs` is an old and a new mapping from path to digest.
    """
    versions = {
        (path, before.get(path, ""), after.get(path, ""))
        for before, after in pairs
        for path, _ in before.items() ^ after.items()
    }
    lines = list[str]()
    room_bytes = CHANGES_BYTES_MAX
    has_more = False
    for path, *digests in sorted(versions):
        old, new = (zlib.decompress(objects[it]) if it else None for it in digests)
        text = "".join(_diff(path, old, new))
        if len(text) > min(room_bytes, FILE_LINES_BYTES_MAX):
            lines.append(f"{path} has too many changes: see `registry release show`")
            has_more = True
        else:
            lines += text.split("\n")[:-1]
            room_bytes -= len(text)
    return lines, has_more


def _diff(path: str, old: bytes | None, new: bytes | None) -> Iterator[str]:
    before, after = (
        [line.decode(errors="backslashreplace") for line in io.BytesIO(each or b"")]
        for each in (old, new)
    )
    source = "/dev/null" if old is None else f"a/{path}"
    target = "/dev/null" if new is None else f"b/{path}"
    for line in difflib.unified_diff(before, after, source, target):
        yield line if line.endswith("\n") else f"{line}\n\\ No newline at end of file\n"

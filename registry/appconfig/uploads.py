"""Packs and reads the files of a proposal.

All functions but `pack` run in the sandbox. They import the parsers only there.
"""

import heapq
import zlib
from collections.abc import Mapping
from typing import Final

import msgspec

from registry.appconfig.files.profile_selection import MANIFEST
from registry.appconfig.files.tree import UNRELEASED, Released, Tree
from registry.errors import InvalidInput

#: The limits of one release. Its upload must fit into one call to the leader.
BYTES_MAX: Final = 8 << 20
PACKED_BYTES_MAX: Final = 1000 << 10
PACKED_LIMIT: Final = f"{PACKED_BYTES_MAX >> 10} KiB of new content when it is compressed"
PATHS_MAX: Final = 10_000
#: An error names no file below this size, because leaving it out would not help.
_NAMED_BYTES_MIN: Final = 8 << 10
_LARGEST_SHOWN: Final = 3
_REASON_LENGTH_MAX: Final = 500


class Upload(msgspec.Struct, frozen=True):
    files: dict[str, bytes]
    digests: dict[str, str]  # path -> SHA-256 of each file whose content is not sent
    #: path -> why the client cannot read the file. It then counts as a broken file.
    unreadable: dict[str, str] = {}


class Parsed(msgspec.Struct, frozen=True):
    tree: Tree
    objects: dict[str, bytes]  # files and documents, compressed, by digest
    meanings: dict[str, str]
    warnings: list[str]


def too_large(limit: str, sizes: Mapping[str, int] | None = None) -> InvalidInput:
    """Return the error for an upload over `limit`. `sizes` has each file's bytes, by path."""
    if not sizes:
        return InvalidInput(f"a release has at most {limit}: release fewer files at a time")
    if max(sizes.values()) < _NAMED_BYTES_MIN:
        return InvalidInput(
            f"a release has at most {limit}, and this one has {len(sizes)} small files: first "
            "release a part of the applications with -app"
        )
    paths = heapq.nlargest(_LARGEST_SHOWN, sizes, key=sizes.__getitem__)
    largest = ", ".join(f"{path[:255]} ({sizes[path] >> 10} KiB)" for path in paths)
    return InvalidInput(
        f"a release has at most {limit}. The largest files are {largest}: list some under "
        f"`ignore` in {MANIFEST}, or release one application at a time with -app"
    )


def pack(upload: Upload) -> bytes:
    """Compress an upload. Raises `InvalidInput` if it is too large."""
    packed = zlib.compress(msgspec.msgpack.encode(upload))
    if len(packed) > PACKED_BYTES_MAX:
        raise too_large(PACKED_LIMIT, {path: len(data) for path, data in upload.files.items()})
    return packed


def unpack(packed: bytes) -> Upload:
    try:
        return msgspec.msgpack.decode(zlib.decompress(packed), type=Upload)
    except (zlib.error, ValueError) as error:
        raise InvalidInput("the files of the release are damaged") from error


def _wanted(packed: bytes, only: tuple[str, ...], released: Released) -> tuple[Upload, list[str]]:
    """Return the upload and all its paths.

    Files that were not sent and that no application needs are dropped from the upload.
    """
    from registry.appconfig.files.tree_builder import wanted_paths

    upload = unpack(packed)
    if len(paths := sorted({*upload.files, *upload.digests})) > PATHS_MAX:
        raise too_large(f"{PATHS_MAX} files in its directory")
    if MANIFEST in upload.digests and MANIFEST not in upload.files:
        raise InvalidInput(f"send {MANIFEST} itself, not its digest")
    wanted = wanted_paths(paths, upload.files.get(MANIFEST), only, released)
    unreadable = {
        path: _printable(upload.unreadable[path][:_REASON_LENGTH_MAX])
        for path in wanted
        if upload.unreadable.get(path)
    }
    files = dict.fromkeys(unreadable, b"") | upload.files
    digests = {path: upload.digests[path] for path in wanted if path not in files}
    return Upload(files, digests, unreadable), paths


def _printable(text: str) -> str:
    return "".join(each if each.isprintable() else " " for each in text)


def unsent(packed: bytes, only: tuple[str, ...], released: Released = UNRELEASED) -> dict[str, str]:
    """The digest of each file that is needed and was not sent."""
    return _wanted(packed, only, released)[0].digests


def parse(
    packed: bytes,
    stored: dict[str, bytes],
    only: tuple[str, ...] = (),
    released: Released = UNRELEASED,
) -> Parsed:
    """Parse an uploaded directory.

    `stored` supplies the files that the client did not send, as digest -> compressed content.
    """
    from registry.appconfig.files.tree_builder import build_tree

    upload, paths = _wanted(packed, only, released)
    files = upload.files | {
        path: zlib.decompress(stored[it]) for path, it in upload.digests.items()
    }
    if sum(map(len, files.values())) > BYTES_MAX:
        raise too_large(f"{BYTES_MAX >> 20} MiB", {it: len(data) for it, data in files.items()})
    # With `only`, other applications' files are neither sent nor released. Use empty placeholders.
    if only:
        files = dict.fromkeys(paths, b"") | files
    found = build_tree(files, paths, upload.unreadable, released=released)
    raw = {each.digest: files[each.path] for each in found.tree.files} | found.documents
    objects = {digest: stored.get(digest) or zlib.compress(data) for digest, data in raw.items()}
    return Parsed(found.tree, objects, found.meanings, found.warnings)


def proposed_manifest(upload: Upload, framework: str) -> tuple[str, list[str], list[str]]:
    """Return a manifest, the unsent files that are needed first, and the manifest's summary."""
    from registry.appconfig.files.proposed_manifest import is_telling, propose_manifest

    if missing := [path for path, digest in upload.digests.items() if digest and is_telling(path)]:
        return "", missing, []
    paths = sorted({*upload.files, *upload.digests})
    manifest, summary = propose_manifest(paths, upload.files, framework)
    return manifest, [], [_printable(line) for line in summary]

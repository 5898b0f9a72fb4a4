"""The files that a client sends for a release, and the limits of their size."""

import heapq
import zlib
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from registry.appconfig.files.profile_selection import MANIFEST, digest_of
from registry.errors import FilesError, InvalidInput
from registry.runtime.file_tree import BYTES_MAX, FileTree
from registry.values.text.quote import first_few

#: An upload must fit into one call to the leader.
PACKED_BYTES_MAX: Final = 1000 << 10
PACKED_LIMIT: Final = f"{PACKED_BYTES_MAX >> 10} KiB of new content when it is compressed"
#: An error names no file below this size, because leaving it out would not help.
_NAMED_BYTES_MIN: Final = 8 << 10
_LARGEST_SHOWN: Final = 3
_LARGEST_NAMED: Final = 5


class Upload(msgspec.Struct, frozen=True):
    files: dict[str, bytes]
    digests: dict[str, str]  # path -> SHA-256 of each file whose content is not sent
    #: path -> why the client cannot read the file. It then counts as a broken file.
    unreadable: dict[str, str] = {}


def upload_of(files: FileTree, sent: Iterable[str] = ()) -> Upload:
    """Read the manifest and the files in `sent`, and hash the others. Raises `FilesError`."""
    contents, unreadable = read_files(files, sent)
    digests = {path: _digest(files, path) for path in files.paths if path not in contents}
    return Upload(contents, digests, unreadable)


def read_files(files: FileTree, paths: Iterable[str]) -> tuple[dict[str, bytes], dict[str, str]]:
    """Return the content of the manifest and of `paths`, and the error of each unreadable path."""
    wanted = {MANIFEST, *paths}
    unreadable = {
        path: files.unreadable[path] for path in files.unreadable.keys() & (wanted - {MANIFEST})
    }
    wanted.difference_update(unreadable)
    sizes = {path: files.size_of(path) for path in files.files if path in wanted}
    if sum(sizes.values()) > BYTES_MAX:
        largest = first_few(sorted(sizes, key=lambda path: -sizes[path]), _LARGEST_NAMED)
        raise FilesError(
            f"A release has at most {BYTES_MAX >> 20} MiB. The largest files are {largest}: "
            f"list some under `ignore` in {MANIFEST}"
        )
    return {path: files.read(path) for path in files.paths if path in wanted}, unreadable


def _digest(files: FileTree, path: str) -> str:
    try:
        return digest_of(files.read(path))
    except FilesError:
        return ""  # an error only if the release needs the file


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
        raise InvalidInput("the files of the release are corrupt") from error

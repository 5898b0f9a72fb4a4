"""The files of a commit, from the output of `git ls-tree` and `git cat-file`. It opens no file."""

import errno
import io
import os
from collections.abc import Iterable, Mapping
from pathlib import PurePosixPath
from typing import override

from registry.errors import FilesError
from registry.plugin_api import EntryKind, FileTree, TreeEntry, TreePath

#: The kind of entry for each mode of git. A submodule is an empty folder.
_KINDS = {
    "100644": EntryKind.FILE,
    "100755": EntryKind.FILE,
    "120000": EntryKind.LINK,
    "040000": EntryKind.FOLDER,
    "160000": EntryKind.FOLDER,
}
#: No checkout can have a longer link or name.
_LENGTH_MAX = 4096
#: Stands for the folder of a checkout. No link can name it, so an absolute link leads outside.
_TOP = "/top/"

_CORRUPT = "the commit is corrupt: check the repository with `git fsck`"


class CommitTree(FileTree):
    """One folder of a commit. Add the blobs of `links`, then `scan`, then add those of `files`."""

    def __init__(self, folder: PurePosixPath, listing: bytes) -> None:
        """`listing` is the output of `git ls-tree -r -t -l -z` for `folder`."""
        name = f"the directory {folder}" if folder.parts else "the repository"
        super().__init__(name, (_TOP, *folder.parts))
        self._folders: dict[TreePath, dict[str, TreeEntry]] = {}
        self._ids: dict[TreePath, str] = {}
        self._blobs: dict[str, bytes] = {}
        self._targets: dict[TreePath, PurePosixPath] = {}
        self.links = set[TreePath]()
        for line in filter(None, listing.split(b"\0")):
            self._add_entry(os.fsdecode(line))

    def _add_entry(self, line: str) -> None:
        facts, _, path = line.partition("\t")
        mode, _, object_id, size = facts.split()
        location = tuple(path.split("/"))
        is_valid = len(location[-1]) <= _LENGTH_MAX and {"", ".", ".."}.isdisjoint(location)
        if location in self._ids or not is_valid:
            raise FilesError(_CORRUPT)
        entry = TreeEntry(_KINDS.get(mode, EntryKind.OTHER), int(size) if size.isdigit() else 0)
        self._folders.setdefault(location[:-1], {})[location[-1]] = entry
        self._ids[location] = object_id
        if entry.kind is EntryKind.LINK and entry.size_bytes <= _LENGTH_MAX:
            self.links.add(location)

    def request_for(self, locations: Iterable[TreePath]) -> bytes:
        """Return the input of `git cat-file --batch` for the blobs of these entries."""
        return "".join({f"{self._ids[each]}\n" for each in locations}).encode()

    def add_blobs(self, batch: bytes) -> None:
        """Keep the output of `git cat-file --batch`."""
        stream = io.BytesIO(batch)
        while header := stream.readline():
            match header.decode().split():
                case [object_id, "blob", size]:
                    self._blobs[object_id] = stream.read(int(size))
                    stream.readline()
                case _:
                    raise FilesError(_CORRUPT)

    @override
    def entries_of(self, folder: TreePath) -> Mapping[str, TreeEntry]:
        return self._folders.get(folder, {})

    @override
    def target_of(self, link: TreePath) -> PurePosixPath:
        if link not in self.links:
            raise OSError(errno.ENAMETOOLONG, "its target is too long")
        if link not in self._targets:
            self._targets[link] = PurePosixPath(os.fsdecode(self.content_of(link)))
        return self._targets[link]

    @override
    def content_of(self, file: TreePath) -> bytes:
        return self._blobs[self._ids[file]]

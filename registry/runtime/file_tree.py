"""Lists the files of a release, on a disk or in a commit, without leaving their folder.

The tree comes from a stranger, as in a pull request. So the operating system never follows one of
its links. `FileTree` resolves each link itself, one name at a time, in the listings of the folders
below the root. Only a regular file in such a listing is ever read.
"""

import enum
import os
import re
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from pathlib import PurePath
from typing import Final, NamedTuple

from registry.errors import FilesError

#: The most bytes and files that a release can have.
BYTES_MAX: Final = 8 << 20
PATHS_MAX: Final = 10_000
#: The size limit of `read_all`. It is higher because that also reads files that are not released.
_ALL_BYTES_MAX: Final = 64 << 20
#: The most names to visit, in folders and in links. Links can multiply them enormously.
_ENTRIES_MAX: Final = 200_000
#: Linux has the same limits for the links in one path, and for the length of a path.
_LINKS_MAX: Final = 40
_PATH_LENGTH_MAX: Final = 4096
#: The most levels of folders. The walk is recursive.
_DEPTH_MAX: Final = 100
_SHOWN_LENGTH_MAX: Final = 300

#: Folders of tools. They may be huge, and are not always ignored by git.
_SKIPPED: Final = (".git", ".hg", ".svn", ".venv", "node_modules", "__pycache__")
#: Kubernetes keeps the files of a ConfigMap in a folder with such a name, and links to each file.
_VOLUME_FOLDER: Final = re.compile(r"\.\.(data|data_tmp|\d[\d_.]+)")

#: The names that lead from the root to an entry. None of the folders on the way is a link.
TreePath = tuple[str, ...]


class EntryKind(enum.Enum):
    """The type of an entry itself, not of what it links to."""

    FILE = enum.auto()
    FOLDER = enum.auto()
    LINK = enum.auto()
    OTHER = enum.auto()  # such as a device or a socket


class TreeEntry(NamedTuple):
    """What the listing of a folder says about one name."""

    kind: EntryKind
    size_bytes: int = 0


class _BadLinkError(Exception):
    """A link cannot be followed. The text continues a sentence that begins with the link's path."""


class FileTree(ABC):
    """The files below one folder. A subclass supplies the entries, and calls `scan`.

    Subclass it to release files that are not on a disk, as in a commit or an archive, with the
    rules of `release apply` for links and sizes. Call `scan`, `validate_count`, then `read_all`.

    The methods block, and raise `FilesError`.
    """

    def __init__(self, name: str, root_parts: tuple[str, ...]) -> None:
        """`name` is for messages. `root_parts` has the parts of the root's absolute path."""
        self._name = name
        self._root_parts = root_parts
        self._entries_left = _ENTRIES_MAX
        self._listings: dict[TreePath, Mapping[str, TreeEntry]] = {}
        #: The paths to leave out. Folders end with a slash.
        self.ignored = set[str]()
        #: Where the content of each readable file is, by its path in the release.
        self.files: dict[str, TreePath] = {}
        #: The error for each other path. It matters only if the release needs that file.
        self.unreadable: dict[str, str] = {}
        #: The paths in `unreadable` that are links.
        self.bad_links = set[str]()

    @abstractmethod
    def entries_of(self, folder: TreePath) -> Mapping[str, TreeEntry]:
        """Return the entries of a folder by their names, without following links."""

    @abstractmethod
    def target_of(self, link: TreePath) -> PurePath:
        """Return the text of a link. Raises `OSError`."""

    @abstractmethod
    def content_of(self, file: TreePath) -> bytes:
        """Return the content of a regular file."""

    @property
    def paths(self) -> list[str]:
        return sorted({*self.files, *self.unreadable})

    def scan(self) -> None:
        """Fill `files`, `unreadable` and `bad_links`. It reads no file."""
        self.files = {}
        self.unreadable = {}
        self.bad_links = set()
        self._entries_left = _ENTRIES_MAX
        self._walk("", ((),))

    def validate_count(self) -> None:
        """Raise `FilesError` if `scan` has found no files, or over 10,000."""
        if self._has_too_many_files():
            raise FilesError(f"{self._name} has over {PATHS_MAX} files: name a smaller directory")
        if not (self.files or self.unreadable):
            raise FilesError(
                f"{self._name} has no files: name the directory with the configuration"
            )

    def validate_size(self) -> None:
        """Raise `FilesError` if the files have over 64 MiB together. It reads no file."""
        if sum(map(self.size_of, self.files)) > _ALL_BYTES_MAX:
            limit = f"{_ALL_BYTES_MAX >> 20} MiB"
            raise FilesError(f"{self._name} has over {limit}: name a smaller directory")

    def size_of(self, path: str) -> int:
        """Return the size of one of `files`, in bytes."""
        return self._entry(self.files[path]).size_bytes

    def read(self, path: str) -> bytes:
        if path in self.unreadable:
            raise FilesError(self.unreadable[path])
        return self.content_of(self.files[path])

    def read_all(self) -> tuple[dict[str, bytes], dict[str, str]]:
        """Return `files` and `unreadable` for `registry.plugin_api.ReleaseFiles`."""
        self.validate_size()
        files = {}
        unreadable = {}
        for path in self.paths:
            try:
                files[path] = self.read(path)
            except FilesError as error:
                unreadable[path] = str(error)
        return files, unreadable

    def _has_too_many_files(self) -> bool:
        return len(self.files) + len(self.unreadable) > PATHS_MAX

    def _walk(self, prefix: str, folders: tuple[TreePath, ...]) -> None:
        """Add the files of the last of `folders`, whose path in the release is `prefix`."""
        for location in self._children(folders[-1]):
            if self._has_too_many_files():
                return
            path = prefix + location[-1]
            self._validate_length(path)
            try:
                target = self._followed(location)
            except _BadLinkError as error:
                self._refuse(path, str(error))
                self.bad_links.add(_as_text(path))
                continue
            if target in folders:
                continue  # a link to a folder above it would repeat the files without end
            if self._entry(target).kind is EntryKind.FOLDER:
                self._walk(f"{path}/", (*folders, target))
            else:
                self._add_file(path, target)

    def _children(self, folder: TreePath) -> Iterator[TreePath]:
        names = self._listing(folder)
        self._count_entries(len(names))
        for name in sorted(names):
            is_skipped = name in _SKIPPED or _VOLUME_FOLDER.fullmatch(name)
            if not (is_skipped or self._is_ignored((*folder, name))):
                yield (*folder, name)

    def _add_file(self, path: str, location: TreePath) -> None:
        entry = self._entry(location)
        if path != _as_text(path):
            self._refuse(path, "has a name that is not UTF-8: rename it")
        elif entry.kind is not EntryKind.FILE or entry.size_bytes > BYTES_MAX:
            self._refuse(path, f"is not a regular file of up to {BYTES_MAX >> 20} MiB")
        else:
            self.files[path] = location

    def _refuse(self, path: str, reason: str) -> None:
        self.unreadable[_as_text(path)] = f"{shown_path(path)} {reason}"

    def _followed(self, location: TreePath) -> TreePath:
        """Return where an entry leads. Raises `_BadLinkError`.

        A plan prints values, so a link must not reveal a file such as `.git/config` either.
        """
        if self._entry(location).kind is not EntryKind.LINK:
            return location
        target = self._resolved(location)
        mounted = tuple(name for name in target if not _VOLUME_FOLDER.fullmatch(name))
        if mounted != location and any(name.startswith(".") for name in mounted):
            raise self._leads_outside()
        return target

    def _resolved(self, link: TreePath) -> TreePath:
        """Follow a link to its end. It may pass above the root, but only on the root's own path."""
        root = self._root_parts
        position = (*root, *link[:-1])
        pending = [link[-1]]  # the next name is last
        links_left = _LINKS_MAX
        while pending:
            name = pending.pop()
            position = position[:-1] if name == ".." else (*position, name)
            if position and position == root[: len(position)]:
                continue
            location = self._below_root(position)
            if self._kind_on_the_way(location, is_last=not pending) is EntryKind.LINK:
                if (links_left := links_left - 1) < 0:
                    raise _BadLinkError("is a loop of links: correct or delete it")
                target = self._target(location)
                position = () if target.anchor else position[:-1]
                pending += reversed(target.parts)
        return self._below_root(position)

    def _below_root(self, position: tuple[str, ...]) -> TreePath:
        depth = len(self._root_parts)
        if position[:depth] != self._root_parts:
            raise self._leads_outside()
        return position[depth:]

    def _kind_on_the_way(self, location: TreePath, *, is_last: bool) -> EntryKind:
        if location[-1] == ".git" or self._is_ignored(location):
            raise self._leads_outside()
        entry = self._listing(location[:-1]).get(location[-1])
        if entry is None or not (is_last or entry.kind in (EntryKind.FOLDER, EntryKind.LINK)):
            raise _BadLinkError("links to a file that does not exist: correct or delete it")
        return entry.kind

    def _target(self, link: TreePath) -> PurePath:
        try:
            target = self.target_of(link)
        except OSError as error:
            raise _BadLinkError(f"is a link that cannot be read: {error.strerror}") from error
        self._count_entries(1 + len(target.parts))
        return target

    def _leads_outside(self) -> _BadLinkError:
        return _BadLinkError(
            f"links to a file outside {self._name}, or to a hidden one: copy that instead"
        )

    def _is_ignored(self, location: TreePath) -> bool:
        path = "/".join(location)
        return path in self.ignored or f"{path}/" in self.ignored

    def _entry(self, location: TreePath) -> TreeEntry:
        return self._listing(location[:-1])[location[-1]]

    def _listing(self, folder: TreePath) -> Mapping[str, TreeEntry]:
        if folder not in self._listings:
            self._validate_length("/".join(folder))
            self._listings[folder] = self.entries_of(folder)
        return self._listings[folder]

    def _validate_length(self, path: str) -> None:
        if len(path) > _PATH_LENGTH_MAX or path.count("/") > _DEPTH_MAX:
            raise FilesError(
                f"{shown_path(path)} has over {_PATH_LENGTH_MAX} characters or {_DEPTH_MAX} levels "
                "of directories: move or delete it"
            )

    def _count_entries(self, count: int) -> None:
        self._entries_left -= count
        if self._entries_left < 0:
            raise FilesError(f"{self._name} has too many entries: name a smaller directory")


def shown_path(path: str) -> str:
    """Shorten a path for a message, and replace its control characters."""
    shown = "".join(each if each.isprintable() else "?" for each in path[:_SHOWN_LENGTH_MAX])
    return shown if len(path) <= _SHOWN_LENGTH_MAX else f"{shown}..."


def _as_text(path: str) -> str:
    return os.fsencode(path).decode(errors="replace")

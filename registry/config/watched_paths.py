"""Finds what the operating system must watch, so that each way to replace a file is noticed.

A file changes when it is written, when another is renamed to it, or when a symbolic link on the way
to it is replaced. Kubernetes replaces the link `..data`, and certbot the link of each certificate.
So each link and the file itself are watched, through the directories that contain them.
"""

import os
import stat
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import cache, partial
from pathlib import Path

import msgspec

from registry.values.text.suffixes import format_suffix

#: Linux follows at most this many links in one path.
_LINKS_MAX = 40

#: The path of a file, and values from `stat` that change whenever its content does.
FileVersion = tuple[str, *tuple[int, ...]]


class WatchedPaths(msgspec.Struct, frozen=True):
    """The paths to watch, with symbolic links resolved except in their last part."""

    #: The links, files and directories whose changes count as edits. They need not exist.
    targets: frozenset[str]
    #: Directories in which a new file counts as an edit. In `directories`, the file needs a known
    #: suffix. In `any_suffix_directories`, any name counts.
    directories: frozenset[Path]
    any_suffix_directories: frozenset[Path]
    #: The paths that the operating system is asked to watch.
    places: frozenset[Path]
    #: The versions of `places`. A watch follows the inode, so a replaced directory needs a new one.
    versions: frozenset[FileVersion]

    def includes(self, path: Path, suffixes: Collection[str]) -> bool:
        return (
            str(path) in self.targets
            or path in self.places
            or path.parent in self.any_suffix_directories
            or (path.parent in self.directories and format_suffix(path) in suffixes)
        )


def watched_paths(
    paths: Collection[str], suffixes: Collection[str], any_suffix: Collection[str]
) -> WatchedPaths:
    """Return what to watch for these files and directories, as they are now."""
    given = [*paths, *any_suffix]
    links = [link for path in paths for link in _files(path, suffixes, only_links=True)]
    links += [link for path in any_suffix for link in _files(path, only_links=True)]
    link_parts = cache(_link_parts)  # in a volume of Kubernetes, all files share most of their way
    targets = frozenset(step for path in (*given, *links) for step in _steps(path, link_parts))
    directories = _directories(given)
    places = directories | _places(targets.difference(map(str, directories)))
    readable = frozenset(place for place in places if os.access(place, os.R_OK))
    return WatchedPaths(
        targets,
        _directories(paths),
        _directories(any_suffix),
        readable,
        _versions(map(str, readable)),
    )


def file_versions(path: str, suffixes: Collection[str] | None = None) -> frozenset[FileVersion]:
    """Return the version of `path`, and of each file in it if it is a directory."""
    return _versions({path, *_files(path, suffixes)})


def _versions(files: Iterable[str]) -> frozenset[FileVersion]:
    found = set()
    for file in files:
        try:
            found.add(_version(file))
        except OSError:
            continue
    return frozenset(found)


def _version(path: str) -> FileVersion:
    try:
        status = os.stat(path)
    except OSError:
        status = os.lstat(path)  # a broken link
    if not stat.S_ISREG(status.st_mode):
        # The times of a directory also change with files that do not count.
        return path, status.st_ino
    return path, status.st_ino, status.st_ctime_ns, status.st_mtime_ns, status.st_size


def _files(
    path: str, suffixes: Collection[str] | None = None, *, only_links: bool = False
) -> list[str]:
    """Return the paths as strings, which cost an idle agent much less than `Path` objects."""
    endings = "" if suffixes is None else tuple(suffixes)
    try:
        with os.scandir(path) as entries:
            chosen = filter(os.DirEntry.is_symlink, entries) if only_links else entries
            return [entry.path for entry in chosen if entry.name.lower().endswith(endings)]
    except OSError:
        return [path]


def _directories(paths: Iterable[str]) -> frozenset[Path]:
    return frozenset(Path(os.path.realpath(path)) for path in paths if os.path.isdir(path))


def _places(targets: Iterable[str]) -> frozenset[Path]:
    """Return the directory of each target, or the target if the directory is not readable."""
    is_readable = cache(partial(os.access, mode=os.R_OK))
    parents = ((os.path.dirname(each), each) for each in targets)
    return frozenset(map(Path, {it if is_readable(it) else target for it, target in parents}))


def _link_parts(path: str) -> Sequence[str] | None:
    """Return the parts of a link's target; no parts for another file, and None if there is none."""
    try:
        return Path(os.readlink(path)).parts or (".",)
    except OSError:
        return () if os.path.exists(path) else None


def _steps(path: str, link_parts: Callable[[str], Sequence[str] | None]) -> Iterator[str]:
    """Yield each symlink met in resolving `path`, then the real path or its first missing part."""
    current = ""
    links = 0
    remaining = list(reversed(Path(path).absolute().parts))
    while remaining:
        if (part := remaining.pop()) == ".":
            continue
        current = os.path.dirname(current) if part == ".." else os.path.join(current, part)
        if (target := link_parts(current)) is None:
            break
        if target:
            yield current
            if (links := links + 1) > _LINKS_MAX:
                return
            current = os.path.dirname(current)
            remaining += reversed(target)
    yield current

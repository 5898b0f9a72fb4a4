"""Notices the edits of a directory of configuration, however an editor or git makes them.

Each folder that the last scan has listed gets a watch of its own. A recursive watch would enter
ignored folders such as `venv`, which can exceed the host's limit of watches.
"""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from registry.errors import FilesError
from registry.runtime.disk_tree import DiskTree, links_on_the_way

#: An edit is reported after this time without a further change, or at the latest after the second.
#: watchfiles looks at its list of changes this often, even while nothing changes.
_QUIET_MS: Final = 50
_DEBOUNCE_MS: Final = 400


class _Watches(NamedTuple):
    folders: frozenset[str]  # any change in these folders counts
    names: frozenset[str]  # the paths outside them that count, such as a link to the root


class _Start:
    """The `stop_event` of watchfiles, whose first call shows that the watches are in place.

    That call runs `read`, which finds the earlier edits, and returns whether the watches still fit.
    """

    def __init__(self, read: Callable[[], bool], stop: threading.Event) -> None:
        self._read = read
        self._stop = stop
        self.has_begun = False
        self.error: Exception | None = None  # of `read`; it must not pass for one of watchfiles

    def is_set(self) -> bool:
        if self.has_begun:
            return self._stop.is_set()
        self.has_begun = True
        try:
            return self._stop.is_set() or not self._read()
        except Exception as error:
            self.error = error
            return True


class WatchedDirectory:
    """A directory that is read again after each edit. Only one thread may use it at a time."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._folders: set[str] = set()
        self._links: list[Path] = []

    def scan(self) -> DiskTree:
        """List the files as they are now. Raises `FilesError`."""
        with suppress(OSError):  # while a link leads nowhere, the earlier links stay watched
            self._links = list(links_on_the_way(self._root.absolute()))
        self._folders = set()
        return DiskTree(self._root, self._folders)

    def watch(self, on_edit: Callable[[], None], stop: threading.Event) -> None:
        """Call `on_edit`, which must call `scan`, at the start and after each edit, until `stop`.

        A change during a call causes another, so the last call always sees the lasting state.
        Raises `FilesError` if the operating system cannot watch the directory.
        """
        while not stop.is_set():
            self._watch_until_outdated(on_edit, stop)

    def _watch_until_outdated(self, on_edit: Callable[[], None], stop: threading.Event) -> None:
        watches = self._watches()

        def read() -> bool:
            on_edit()
            return self._watches() == watches

        start = _Start(read, stop)
        for paths in self._changes(watches, start):
            if not (paths.isdisjoint(watches.folders) and paths.isdisjoint(watches.names)):
                break  # a folder that was replaced needs a new watch
            if not (watches.folders.isdisjoint(map(os.path.dirname, paths)) or read()):
                break
        if start.error:
            raise start.error

    def _changes(self, watches: _Watches, start: _Start) -> Iterator[set[str]]:
        """Yield the changed paths. It ends if the watches must be made again."""
        from watchfiles import watch

        try:
            for changes in watch(
                *watches.folders.union(map(os.path.dirname, watches.names)),
                watch_filter=None,
                debounce=_DEBOUNCE_MS,
                step=_QUIET_MS,
                stop_event=start,
                rust_timeout=0,
                recursive=False,
            ):
                yield {path for _, path in changes}
        except FileNotFoundError:
            return  # a folder was removed a moment ago
        except (OSError, RuntimeError, UnicodeError) as error:
            # A name that is not UTF-8 ends a running watch, but the next watch works.
            if not start.has_begun:
                raise FilesError(f"cannot watch {self._root}: {error}") from error

    def _watches(self) -> _Watches:
        root = Path(os.path.realpath(self._root))
        # If the root is missing, the first missing folder on its path is awaited.
        awaited = next((path for path in (root, *root.parents) if path.parent.is_dir()), root)
        ignore_files = (folder / ".gitignore" for folder in _up_to_work_tree(root))
        names = (
            path for path in (awaited, *self._links, *ignore_files) if _is_readable(path.parent)
        )
        folders = filter(_is_readable, {str(root), *self._folders})
        return _Watches(frozenset(folders), frozenset(map(str, names)))


def _up_to_work_tree(root: Path) -> list[Path]:
    """Return the folders above `root` whose `.gitignore` counts for it."""
    for count, folder in enumerate((root, *root.parents)):
        if os.path.lexists(folder / ".git"):
            return list(root.parents[:count])
    return [root.parent]


def _is_readable(folder: str | Path) -> bool:
    return os.access(folder, os.R_OK)

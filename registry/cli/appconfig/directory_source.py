"""Supplies a sidecar from a directory on this host, in place of an agent."""

import threading
from collections.abc import Callable, Sequence
from pathlib import Path

from registry.appconfig.directory import Directory
from registry.appconfig.working_copy import WorkingCopy, local_files_text
from registry.cli.appconfig.source import Missing, Part, Result, Unusable
from registry.errors import FilesError, InvalidInput, NotFound
from registry.runtime.watched_directory import WatchedDirectory
from registry.spelling import closest_name, did_you_mean


class DirectorySource:
    """Implements `Source`. The first call of `get` that waits begins to watch the directory."""

    release = 0
    has_rollouts = False
    can_wait = True

    def __init__(
        self, root: Path, app: str, parts: Sequence[Part], say: Callable[[str], None]
    ) -> None:
        self._root = root
        self._app = app
        self._parts = parts
        self._say = say
        self._directory = WatchedDirectory(root)
        self._copy = WorkingCopy()
        self._remarks: list[str] = []
        self._is_edited = threading.Event()
        self._watcher: threading.Thread | None = None
        self._newest = self._outcome()

    def get(self, wait_s: float = 0) -> Result:
        if wait_s:
            if self._watcher is None:
                self._watcher = threading.Thread(target=self._watch, name="watch", daemon=True)
                self._watcher.start()
            self._is_edited.wait(wait_s)
        self._is_edited.clear()
        if isinstance(newest := self._newest, Unusable):
            raise newest.with_traceback(None)
        return newest

    def _watch(self) -> None:
        try:
            self._directory.watch(self._read_again, threading.Event())
        except FilesError as error:
            self._say(f"edits are no longer followed: {error}")

    def _read_again(self) -> None:
        self._newest = self._outcome()
        self._is_edited.set()

    def _outcome(self) -> Result | Unusable:
        try:
            files = self._directory.scan()
            return self._result(self._copy.read(files, files.with_ignored_files()))
        except NotFound as error:
            return Missing(str(error), "missing")
        except (FilesError, InvalidInput) as error:
            return Unusable(str(error))

    def _result(self, directory: Directory) -> Result:
        app = self._app
        tree = directory.tree
        if not (tree.content_of(app).files or (tree.is_spring and tree.is_claimed(app))):
            hint = did_you_mean(closest_name(app, directory.applications))
            raise NotFound(f"{self._root} has no application {app}{hint}")
        for problem in directory.validate([app]).problems:
            raise InvalidInput("; ".join(problem.errors))
        bodies = tuple(directory.respond(app, part) for part in self._parts)
        unused = directory.warning(app, self._parts[0].get("profile") or ())
        remarks = [local_files_text(directory, app), unused]
        for remark in remarks:
            if remark and remark not in self._remarks:
                self._say(remark)
        self._remarks = remarks
        return Result(bodies)

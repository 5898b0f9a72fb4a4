"""The task of a `-dev` agent that releases each edit of its `release_dir`.

Each edit becomes an ordinary release without a rollout, so every kind of client gets it. A thread
keeps the parsed files, and the release has only the applications whose files have changed. The
files are the user's own, so that thread needs no sandbox.
"""

import asyncio
import logging
import threading
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS
from registry.api_objects.release_plans import StoppedObject
from registry.appconfig.directory import Directory
from registry.appconfig.files.profile_selection import Content
from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.appconfig.files.tree import ANY
from registry.appconfig.uploads import Upload, pack
from registry.appconfig.validation import validate_shared_files
from registry.appconfig.working_copy import WorkingCopy, local_files_text
from registry.errors import FilesError, InvalidInput
from registry.features.appconfig.plan.attempt import Attempt, Conflict
from registry.features.appconfig.plan.leader_step import prepare_release
from registry.features.appconfig.plan.release_splitter import ChunkSender
from registry.features.appconfig.proposal import Plan, Proposal
from registry.features.appconfig.serve.directory_start import (
    REPOSITORY,
    WAIT_S_MAX,
    AwaitDirectoryCall,
)
from registry.features.appconfig.store.apply_release import MOVED, ApplyRelease
from registry.runtime.watched_directory import WatchedDirectory
from registry.server.extensions import ServerParts
from registry.state.base import ReadOptions, Refused
from registry.values.findings import Finding
from registry.values.text.quote import first_few

logger = logging.getLogger("registry.server")

_NAMES_MAX: Final = 5


class _Error(NamedTuple):
    """Why an edit is not served."""

    text: str
    app: str = ""  # empty unless it concerns exactly one application


class _Version(NamedTuple):
    """The directory at one time."""

    directory: Directory
    contents: dict[str, Content]  # by application
    local_errors: list[_Error]


def _only_reader(path: str, contents: dict[str, Content]) -> str:
    """Return the application that has this file, or "" if several share it."""
    apps = [
        app for app, content in contents.items() if any(it.path == path for it in content.files)
    ]
    return apps[0] if len(apps) == 1 and ANY not in apps[0] else ""


def _stop_error(stop: StoppedObject) -> _Error:
    app = stop.application
    return _Error(f"{app}: {stop.reason}", "" if ANY in app else app)


class ServedDirectory:
    """Serves one directory, and knows which of its edits are not served."""

    def __init__(self, server: ServerParts, sender: ChunkSender, root: Path) -> None:
        self._server = server
        self._sender = sender
        self._root = root
        self._released: _Version | None = None
        self._stopped: set[str] = set()  # the applications that the last release has left out
        self._errors: list[_Error] = []
        self._stop_errors: list[_Error] = []
        self._remarks: list[str] = []
        self._changed: list[str] = []  # the files of the last release
        self._has_started = asyncio.Event()

    async def await_start(self, _: AwaitDirectoryCall) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._has_started.wait(), WAIT_S_MAX)

    async def findings(self, _: object) -> list[Finding]:
        return [
            Finding(
                severity="warning",
                text=f"An edit of {self._root} is not served: {error.text}",
                remedy="Correct the file and save it. Until then, programs keep their values.",
                service=error.app,
            )
            for error in self._errors
        ]

    async def run(self) -> None:
        """Release the directory now and after each edit, until cancelled."""
        loop = asyncio.get_running_loop()
        watched = WatchedDirectory(self._root)
        copy = WorkingCopy(keeps_local_files=True)
        versions = asyncio.Queue[_Version | str]()
        stop = threading.Event()

        def read() -> None:
            loop.call_soon_threadsafe(versions.put_nowait, self._read(watched, copy))

        self._released = None
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._release_newest(versions))
                await asyncio.to_thread(read)
                await asyncio.to_thread(watched.watch, read, stop)
        finally:
            stop.set()

    def _read(self, watched: WatchedDirectory, copy: WorkingCopy) -> _Version | str:
        """Return the directory without its approval policies, or its error. It blocks."""
        try:
            files = watched.scan()
            reads_ignored = self._server.settings.reads_ignored_files
            directory = copy.read(files, files.with_ignored_files() if reads_ignored else None)
            validate_shared_files(directory.tree)
        except (FilesError, InvalidInput) as error:
            return str(error)
        policies: dict[str, tuple[RolloutStrategy, tuple[str, ...]]] = {
            app: (strategy, ()) for app, (strategy, _) in directory.tree.policies.items()
        }
        directory = replace(directory, tree=replace(directory.tree, policies=policies))
        contents = {app: directory.tree.content_of(app) for app in directory.applications}
        errors = [
            _Error(text, _only_reader(path, contents)) for path, text in copy.local_errors.items()
        ]
        return _Version(directory, contents, errors)

    async def _release_newest(self, versions: asyncio.Queue[_Version | str]) -> None:
        while True:
            version = await versions.get()
            while not versions.empty():
                version = versions.get_nowait()
            try:
                errors = (
                    [_Error(version)] if isinstance(version, str) else await self._release(version)
                )
            except (InvalidInput, Conflict) as error:
                errors = [_Error(str(error))]
            for text in (each.text for each in errors if each not in self._errors):
                logger.error("an edit is not served: %s", text)
            if self._errors and not errors:
                logger.info("the directory has no more errors: path=%s", self._root)
            self._errors = errors
            self._has_started.set()

    async def _release(self, version: _Version) -> list[_Error]:
        """Release what has changed, and return all errors that the directory has now."""
        directory = version.directory
        if not (self._released and self._released.directory.tree == directory.tree):
            plan = await self._propose(directory, self._only(version))
            self._released = version
            self._stopped = {stop.application for stop in plan.stopped}
            self._stop_errors = list(map(_stop_error, plan.stopped))
            self._log(directory, plan)
        return [*self._stop_errors, *version.local_errors]

    def _only(self, version: _Version) -> tuple[str, ...]:
        """Return the applications to release, or none if that needs the whole directory."""
        old = self._released
        new = version.contents
        claims = version.directory.tree.claims
        # A claim such as `*` has names without a revision, which only a whole release reaches.
        if not (old and old.directory.tree.claims == claims == tuple(new)):
            return ()
        apps = self._stopped.union(app for app in new if new[app] != old.contents.get(app))
        return tuple(sorted(apps)) if all(app in new and new[app].files for app in apps) else ()

    async def _propose(self, directory: Directory, only: tuple[str, ...]) -> Plan:
        """Make the release. Raises `InvalidInput` or `Conflict` if it is refused."""
        state = self._server.state
        proposal = Proposal(
            repository=REPOSITORY,
            upload=pack(Upload({}, {})),
            only=only,
            prunes=True,
            takes_over=True,
            is_immediate=True,
        )
        command = ApplyRelease(proposal=proposal, message="Saved files")
        attempt_on = partial(Attempt, proposal, tenant=REPOSITORY, permissions=ALL_PERMISSIONS)
        while True:
            await state.read_barrier(ReadOptions())
            with closing(state.machine.snapshot()) as snapshot:
                attempt = attempt_on(snapshot, is_dry_run=False, directory=directory)
                result = await prepare_release(self._server, attempt, command)
            if isinstance(result, ApplyRelease):
                async with self._sender.sent(attempt.chunks):
                    result = await state.propose(result)
            if not isinstance(result, Refused):
                return attempt.plan
            if result != MOVED:  # otherwise a `release set` has come in between
                raise Conflict(result.reason)

    def _log(self, directory: Directory, plan: Plan) -> None:
        changed = [file.path for file in plan.files if file.action]
        # If this agent's log is one of the whole files, a line for each change would never end.
        if changed and (changed != self._changed or changed[0] in directory.tree.parsed):
            logger.info("read the directory: changed=%s", first_few(changed, _NAMES_MAX))
        self._changed = changed
        remarks = [local_files_text(directory), *plan.warnings]
        for remark in remarks:
            if remark and remark not in self._remarks:
                logger.log(
                    logging.WARNING if remark in plan.warnings else logging.INFO, "%s", remark
                )
        self._remarks = remarks

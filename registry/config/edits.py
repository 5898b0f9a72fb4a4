"""Notices edits of the configuration files.

The versions of the files are compared every few seconds, which works on any host and file system.
Notifications from the operating system only make it faster. They may be missing, as for a file that
is mounted alone into a container, or unavailable, as on a host at its limits for inotify.
"""

import asyncio
import logging
import threading
from collections.abc import AsyncGenerator, Callable, Collection, Sequence
from contextlib import suppress
from pathlib import Path

from registry.config.watched_paths import FileVersion, WatchedPaths, file_versions, watched_paths

logger = logging.getLogger("registry.agent")

#: Pause between two comparisons of the files' versions, and between attempts to get notifications.
COMPARE_S = 2.0

#: An edit is reported once this time has passed without a further change. It is also how often
#: watchfiles polls its list of changes from the operating system, even in an idle agent.
STEP_MS = 150

#: If changes do not stop, watchfiles reports them after this time.
DEBOUNCE_MS = 200

#: If changes do not stop, a comparison reports them after this many steps.
_DEBOUNCE_STEPS_MAX = 4


async def edits(
    paths: Sequence[str], suffixes: Callable[[], Collection[str]], any_suffix: Sequence[str] = ()
) -> AsyncGenerator[set[str]]:
    """Watch files and directories, and yield the names of the changed files after each edit.

    In a directory of `paths`, only files with one of the current `suffixes()` count. In a directory
    of `any_suffix`, all files count. No edit is missed once iteration has begun.
    """

    def versions() -> set[FileVersion]:
        found = [file_versions(path, suffixes()) for path in paths]
        return set[FileVersion]().union(*found, *map(file_versions, any_suffix))

    def to_watch() -> WatchedPaths:
        return watched_paths(paths, suffixes(), any_suffix)

    known = versions()
    notifications = _Notifications(to_watch, suffixes)
    threading.Thread(target=notifications.run, name="configuration-files", daemon=True).start()
    try:
        while True:
            notified = await notifications.take(COMPARE_S)
            current = await asyncio.to_thread(versions)
            if not notified and current != known:
                current = await _debounced(current, versions)
                notifications.renew()  # it may be watching a directory that was moved away
            # A notified file counts even with its old version, because timestamps can be coarse.
            changed = notified | {Path(path) for path, *_ in known ^ current}
            known = current
            if changed:
                yield {path.name for path in changed}
    finally:
        notifications.stop()


async def _debounced(
    current: set[FileVersion], versions: Callable[[], set[FileVersion]]
) -> set[FileVersion]:
    """Return the versions once they stop changing, so that no half-written file is applied."""
    for _ in range(_DEBOUNCE_STEPS_MAX):
        await asyncio.sleep(STEP_MS / 1000)
        before = current
        current = await asyncio.to_thread(versions)
        if current == before:
            break
    return current


class _Notifications:
    """Passes notifications from a thread that runs watchfiles to the event loop.

    We avoid `watchfiles.awatch`, because it loads 1.3 MiB of anyio and delays the process's exit.
    """

    def __init__(
        self, to_watch: Callable[[], WatchedPaths], suffixes: Callable[[], Collection[str]]
    ) -> None:
        self._to_watch = to_watch
        self._suffixes = suffixes
        self._loop = asyncio.get_running_loop()
        self._arrived = asyncio.Event()
        self._paths: set[Path] = set()
        self._stopped = threading.Event()
        self._watched: WatchedPaths | None = None
        self._may_be_outdated = False
        self._has_begun = False
        self._has_warned = False

    async def take(self, timeout_s: float) -> set[Path]:
        """Return the notified paths; none after the timeout, or if some may have been missed."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._arrived.wait()
        self._arrived.clear()
        paths, self._paths = self._paths, set()
        return paths

    def renew(self) -> None:
        """Make the thread resolve the paths again, and watch what they lead to now."""
        self._may_be_outdated = True

    def stop(self) -> None:
        self._stopped.set()

    def _add(self, paths: set[Path]) -> None:
        self._paths |= paths
        self._arrived.set()

    # In the thread

    def run(self) -> None:
        """Watch until `stop` is called, and begin again after each failure."""
        while not self._stopped.is_set():
            self._has_begun = False
            try:
                self._watch()
            except Exception as error:  # watchfiles raises many types, depending on the platform
                # A name that is not UTF-8 ends a running watch, but the next watch works.
                if self._has_begun or "Unable to decode path" in str(error):
                    logger.debug('file notifications were interrupted: error="%s"', error)
                else:
                    self._warn(error)
                    self._stopped.wait(COMPARE_S)

    def _watch(self) -> None:
        """Report notifications until other paths must be watched."""
        from watchfiles import watch  # imported here, so that the agent opens its ports sooner

        watched = self._to_watch()
        self._watched = watched
        try:
            for changes in watch(
                *watched.places,
                watch_filter=lambda _, name: watched.includes(Path(name), self._suffixes()),
                debounce=DEBOUNCE_MS,
                step=STEP_MS,
                stop_event=self,
                rust_timeout=0,
                recursive=False,
            ):
                paths = {Path(name) for _, name in changes}
                self._report(paths)
                # A directory that was replaced needs a new watch, and a link may lead elsewhere.
                if not paths.isdisjoint(watched.places) or self._to_watch() != watched:
                    return
        except FileNotFoundError:
            if self._to_watch() == watched:  # otherwise a directory was removed a moment ago
                raise

    def _warn(self, error: Exception) -> None:
        if not self._has_warned:
            self._has_warned = True
            logger.warning(
                'file notifications are unavailable, so edits are noticed every %g s: error="%s"',
                COMPARE_S,
                error,
            )

    def is_set(self) -> bool:
        """Return whether watchfiles should stop; this object is its `stop_event`.

        The first call proves that watching has begun, so it asks for a comparison, which finds the
        edits made until then.
        """
        if not self._has_begun:
            self._has_begun = True
            self._report(set())
        if self._may_be_outdated:
            self._may_be_outdated = False
            if self._to_watch() != self._watched:
                return True
        return self._stopped.is_set()

    def _report(self, paths: set[Path]) -> None:
        with suppress(RuntimeError):  # the event loop is closed
            self._loop.call_soon_threadsafe(self._add, paths)

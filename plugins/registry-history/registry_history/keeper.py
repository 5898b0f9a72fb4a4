"""The history of a running agent: opens the file, records changes, deletes old versions."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from functools import partial
from weakref import WeakKeyDictionary

from registry.hooks import Change, PluginContext

from .settings import HistorySettings
from .store import HistoryStore

FILE_NAME = "history.db"

PRUNE_INTERVAL_S = 3600.0


class Keeper:
    """The history of one agent. Use it only on the plugin's event loop.

    File access blocks that loop. This is acceptable because only this plugin uses it, and every
    read is limited in size.
    """

    def __init__(self) -> None:
        self.context: PluginContext | None = None
        self.store: HistoryStore | None = None
        self._error: Exception | None = None
        self._opened = asyncio.Event()

    def open(self, context: PluginContext) -> None:
        """Open the history file.

        Raises `OSError` or `sqlite3.Error`. Does nothing on a client agent.
        """
        self.context, self._error = context, None
        if not context.is_server:
            return
        settings: HistorySettings = context.settings
        try:
            self.store = HistoryStore(
                context.data_dir / FILE_NAME,
                versions_max=settings.versions_max,
                age_ms_max=settings.age_ms_max,
            )
        except Exception as error:
            self._error = error
            raise
        finally:
            self._opened.set()
        context.tasks.supervise(partial(self._prune_regularly, self.store), name="prune history")

    def settings_changed(self, settings: HistorySettings) -> None:
        if self.store is not None:
            self.store.versions_max = settings.versions_max
            self.store.age_ms_max = settings.age_ms_max
            self.store.prune(_now_ms())

    def close(self) -> None:
        store, self.store = self.store, None
        self._opened.clear()
        if store is not None:
            store.close()

    async def deliver(self, changes: Sequence[Change]) -> None:
        """Record changes. They can arrive before the plugin has started, and then wait for it."""
        await self._opened.wait()
        if self.store is None:
            raise RuntimeError(f"there is no history: {self._error}")
        self.store.apply(changes)

    async def _prune_regularly(self, store: HistoryStore) -> None:
        while self.store is store:
            store.prune(_now_ms())
            await asyncio.sleep(PRUNE_INTERVAL_S)


#: The plugin has one event loop per agent; several agents may share a process.
_keepers: WeakKeyDictionary[asyncio.AbstractEventLoop, Keeper] = WeakKeyDictionary()


def keeper() -> Keeper:
    """Return the keeper of the agent that uses the running event loop."""
    return _keepers.setdefault(asyncio.get_running_loop(), Keeper())


def _now_ms() -> int:
    return time.time_ns() // 1_000_000

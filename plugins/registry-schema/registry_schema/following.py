"""The current schemas, from the settings and from the KV store, which is watched for changes."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from registry.hooks import KvWrite, PluginContext, WriteRefused
from registry.plugin_api import Entry

from .schema import NoSchema, Schema
from .settings import Settings
from .table import Table, read_schema

#: How long a write waits until the schemas are loaded; shorter than the time limit of a validator.
LOADING_S = 1.5


class WriteValidator:
    """Validates writes against the current schemas. Use it only on the plugin's event loop.

    After the plugin has stopped, the last schemas stay in force: the server still takes writes.
    """

    def __init__(self) -> None:
        self._table: Table | None = None
        self._loaded = asyncio.Event()
        self._following: asyncio.Task[Any] | None = None

    def begin(self, context: PluginContext) -> None:
        """Apply the current settings. Writes wait until the schemas in the KV store are loaded."""
        self._stop_watching()
        settings: Settings = context.settings
        configured = settings.schemas()
        if settings.keys and context.is_server:  # only servers validate
            self._table = None
            self._loaded.clear()
            self._following = context.tasks.supervise(
                partial(self._follow, context, configured, settings.keys), name="schemas"
            )
        else:
            self._set_table(Table(configured, {}, ""))

    def _stop_watching(self) -> None:
        if self._following is not None:
            self._following.cancel()
            self._following = None

    def _set_table(self, table: Table) -> None:
        self._table = table
        self._loaded.set()

    async def validate(self, writes: Sequence[KvWrite]) -> None:
        """Raise `WriteRefused` if a value is invalid, or the schemas do not load in time."""
        if self._table is None:
            try:
                async with asyncio.timeout(LOADING_S):
                    await self._loaded.wait()
            except TimeoutError:
                raise WriteRefused("the schemas are not loaded yet; try again", 403) from None
        assert self._table is not None
        for write in writes:
            self._table.validate(write)

    async def _follow(
        self, context: PluginContext, configured: Mapping[str, Schema], keys: str
    ) -> None:
        async for entries in context.api.kv.list(keys).watch():
            self._set_table(Table(configured, _schemas(context, entries, keys), keys))


def _schemas(
    context: PluginContext, entries: Sequence[Entry], keys: str
) -> dict[str, Schema | None]:
    stored: dict[str, Schema | None] = {}
    for entry in entries:
        key, value = entry.key, entry.value
        if key == keys and not value:
            continue  # an empty value for the folder itself
        try:
            stored[key.removeprefix(keys)] = read_schema(value)
        except NoSchema as error:
            # This value is older than the plugin. Writes below its prefix are rejected until it is
            # replaced by a schema or deleted.
            context.logger.warning("not a schema key=%s reason=%s", key, error)
            stored[key.removeprefix(keys)] = None
    return stored

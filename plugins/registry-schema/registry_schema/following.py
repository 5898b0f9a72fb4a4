"""The current schemas, from the settings and from the KV store, which is watched for changes."""

from __future__ import annotations

import asyncio
import base64
from collections.abc import Mapping, Sequence
from typing import Any

import httpx

from registry.client import key_path, retry_pause_s
from registry.errors import PermissionDenied, RegistryError
from registry.hooks import KvWrite, PluginContext, WriteRefused

from .schema import NoSchema, Schema
from .settings import Settings
from .table import Table, read_schema

#: How long a write waits until the schemas are loaded; shorter than the time limit of a validator.
LOADING_S = 1.5

#: How long one request waits for a change of the schemas.
WAIT = "5m"


class WriteValidator:
    """Validates writes against the current schemas. Use it only on the plugin's event loop."""

    def __init__(self) -> None:
        self._table: Table | None = None
        self._loaded = asyncio.Event()
        self._following: asyncio.Task[Any] | None = None

    def begin(self, context: PluginContext) -> None:
        """Apply the current settings. Writes wait until the schemas in the KV store are loaded."""
        self._stop_watching()
        settings: Settings = context.settings
        configured = settings.schemas()
        if settings.keys:
            self._table = None
            self._loaded.clear()
            self._following = context.tasks.create_task(
                self._follow(context, configured, settings.keys), name="schemas"
            )
        else:
            self._set_table(Table(configured, {}, ""))

    def end(self) -> None:
        """Stop watching and drop the schemas. The next agent has another event loop."""
        self._stop_watching()
        self._table, self._loaded = None, asyncio.Event()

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
        path = key_path("/v1/kv", keys)
        index, failures = 0, 0
        token = context.settings.token
        headers = {"x-consul-token": token or "anonymous"}
        while True:
            waiting: dict[str, str | int] = {"index": index, "wait": WAIT} if index else {}
            try:
                response = await context.client.get(
                    path, params={"recurse": "", **waiting}, headers=headers
                )
                # Without the right, the list is empty, and every write would pass.
                (await context.rights(token)).validate("key", keys, "read")
                if response.status_code not in (200, 404):
                    raise ValueError(f"status {response.status_code}")
                found = int(response.headers["x-consul-index"])
                entries = response.json() if response.status_code == 200 else []
                stored = _schemas(context, entries, keys)
            except (httpx.HTTPError, LookupError, TypeError, ValueError, RegistryError) as problem:
                if isinstance(problem, PermissionDenied):
                    index = 0
                    context.logger.error("the setting `token` must allow reading keys=%s", keys)
                context.logger.debug("schemas cannot be read error=%s", problem)
                failures += 1
                is_outage = not isinstance(problem, PermissionDenied)
                await asyncio.sleep(retry_pause_s(failures, is_outage=is_outage))
                continue
            failures = 0
            self._set_table(Table(configured, stored, keys))
            # A lower index means that the state was replaced: start without an index.
            index = found if found >= index else 0


def _schemas(
    context: PluginContext, entries: list[dict[str, Any]], keys: str
) -> dict[str, Schema | None]:
    stored: dict[str, Schema | None] = {}
    for entry in entries:
        key = entry["Key"]
        value = base64.b64decode(entry["Value"] or "")
        if key == keys and not value:
            continue  # an empty value for the folder itself
        try:
            stored[key.removeprefix(keys)] = read_schema(value)
        except NoSchema as problem:
            # This value is older than the plugin. Writes below its prefix are rejected until it is
            # replaced by a schema or deleted.
            context.logger.warning("not a schema key=%s reason=%s", key, problem)
            stored[key.removeprefix(keys)] = None
    return stored

"""Implements `api.snapshots` for plugins."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial
from pathlib import Path

import msgspec

from registry.agent.api.actor import Actor
from registry.agent.snapshot_file import inspect_archive, keys_error, save_archive, write_archive
from registry.calls.base import decode
from registry.errors import Corrupt
from registry.plugin_api import SnapshotInfo
from registry.runtime.background import in_background
from registry.server.secrets.calls import NeededKey
from registry.state.backup.rows import BadRow
from registry.storage.reserve import validate_room


class AgentSnapshots(msgspec.Struct, frozen=True):
    """Implements `registry.plugin_api.Snapshots`."""

    _actor: Actor

    @property
    def _data_dir(self) -> Path | None:
        config = self._actor.agent.config
        return Path(config.data_dir) if config.data_dir and not config.dev_mode else None

    async def save(self) -> AsyncGenerator[bytes]:
        self._actor.reaches("path", "/v1/snapshot")
        self._actor.require("acl", "", "write")
        writer = partial(write_archive, data_dir=self._data_dir)
        saved = await self._actor.run(lambda: save_archive(self._actor.target(), writer))
        async with aclosing(saved.value) as parts:
            async for part in parts:
                yield part

    async def validate_room(self, directory: Path, size_bytes: int) -> None:
        await asyncio.to_thread(validate_room, directory, size_bytes, self._data_dir)

    async def verify(self, path: Path, *, restore: bool = False) -> SnapshotInfo:
        try:
            return await in_background(
                lambda throttle: inspect_archive(
                    path, throttle, restore=restore, data_dir=self._data_dir
                )
            )
        except BadRow as error:
            raise Corrupt(f"the snapshot cannot be restored: {error}") from error

    async def keys_error(self, snapshot: SnapshotInfo) -> str:
        self._actor.reaches("path", "/v1/snapshot")
        self._actor.require("acl", "", "write")
        needed = decode(snapshot.needed_keys, list[NeededKey])
        return await self._actor.run(lambda: keys_error(self._actor.target(), needed))

"""Loads the engine's snapshot into a server that is blank, or needs entries that were trimmed."""

import logging
from collections.abc import Awaitable, Callable

from registry.errors import Corrupt, StorageError
from registry.raft.messages import SnapshotMeta
from registry.raft.shell.engine.connection import LogConnection
from registry.raft.shell.engine.snapshots.items import Manifest, download, is_usable, read_manifest
from registry.raft.shell.parts import ShellParts

logger = logging.getLogger("registry.raft")

#: Installs a snapshot that is complete on the local disk, if the server still needs it.
Install = Callable[[SnapshotMeta], Awaitable[None]]


class SnapshotLoader:
    """Loads snapshots for one server. Its calls raise `EngineUnavailable`, with the reason."""

    def __init__(self, parts: ShellParts, install: Install) -> None:
        self._parts = parts
        self._install = install
        self._damaged: Manifest | None = None  # remembered, so that it is not downloaded again

    async def find(self, engine: LogConnection) -> Manifest:
        """Return the manifest of a snapshot from which the engine's log continues."""
        manifest = await read_manifest(engine)
        if manifest is None or not await is_usable(engine, manifest):
            raise engine.error(
                "it has no complete snapshot; a leader stores one, so start a server that still "
                "has its data, or restore the database from a backup"
            )
        return manifest

    async def load(self, engine: LogConnection, manifest: Manifest) -> None:
        """Download the snapshot, and replace the local state and log with it."""
        meta = manifest.meta
        if manifest != self._damaged:
            logger.info("loading a snapshot from the log engine; index=%d", meta.index)
            try:
                await download(engine, self._parts, manifest)
                return await self._install(meta)
            except Corrupt:
                self._damaged = manifest
            except StorageError as error:
                raise engine.error(f"this server cannot store its snapshot: {error}") from error
        raise engine.error(
            f"its snapshot {meta.id} is corrupt; start a server that still has its data, or "
            "restore the database from a backup"
        )

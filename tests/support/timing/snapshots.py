"""Delays the snapshots that servers in this process send to each other."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from registry.raft.messages import SnapshotMeta
from registry.raft.shell.leader_snapshots import LeaderSnapshots


@contextmanager
def delayed_snapshots() -> Iterator[asyncio.Event]:
    """Make transfers wait until the block ends. The event is set when the first one waits.

    A test must not drop a transfer: the core asks once, and then waits for the result.
    """
    wanted = asyncio.Event()
    released = asyncio.Event()
    write = LeaderSnapshots._recent_snapshot

    async def write_later(snapshots: LeaderSnapshots) -> SnapshotMeta:
        wanted.set()
        await released.wait()
        return await write(snapshots)

    try:
        with patch.object(LeaderSnapshots, "_recent_snapshot", write_later):
            yield wanted
    finally:
        released.set()

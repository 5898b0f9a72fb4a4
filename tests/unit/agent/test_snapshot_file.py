"""Saving a snapshot file."""

import asyncio
import io
import threading
from unittest.mock import Mock

from registry.agent.caller import Caller
from registry.agent.snapshot_file import save_archive
from registry.calls.dumps import DumpCall
from registry.runtime.background import WORKERS, in_background
from registry.state.backup.dump import StateDump
from registry.testing.api_server import make_facade
from registry.testing.consensus import InstantBackend
from support.timing.waiting import until


async def test_the_dump_is_closed_if_the_caller_is_cancelled_before_a_thread_is_free() -> None:
    backend = InstantBackend()
    close = Mock()
    may_end = threading.Event()
    backend.answers[DumpCall] = opened = Mock(return_value=StateDump(1, 1, iter(()), close))
    async with asyncio.TaskGroup() as group:
        for _ in range(WORKERS):
            group.create_task(in_background(lambda _: may_end.wait(20)))
        saving = group.create_task(save_archive(Caller.of(make_facade(backend=backend), "")))
        await until(lambda: opened.called)
        saving.cancel()
        await asyncio.wait([saving])
        may_end.set()
    close.assert_called_once()


async def test_a_file_that_nobody_begins_to_read_is_closed() -> None:
    """As when a client disconnects, or a plugin is cancelled while the result changes threads."""
    backend = InstantBackend()
    file = io.BytesIO(b"archive")
    backend.answers[DumpCall] = Mock(return_value=StateDump(1, 1, iter(()), Mock()))
    await save_archive(Caller.of(make_facade(backend=backend), ""), lambda *_: file)
    assert file.closed

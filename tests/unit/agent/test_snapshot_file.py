"""Saving a snapshot file."""

from __future__ import annotations

import asyncio
import threading
from unittest.mock import Mock

from registry.agent.snapshot_file import save_archive
from registry.calls.dumps import DumpCall
from registry.runtime.background import WORKERS, in_background
from registry.state.backup.dump import StateDump
from registry.testing.consensus import InstantBackend
from support.timing.waiting import until


async def test_the_dump_is_closed_if_the_caller_is_cancelled_before_a_thread_is_free() -> None:
    backend, close, may_end = InstantBackend(), Mock(), threading.Event()
    backend.answers[DumpCall] = opened = Mock(return_value=StateDump(1, 1, iter(()), close))
    async with asyncio.TaskGroup() as group:
        for _ in range(WORKERS):
            group.create_task(in_background(lambda _: may_end.wait(20)))
        saving = group.create_task(save_archive(backend))
        await until(lambda: opened.called)
        saving.cancel()
        await asyncio.wait([saving])
        may_end.set()
    close.assert_called_once()

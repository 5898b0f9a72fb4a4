"""An accepted gossip connection ends with its pool."""

import asyncio
from unittest.mock import Mock

from registry.membership.shell.live_core import LiveCore
from registry.membership.shell.streams import Streams


async def test_a_connection_is_closed_if_the_pool_ends_before_its_task_has_started() -> None:
    live = LiveCore(Mock(label="lan"))
    writer = Mock()
    async with asyncio.TaskGroup() as live.group:
        Streams(live)._accept(Mock(peer=("127.0.0.1", 1)), asyncio.StreamReader(), writer)
        live.end_tasks()
    writer.transport.abort.assert_called_once()

"""The ids of the user events that watches have handled. They survive a restart.

Other members send their stored events to an agent that joins. Gossip alone cannot tell which of
them this agent has seen: gossip's event clock is forgotten at a leave, and is written to disk with
a delay.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Iterable
from pathlib import Path

from registry.runtime.private_files import replace_private_file
from registry.runtime.tasks import wait_despite_cancellation

logger = logging.getLogger("registry.agent")

#: Most ids to remember: twice the length of gossip's event buffer.
IDS_MAX = 1024


class HandledEvents:
    """The ids of the most recently handled events, stored in the data directory if there is one."""

    def __init__(self, data_dir: Path | None) -> None:
        self._path = data_dir and data_dir / "handled-events"
        self._writing = asyncio.Lock()
        self.ids: deque[str] = deque(maxlen=IDS_MAX)
        try:
            if self._path is not None and self._path.exists():
                self.ids.extend(self._path.read_text(errors="replace").split())
        except OSError as error:
            logger.error("cannot read which events were handled: error=%s", error)

    async def add(self, ids: Iterable[str]) -> None:
        """Record events as handled. Call it before their handler, which may restart this agent."""
        async with self._writing:
            known = set(self.ids)
            new = [each for each in ids if each not in known]
            self.ids.extend(new)
            if self._path is None or not new:
                return
            content = "\n".join(self.ids).encode()
            loop = asyncio.get_running_loop()
            try:
                await wait_despite_cancellation(
                    loop.run_in_executor(None, replace_private_file, self._path, content)
                )
            except OSError as error:
                logger.error("cannot store which events were handled: error=%s", error)

"""Lets a cluster continue above the indexes that its agents have seen in a former cluster.

Each agent reports its highest such index. Any member of the gossip pool could lie, and a rise wakes
every watch. So the leader limits both the index and the number of rises.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Final

from registry.server.host import ReplicatedState
from registry.state.cluster import FORMER_INDEX_MAX, PassFormerIndex

#: Reports in random order cause about ln(n) rises for n agents, which is 9 for 5,000.
RISES_MAX: Final = 32


@dataclass(eq=False)
class FormerIndexes:
    state: ReplicatedState
    #: Since the start of this server.
    _rises: int = 0
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def note(self, index: int) -> None:
        """Return once each answer has a higher index, unless the report is beyond the limits."""
        if not self._needs_rise(index):
            return
        async with self._lock:  # one rise usually covers most of the reports that wait here
            if self._needs_rise(index):
                self._rises += 1
                await self.state.propose(PassFormerIndex(index=index))

    def _needs_rise(self, index: int) -> bool:
        floor = self.state.machine.index_floor
        return floor <= index <= FORMER_INDEX_MAX and self._rises < RISES_MAX

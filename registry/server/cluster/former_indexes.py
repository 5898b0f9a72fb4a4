"""Keeps indexes rising for clients after all servers were replaced and lost their data.

A blocking read with an index of the old cluster would miss changes until the new cluster reaches
that index. So each agent reports the highest index that it has seen, and the leader jumps above it.
Any gossip member could lie, and a jump wakes every watch, so the leader limits both the index and
the number of jumps.
"""

import asyncio
from dataclasses import dataclass, field
from typing import Final

from registry.server.host import ReplicatedState
from registry.state.cluster import FORMER_INDEX_MAX, PassFormerIndex

#: The leader raises the cluster's index at most this many times. If n agents report their indexes
#: in random order, about ln(n) rises are needed: 9 for 5,000 agents.
RISES_MAX: Final = 32


@dataclass(eq=False)
class FormerIndexes:
    state: ReplicatedState
    #: The number of index jumps since this server started.
    _rises: int = 0
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def note(self, index: int) -> None:
        """Raise the cluster's index above `index`, unless that would exceed the limits."""
        if not self._needs_rise(index):
            return
        async with self._lock:  # one rise usually covers most of the reports that wait here
            if self._needs_rise(index):
                self._rises += 1
                await self.state.propose(PassFormerIndex(index=index))

    def _needs_rise(self, index: int) -> bool:
        floor = self.state.machine.index_floor
        return floor <= index <= FORMER_INDEX_MAX and self._rises < RISES_MAX

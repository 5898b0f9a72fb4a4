"""At the same index, all servers apply the same entry and have the same state.

The servers' own comparison of digests is no part of this check, but must not contradict it.
"""

import logging
from collections.abc import Sequence

from registry.raft.messages import Entry
from simulation.checks.base import Check
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster


class Replicas(Check):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._entries: dict[int, Entry] = {}
        self._hashes: dict[int, int] = {}

    def applied(self, server: Agent, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if (first := self._entries.setdefault(entry.index, entry)) != entry:
                self.cluster.fail("equal entries", f"{server.name} applied {entry}, not {first}")
        index = entries[-1].index
        state_hash = server.store.state_hash
        self.cluster.scheduler.counts["states compared"] += index in self._hashes
        if self._hashes.setdefault(index, state_hash) != state_hash:
            self.cluster.fail("equal state", f"{server.name} differs at index {index}")

    def logged(self, host: str, record: logging.LogRecord) -> None:
        if record.name == "registry.server.digests" and not self.cluster.has_planted_difference:
            self.cluster.fail("false difference", f"{host} logs {record.getMessage()}")

    async def verify(self) -> None:
        leader = self.cluster.leader()
        if leader and any(each.status == "equal" for each in leader.server.comparer.verdicts()):
            self.cluster.note("digests compared")

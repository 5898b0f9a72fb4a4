"""The voters change one at a time, and never below one."""

from __future__ import annotations

from collections.abc import Sequence

from registry.raft.membership import decode_configuration, voter_ids
from registry.raft.messages import Entry, EntryKind
from simulation.checks.base import Check
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster


class Voters(Check):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._index = 0
        self._voters: set[str] = set()

    def applied(self, server: Agent, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if entry.kind is EntryKind.CONFIGURATION and entry.index > self._index:
                before, after = self._voters, set(voter_ids(decode_configuration(entry)))
                self._index, self._voters = entry.index, after
                if not after or (before and len(before ^ after) > 1):
                    self.cluster.fail("voters", f"from {sorted(before)} to {sorted(after)}")
                if before - after:
                    self.cluster.note("voter removed")

"""The voters change one at a time, and are never fewer than the rules allow (R-63).

`min_quorum` binds only autopilot: an operator, or a server that leaves, may go below it.
"""

from collections.abc import Sequence

from registry.raft.membership import ConfigChange, Remove, Seal, decode_configuration, voter_ids
from registry.raft.messages import Entry, EntryKind
from registry.server.cluster.autopilot import min_quorum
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
                before = self._voters
                after = set(voter_ids(decode_configuration(entry)))
                self._index = entry.index
                self._voters = after
                is_new = not before or (self.cluster.has_lost_all_servers and not before & after)
                if not after or (not is_new and len(before ^ after) > 1):
                    self.cluster.fail("voters", f"from {sorted(before)} to {sorted(after)}")
                if before - after:
                    self.cluster.note("voter removed")

    def decided(self, leader: Agent, change: ConfigChange | Seal) -> None:
        if isinstance(change, Remove):
            self._validate_dead(leader, change.id)

    def pruned(self, leader: Agent, server_id: str) -> None:
        self._validate_dead(leader, server_id)
        if server_id in (voters := voter_ids(leader.driver.configuration)):
            self.cluster.note("voter pruned", server_id)
            # One of two voters is no minority.
            if len(voters) <= max(2, self._min_quorum(leader)):
                self.cluster.fail("voters", f"autopilot removes one of only {len(voters)}")

    def _min_quorum(self, leader: Agent) -> int:
        return min_quorum(0, leader.driver.configuration, leader.server.members.servers())

    def _validate_dead(self, leader: Agent, server_id: str) -> None:
        if server_id in voter_ids(leader.driver.configuration) and leader.sees_alive(server_id):
            self.cluster.fail("voters", f"{leader.name} removes the live voter {server_id} unasked")

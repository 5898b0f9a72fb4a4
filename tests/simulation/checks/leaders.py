"""A term has at most one leader, which has all entries that earlier terms ever commit."""

from collections.abc import Sequence

from registry.raft.messages import Entry
from registry.raft.ready import RaftRole, RoleChange
from simulation.checks.base import Check
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.consensus import is_on_raft


class Leaders(Check):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._leaders: dict[int, tuple[str, int]] = {}  # term -> name, last index at the election
        self._highest = 0, 0  # the highest applied index, and a term by which it was committed

    def role_changed(self, server: Agent, change: RoleChange) -> None:
        if change.role is not RaftRole.LEADER:
            return
        engine = server.driver.configuration.log_generation.engine or "raft"
        self.cluster.note(f"leader on {engine}", f"{server.name} term={change.term}")
        if change.term in self._leaders:
            other = self._leaders[change.term][0]
            self.cluster.fail("one leader", f"{other} and {server.name} lead term {change.term}")
        self._leaders[change.term] = server.name, server.driver.last_index
        self._validate_complete()
        self.cluster.stirred.set()  # an old leader may not know yet

    def applied(self, server: Agent, entries: Sequence[Entry]) -> None:
        if entries[-1].index > self._highest[0]:
            # Raft may commit an entry terms later, and the leaders in between need not have it.
            term = server.driver.term if is_on_raft(server.driver) else entries[-1].term
            self._highest = entries[-1].index, term
            self._validate_complete()

    def _validate_complete(self) -> None:
        index, committed_in = self._highest
        for term, (name, last_index) in self._leaders.items():
            if term > committed_in and last_index < index:
                detail = f"{name} began term {term} without entry {index} of term {committed_in}"
                self.cluster.fail("leader completeness", detail)

"""Logs match, positions never go back, and the latest configuration counts (I-3, I-6, I-11)."""

from collections.abc import Sequence

from registry.raft.messages import Entry
from simulation.checks.base import Check
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.consensus import CoreState


class Entries(Check):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        #: Cluster, index and term -> the entry, and the term of the entry before it.
        self._written: dict[tuple[str, int, int], tuple[Entry, int]] = {}

    def appended(self, server: Agent, entries: Sequence[Entry], previous_term: int) -> None:
        """By induction, two logs that share an entry also share all earlier ones."""
        for entry in entries:
            key = (server.driver.cluster_id, entry.index, entry.term)
            found = (entry, previous_term)
            if (first := self._written.setdefault(key, found)) != found:
                self.cluster.fail("log matching", f"{server.name} writes {found}, not {first}")
            previous_term = entry.term

    def stepped(self, server: Agent, before: CoreState, after: CoreState) -> None:
        if (
            after.term < before.term
            or after.commit_index < before.commit_index
            or after.applied_index < before.applied_index
            or (after.is_leader and after.last_index < before.last_index)
        ):
            self.cluster.fail("going back", f"{server.name} goes from {before} to {after}")
        stored = after.stored_configuration
        if stored is not None and stored.index != after.configuration.index:
            self.cluster.fail("latest configuration", f"{server.name} has {after}")

"""The tables of the state keep the rules that they declare.

A state is checked when a server applies its first entries after a start, now and then after that,
and at the end. A stale row stays, so checking after each entry would only cost more time.
"""

from collections.abc import Sequence
from contextlib import closing

from registry.raft.messages import Entry
from simulation.checks.base import Check
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from support.invariants import assert_state

_EVERY_ENTRIES = 500


class Invariants(Check):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._due_index = _EVERY_ENTRIES
        self._checked_stores: dict[Agent, object] = {}

    def applied(self, server: Agent, entries: Sequence[Entry]) -> None:
        index = entries[-1].index
        if index >= self._due_index or self._checked_stores.get(server) is not server.store:
            self._due_index = max(self._due_index, index + _EVERY_ENTRIES)
            self._checked_stores[server] = server.store
            self._check(server)

    async def verify(self) -> None:
        if leader := self.cluster.leader():
            self._check(leader)

    def _check(self, server: Agent) -> None:
        if self.cluster.has_planted_difference:
            return
        try:
            # A snapshot does not set off the faults that are planned for the store's reads.
            with closing(server.store.snapshot()) as state:
                assert_state(state)
        except AssertionError as error:
            self.cluster.fail("invariants", f"{server.name}: {error}")
        self.cluster.scheduler.counts["states checked"] += 1

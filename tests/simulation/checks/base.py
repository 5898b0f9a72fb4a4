"""The events that a check can observe."""

import logging
from collections.abc import Sequence

from registry.raft.membership import ConfigChange, Seal
from registry.raft.messages import AnyMessage, Entry
from registry.raft.ready import RoleChange
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.consensus import CoreState


class Check:
    """Overrides the methods that it needs, and calls `cluster.fail`. It breaks nothing."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def role_changed(self, server: Agent, change: RoleChange) -> None:
        """The server has a new role or a new leader."""

    def sent(self, server: Agent, message: AnyMessage) -> None:
        """The server passes this message to its transport."""

    def appended(self, server: Agent, entries: Sequence[Entry], previous_term: int) -> None:
        """The server has written these entries to its log, after an entry of `previous_term`."""

    def stepped(self, server: Agent, before: CoreState, after: CoreState) -> None:
        """A step has changed the server's core. A restart or a migration begins a new core."""

    def applied(self, server: Agent, entries: Sequence[Entry]) -> None:
        """The server has applied these entries; after a crash, perhaps for the second time."""

    def submitted(self, leader: Agent, data: bytes) -> None:
        """The leader proposes this encoded command."""

    def decided(self, leader: Agent, change: ConfigChange | Seal) -> None:
        """The leader proposes this change. A removal that a caller asked for is not reported."""

    def pruned(self, leader: Agent, server_id: str) -> None:
        """Autopilot starts to remove this server, directly or with a force-leave."""

    def logged(self, host: str, record: logging.LogRecord) -> None:
        """An agent has logged a warning or an error."""

    async def watch(self) -> None:
        """Runs during the faults, and is cancelled after them."""

    async def verify(self) -> None:
        """All faults have ended."""

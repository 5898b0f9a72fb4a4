"""Keeps a command out of the log until all servers have its feature level."""

from __future__ import annotations

from registry.errors import ServerTooOld
from registry.raft.messages import Configuration
from registry.server.cluster.reconcile import LocalServerFacts
from registry.server.consensus import ClusterConsensus
from registry.server.peers.members import (
    Members,
    validate_level,
)
from registry.state.base import Command, WriteCommand
from registry.state.level import RaiseLevel, state_level
from registry.storage.store import Reader
from registry.values.fields.levels import Need
from registry.values.members import Member


class FeatureLevels:
    """Compares the feature level that a command needs with the levels of the servers."""

    def __init__(
        self, consensus: ClusterConsensus, reader: Reader, members: Members, own: LocalServerFacts
    ) -> None:
        self._consensus = consensus
        self._reader = reader
        self._members = members
        self._own = own
        #: A feature level that all servers of a configuration have. Finding it reads the tags of
        #: all members, so it is cached until a server changes.
        self._level_found: tuple[int, Configuration] | None = None
        members.server_changes.subscribe(self._forget)

    def _forget(self, member: Member) -> None:
        self._level_found = None

    async def admit(self, command: Command, need: Need, propose: WriteCommand) -> None:
        """Check that all servers support a command, and raise the state's feature level to match.

        The level of the state is what keeps older servers from joining, from opening the data
        directory, and from restoring a snapshot. So it must rise before the state has anything new.
        """
        self.validate(need)
        if type(command) is not RaiseLevel and state_level(self._reader) < need.level:
            await propose(RaiseLevel(to=need.level))
            self.validate(need)  # an older server may have joined meanwhile

    def validate(self, need: Need) -> None:
        """Raise `ServerTooOld` if this server lacks the needed feature level. The leader also
        checks all other servers."""
        level = need.level
        # Check our own level from the code, not from gossip. A forged tag could otherwise admit a
        # level that no version has, which would stop all servers.
        if level > self._own.feature_level:
            raise ServerTooOld(self._own.node_name, level, need.name)
        # Every server has level 1. Asking gossip would let a forged member block all writes.
        if level <= 1 or not self._consensus.is_leader:
            return
        needs = level, self._consensus.configuration
        if needs != self._level_found:
            servers = needs[1].servers
            members = self._members.servers()
            if state_level(self._reader) >= level:
                # Skip servers that gossip has forgotten. They were checked when the state was
                # raised to this level.
                known = {member.id for member in members}
                servers = tuple(server for server in servers if server.id in known)
            validate_level(need, servers, members)
            self._level_found = needs

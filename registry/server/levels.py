"""Keeps a command out of the log until all servers have its feature level."""

from __future__ import annotations

from registry.raft.messages import Configuration
from registry.server.consensus import ClusterConsensus
from registry.server.members import (
    Members,
    validate_level,
)
from registry.state.level import state_level
from registry.storage.store import Reader
from registry.values.members import Member


class FeatureLevels:
    """Compares the level that a command needs with those that the servers announce."""

    def __init__(self, consensus: ClusterConsensus, reader: Reader, members: Members) -> None:
        self._consensus, self._reader, self._members = consensus, reader, members
        #: A feature level that all servers of a configuration have. Finding it reads the tags of
        #: all members, so it is cached until one of them changes.
        self._level_found: tuple[int, Configuration] | None = None
        members.changes.subscribe(self._forget)

    def _forget(self, member: Member) -> None:
        self._level_found = None

    def validate(self, level: int) -> None:
        """On the leader, raise `ServerTooOld` unless all servers have this level."""
        # Gossip must not decide about the first level: a forged member could prevent each write.
        if level <= 1 or not self._consensus.is_leader:
            return
        needs = level, self._consensus.configuration
        if needs != self._level_found:
            servers, members = needs[1].servers, self._members.servers()
            if state_level(self._reader) >= level:
                # A restart forgets a dead server's tags. It had the level when the state got it.
                known = {member.id for member in members}
                servers = tuple(server for server in servers if server.id in known)
            validate_level(level, servers, members)
            self._level_found = needs

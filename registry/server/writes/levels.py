"""Keeps a command out of the log until the state and all servers have its feature level."""

import asyncio
import logging

from registry.errors import NoLeader, ServerTooOld, UpgradeOpen
from registry.raft.messages import Configuration
from registry.server.cluster.reconcile import LocalServerFacts
from registry.server.consensus import ClusterConsensus
from registry.server.peers.members import Members, validate_level
from registry.server.peers.peers import Peers
from registry.state.base import Command, WriteCommand
from registry.state.cluster import cluster_identity
from registry.state.level import WRITING_LEVEL, RaiseLevel, state_level
from registry.state.machine import StateMachine
from registry.values.fields.levels import Need
from registry.values.members import Member

logger = logging.getLogger("registry.server.leader")

#: How long the leader waits for a server that it asks for its level.
_CONNECT_S = 1.0


class FeatureLevels:
    """Compares the feature level that a command needs with the levels of the state and servers."""

    def __init__(
        self,
        consensus: ClusterConsensus,
        machine: StateMachine,
        members: Members,
        peers: Peers,
        own: LocalServerFacts,
    ) -> None:
        self._consensus = consensus
        self._machine = machine
        self._members = members
        self._peers = peers
        self._own = own
        #: A feature level that all servers of a configuration have. Finding it reads the tags of
        #: all members, so it is cached until a server changes.
        self._level_found: tuple[int, Configuration] | None = None
        #: Whether the cluster is known to have `WRITING_LEVEL`. Its level never falls.
        self.has_writing_level = False
        members.server_changes.subscribe(self._forget)

    def _forget(self, member: Member) -> None:
        self._level_found = None

    @property
    def _is_new(self) -> bool:
        return not cluster_identity(self._machine.reader).id

    @property
    def _is_old(self) -> bool:
        """A new cluster gets its level before its id, so a state without an id is never old."""
        return self._machine.cluster_level < WRITING_LEVEL and not self._is_new

    async def reach_writing_level(self, submit: WriteCommand) -> None:
        """Raise an older cluster to `WRITING_LEVEL`. `submit` proposes without checking levels.

        Raises `NoLeader` while a server of an older version runs, which the new level would stop.
        A server that is down does not count, because it may be lost for good.
        """
        if self.has_writing_level or not self._consensus.is_leader:
            return
        if self._is_old:
            await self._consensus.read_barrier(consistent=False)  # a new leader may be behind
        if self._is_old:
            await self._validate_running_servers()
            await submit(RaiseLevel(to=WRITING_LEVEL))
            text = "raised the feature level, so versions before 0.12 cannot run here: level=%d"
            logger.warning(text, WRITING_LEVEL)
        self.has_writing_level = self._machine.cluster_level >= WRITING_LEVEL

    async def _validate_running_servers(self) -> None:
        ids = [it.id for it in self._consensus.configuration.servers if it.id != self._own.node_id]
        levels = await asyncio.gather(*(self._peers.level_of(it, _CONNECT_S) for it in ids))
        found = zip(ids, levels, strict=True)
        if old := [it for it, level in found if level is not None and level < WRITING_LEVEL]:
            names = ", ".join(sorted(map(self._consensus.name_of, old)))
            raise NoLeader(
                f"a version before 0.12 still runs on {names}; stop it, and start this version "
                "there"
            )

    async def establish(self, propose: WriteCommand) -> None:
        """Store the level that the cluster has without an upgrade, if the state lacks it.

        That is the case in a new cluster, and after the restore of an older snapshot. Call this on
        a leader that has applied its log. Raises `ServerTooOld`.
        """
        level = await self.first_level() if self._is_new else self._machine.cluster_level
        if level > state_level(self._machine.reader):
            await propose(RaiseLevel(to=level))

    async def first_level(self) -> int:
        """Return the level of a new cluster: the highest level that all its servers have.

        After a move from Consul, gossip may still show Consul's tags, so those servers are asked.
        A server that does not answer either counts as having the leader's version.
        """
        own = self._own.feature_level
        known = {each.id: each.feature_level for each in self._members.servers()}
        known.setdefault(self._own.node_id, own)

        async def level_of(server_id: str) -> int:
            return known.get(server_id) or await self._peers.level_of(server_id, _CONNECT_S) or own

        ids = (each.id for each in self._consensus.configuration.servers)
        return min([own, *await asyncio.gather(*map(level_of, ids))])

    async def require_level(self, command: Command, need: Need, propose: WriteCommand) -> None:
        """Raise `ServerTooOld` unless a command with this need may be proposed.

        The level of the state is what keeps older servers from joining, from opening the data
        directory, and from restoring a snapshot. So the state gets nothing above its level.
        """
        reader = self._machine.reader
        self.validate(need)
        if isinstance(command, RaiseLevel) or state_level(reader) >= need.level:
            return
        await self._consensus.read_barrier(consistent=False)  # a new leader may be behind
        await self.establish(propose)
        if state_level(reader) < need.level:
            raise UpgradeOpen(need.level, need.name)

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
            if self._machine.cluster_level >= level or self._is_new:
                # Skip servers that gossip does not know. They were checked when the cluster got
                # this level, or by `first_level`.
                known = {member.id for member in members}
                servers = tuple(server for server in servers if server.id in known)
            validate_level(need, servers, members)
            self._level_found = needs if self._machine.cluster_level >= level else None

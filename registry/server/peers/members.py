"""The members of the gossip pool as a server sees them: which are servers, and of what kind.

A member describes itself in its tags (`registry.membership.agent_tags`). A server with unreadable
tags is not treated as a server (gossip.md, section 12.2).
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

import msgspec

from registry import COMPATIBLE_VERSION
from registry.errors import ServerTooOld
from registry.membership.addresses import format_address
from registry.membership.agent_tags import AgentTags, ServerTags, is_server, read_server
from registry.raft.messages import Peer
from registry.state.level import FEATURE_LEVEL
from registry.values.fields.levels import Need
from registry.values.members import Member, MemberStatus
from registry.values.telemetry.publisher import Publisher


class ServerMember(ServerTags, frozen=True, kw_only=True):
    """A member whose tags say that it is a server."""

    name: str
    address: str
    status: MemberStatus

    @property
    def rpc_address(self) -> str:
        return format_address((self.address, self.port))


class MemberPool(Protocol):
    """The gossip pool of this datacenter, as the leader's work needs it."""

    def members(self) -> Sequence[Member]:
        """All members, including this server and those that failed or left recently."""
        ...

    def has_started(self) -> bool:
        """Whether gossip is running. A starting server may become leader before that."""
        ...

    def reconnect(self, member: Member) -> None:
        """Make gossip try soon to contact a failed member and exchange member lists with it."""
        ...

    async def force_leave(self, name: str) -> None:
        """Mark a failed member as left, in this pool and in the WAN pool."""
        ...


class Members:
    """The members of one server's pool, and their changes."""

    def __init__(self, pool: MemberPool, datacenter: str, own_id: str, own_name: str) -> None:
        self.pool = pool
        #: Publishes each changed member. The status REAPED means that the pool has forgotten it.
        self.changes = Publisher[Member]()
        #: Like `changes`, but only for members that are servers, or were until this change.
        self.server_changes = Publisher[Member]()
        self._server_names: set[str] = set()
        self._datacenter = datacenter
        self._own = {own_id: own_name}
        self._servers: list[ServerMember] | None = None

    def member_changed(self, member: Member) -> None:
        if is_server(member.tags) or member.name in self._server_names:
            self._server_names.discard(member.name)
            if is_server(member.tags) and member.status is not MemberStatus.REAPED:
                self._server_names.add(member.name)
            self._servers = None
            self.server_changes.publish(member)
        self.changes.publish(member)

    def servers(self) -> list[ServerMember]:
        """The servers of this datacenter, as the gossip pool knows them."""
        return servers_of(self.pool.members(), self._datacenter)

    def cached_servers(self) -> Sequence[ServerMember]:
        """Like `servers`, but cached, so that not every RPC call scans the whole pool."""
        if self._servers is None:
            self._servers = self.servers()
        return self._servers

    def server_names(self) -> Mapping[str, str]:
        """The names of the servers by id."""
        return {each.id: each.name for each in self.cached_servers()} | self._own


def server_of(member: Member) -> ServerMember | None:
    """Parse a member as a server. None for a client, a Consul server or unreadable tags."""
    tags = read_server(member.tags)
    if tags is None:
        return None
    return ServerMember(
        name=member.name,
        address=member.address,
        status=member.status,
        **msgspec.structs.asdict(tags),
    )


def servers_of(members: Iterable[Member], datacenter: str) -> list[ServerMember]:
    """The servers of a datacenter, whatever their status, without those in network segments."""
    found = (server_of(member) for member in members if is_server(member.tags))
    return [s for s in found if s is not None and s.datacenter == datacenter and not s.segment]


def validate_level(need: Need, servers: Iterable[Peer], members: Iterable[ServerMember]) -> None:
    """Raise `ServerTooOld` for the first server that is not known to have this feature level.

    A cluster is upgraded server by server. A new command must not reach the log while one server
    runs an older version, because that server could only stop. Each server announces its level in
    its tags. Servers that are down count too: the gossip pool remembers their tags.
    """
    known = {member.id: member for member in members}
    for server in servers:
        member = known.get(server.id)
        if member is None or member.feature_level < need.level:
            name = f"at {server.address}" if member is None else member.name
            raise ServerTooOld(name, need.level, need.name)


def lone_server(
    *,
    name: str,
    node_id: str,
    address: str,
    port: int,
    rpc_port: int,
    datacenter: str,
    feature_level: int = FEATURE_LEVEL,
) -> Member:
    """A live server as the gossip pool would show it."""
    tags = AgentTags(
        node_id=node_id,
        datacenter=datacenter,
        build=COMPATIBLE_VERSION,
        is_server=True,
        rpc_port=rpc_port,
        feature_level=feature_level,
    )
    return Member(name=name, address=address, port=port, tags=tags.to_tags())

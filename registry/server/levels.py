"""Feature levels: which commands all servers of a cluster understand.

A cluster is upgraded server by server. A new command must not reach the log while one server runs
an older version, because that server could only stop. So each server announces its feature level in
its gossip tags, and the leader proposes a command only if all servers of the Raft configuration
have the required level.
"""

from __future__ import annotations

from collections.abc import Iterable

from registry.errors import ServerTooOld
from registry.raft.messages import Peer as RaftServer
from registry.server.members import ServerMember


def validate_level(
    level: int, servers: Iterable[RaftServer], members: Iterable[ServerMember]
) -> None:
    """Raise `ServerTooOld` for the first server that is not known to have this feature level.

    Servers that are down count too: the gossip pool remembers their tags.
    """
    known = {member.id: member for member in members}
    for server in servers:
        member = known.get(server.id)
        if member is None or member.feature_level < level:
            raise ServerTooOld(server.id if member is None else member.name, level)

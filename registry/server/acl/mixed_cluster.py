"""Prevents a server without access control from exposing a cluster that has it.

Such a server holds the same state as the others and cannot check any token. As a follower it leaves
all requests to the leader. As the leader it refuses them.
"""

from registry.errors import PermissionDenied
from registry.server.peers.members import server_of
from registry.state.acl.tables import acl_index
from registry.storage.store import Reader
from registry.values.members import Member

MIXED_MODES = (
    "Permission denied: the answering server has access control off, but others have it on; "
    "set acl.enabled alike on all servers"
)


class AclModeCheck:
    """Which other servers have access control, as their gossip tags say."""

    def __init__(self, node: str, reader: Reader) -> None:
        self._node = node
        self._reader = reader
        #: The names of the servers with access control.
        self.enforcing: set[str] = set()
        self._open_ids: dict[str, str] = {}  # name -> id of the servers without access control

    def member_changed(self, member: Member) -> None:
        self.enforcing.discard(member.name)
        self._open_ids.pop(member.name, None)
        server = server_of(member)
        if server is None or member.status.is_gone or member.name == self._node:
            return
        if member.tags.get("acls", "0") == "0":
            self._open_ids[member.name] = server.id
        else:
            self.enforcing.add(member.name)

    def allow_stale_reads(self) -> bool:
        """Whether this follower may answer without checking tokens.

        If the state has tokens, it may only once gossip shows that no other server checks them.
        """
        return (bool(self._open_ids) and not self.enforcing) or not acl_index(self._reader)

    def must_deny(self) -> bool:
        """Whether the cluster has tokens, and another server enforces them."""
        return bool(self.enforcing and acl_index(self._reader))

    def validate_open(self) -> None:
        """Raise `PermissionDenied` if the cluster has tokens and another server enforces them."""
        if self.must_deny():
            raise PermissionDenied(MIXED_MODES)

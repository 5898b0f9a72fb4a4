"""The first step of a write: the check of its token.

Only the leader decides, because only its state is certainly current.
"""

from collections.abc import Awaitable
from typing import Any

import msgspec
from msgspec.structs import replace

from registry.server.acl.authorizer import Authorizer, ResolvedToken
from registry.server.acl.mixed_cluster import AclModeCheck
from registry.server.acl.secondary import SecondaryAcl
from registry.server.consensus import Consensus
from registry.server.host import ReplicatedState
from registry.server.peers.fair_calls import continue_in_slice
from registry.server.writes.steps import Proceed, Write
from registry.state.acl.rechecked import CheckedPermissions
from registry.state.base import Command, ReadOptions
from registry.state.txn import (
    Txn,
)


class Authorization(msgspec.Struct, frozen=True):
    """The write step that checks the token, on a server with access control."""

    consensus: Consensus
    state: ReplicatedState
    authorizer: Authorizer
    #: The link to the primary datacenter; None in the primary itself.
    primary: SecondaryAcl | None

    async def run(self, write: Write, proceed: Proceed) -> Any:
        """Check the token, run the write, and filter its result. Raises `PermissionDenied`."""
        if not self.consensus.try_lease_read():
            # A new leader may not have applied a revocation.
            await self.state.read_barrier(ReadOptions())
            await continue_in_slice(write.command)
        command = write.command
        authorizer = self.authorizer
        if self.primary is not None and self.primary.is_for_primary(command):
            return await self.primary.write_in_primary(command, write.token)
        if authorizer.needs_preparation(write.token):
            await authorizer.prepare(write.token, command.ignores_token)
        write = self._authorized(write)
        return command.visible(write.permissions, await proceed(write))

    def _authorized(self, write: Write) -> Write:
        resolved = self.authorizer.resolved(write.token, write.command.ignores_token)
        permissions = resolved.permissions
        command = _with_origin(write.command, resolved)
        checked = CheckedPermissions(permissions)
        command.authorize(checked, self.state.machine.reader)
        # Pass on the checked permissions, so that `apply` can refuse the command if it needs others
        # by then. That matters even if it needs none now, except for a transaction that only writes
        # keys.
        writes = checked.writes if command.is_contested else None
        if type(command) is Txn:
            command = command.for_token(permissions, self.state.machine.reader)
            writes = writes or None
        return replace(
            write,
            command=command,
            permissions=permissions,
            checked=writes,
            has_write_permission=checked.has_allowed_a_write,
        )


def _with_origin(command: Command, resolved: ResolvedToken) -> Command:
    """Set the command's accessor from its token, so that a caller cannot forge the author."""
    sent = command.origin
    accessor = resolved.permissions.accessor
    return replace(command, origin=replace(sent, accessor=accessor) if sent else resolved.origin)


def pass_without_token(others: AclModeCheck, write: Write, proceed: Proceed) -> Awaitable[Any]:
    """The first write step if ACLs are off. It refuses writes if other servers enforce ACLs."""
    if others.enforcing:
        others.validate_open()
    return proceed(write)

"""Access control on a server outside the primary datacenter.

The primary owns policies, roles and global tokens. Changes of them go there with the caller's
token, and the primary decides. Local tokens stay here.
"""

from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from registry.calls.datacenters import RelayCall
from registry.errors import Overloaded, Rejected
from registry.server.acl.primary_grants import PrimaryGrants
from registry.server.acl.primary_identity import PrimaryIdentity
from registry.server.acl.replication import AclReplication
from registry.server.acl.settings import AclSettings
from registry.server.datacenters import RemoteBackend
from registry.server.long_reads import answer_on_snapshot
from registry.state.acl.grants import Grant
from registry.state.acl.tables import AclCommand
from registry.state.base import Command, Query, ReadOptions, ReadResult, Refused, WriteCommand
from registry.state.machine import StateMachine

#: The shortest time between two checks of a waiting read's token in the primary.
_RECHECK_S_MIN: Final = 1.0
#: Most calls to the primary in flight. It stops a loop if two datacenters each take the other for
#: the primary.
_RELAYED_MAX: Final = 1024


class _TrustedPrimary(msgspec.Struct, frozen=True):
    """Reads in the primary datacenter. A rebuilt primary is treated like an unreachable primary."""

    backend: RemoteBackend
    identity: PrimaryIdentity

    async def read[T](self, query: Query[T], options: ReadOptions, token: str) -> ReadResult[T]:
        answer = await self.backend.read(query, options, token)
        await self.identity.validate()
        return answer


class SecondaryAcl:
    """Connects one server with the primary datacenter.

    Implements `authorizer.GrantSource`.
    """

    def __init__(
        self,
        settings: AclSettings,
        machine: StateMachine,
        propose: WriteCommand,
        relay: Callable[[RelayCall], Awaitable[bytes]],
        replication_token: Callable[[], str],
    ) -> None:
        self._settings = settings
        self._machine = machine
        self._send = relay
        self.needs_preparation = True
        self.recheck_s = max(settings.ttl_s, _RECHECK_S_MIN)
        self.primary = RemoteBackend(settings.primary, self._relay)
        self._relayed = 0
        # Token lookups and replication bypass `_RELAYED_MAX`, so that clients cannot crowd them
        # out.
        self._reserved = RemoteBackend(settings.primary, relay)
        self._identity = PrimaryIdentity(
            settings.primary,
            self._reserved.read,
            machine.reader,
            propose,
            settings.data_dir,
        )
        self.grants = PrimaryGrants(
            settings, machine, _TrustedPrimary(self._reserved, self._identity)
        )
        self.replication = AclReplication(
            settings.primary,
            lambda query, options: self._reserved.read(query, options, replication_token()),
            self._read_unchecked,
            propose,
            self._identity,
            with_tokens=settings.replicates_tokens,
        )

    def is_for_primary(self, command: Command) -> bool:
        """Whether the command must be forwarded to the primary datacenter. Raises `Rejected` if it
        creates a local token while those are disabled."""
        if not isinstance(command, AclCommand):
            return False
        if command.creates_local_token():
            self.validate_local_tokens()
        return command.is_global(self._machine.reader)

    async def write_in_primary[T](self, command: Command[T], token: str) -> T | Refused:
        return await self.primary.write(command, token)

    def validate_local_tokens(self) -> None:
        """Raise `Rejected` unless tokens are replicated. Without replication, token lists come from
        the primary, and would never show a local token."""
        if not self._settings.replicates_tokens:
            raise Rejected("Local tokens are disabled: set acl.enable_token_replication")

    def find(self, token: str) -> Grant | None:
        return self.grants.find(token)

    async def find_confirmed(self, token: str) -> Grant | None:
        return await self.grants.find_confirmed(token)

    async def prepare(self, token: str, is_open: bool) -> bool:
        if self.grants.is_stored(token):
            return False
        # Calls that need no token are used to form the cluster, so they must not wait for the
        # primary.
        await self.grants.refresh(token, waits=bool(token) or not is_open)
        return True

    async def _relay(self, call: RelayCall) -> bytes:
        if self._relayed >= _RELAYED_MAX:
            raise Overloaded(
                "too many requests are waiting for the primary datacenter; if this persists, "
                "check that all servers have the same primary_datacenter"
            )
        self._relayed += 1
        try:
            return await self._send(call)
        finally:
            self._relayed -= 1

    async def _read_unchecked[T](self, query: Query[T], options: ReadOptions) -> ReadResult[T]:
        index, value = await answer_on_snapshot(query, self._machine, takes_pages=False)
        return ReadResult(index=index, value=value)

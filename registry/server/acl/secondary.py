"""Access control on a server outside the primary datacenter.

The primary owns policies, roles and global tokens. Changes of them go there with the caller's
token, and the primary decides. Local tokens stay here.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from registry.errors import Overloaded, RegistryError, Rejected, Unavailable
from registry.server.acl.primary_grants import TIMEOUT_S, PrimaryGrants
from registry.server.acl.primary_identity import PrimaryIdentity
from registry.server.acl.replication import AclReplication
from registry.server.acl.settings import AclSettings
from registry.server.datacenters import RemoteBackend
from registry.server.reading.long_reads import answer_on_snapshot
from registry.server.rpc.calls import RelayCall
from registry.state.acl.grants import Grant, ResolveToken
from registry.state.acl.policies import GetPolicy, GetRole
from registry.state.acl.tables import AclCommand, AclQuery
from registry.state.acl.tokens import (
    CreateToken,
    ExpandedToken,
    GetExpandedToken,
    GetOwnToken,
    GetToken,
)
from registry.state.base import Command, Query, ReadOptions, ReadResult
from registry.values.acl import Token

if TYPE_CHECKING:
    from registry.server.access.gate import Gate
    from registry.server.server import Server

#: The shortest time between two checks of a waiting read's token in the primary.
_RECHECK_S_MIN: Final = 1.0
#: Open calls to the primary. This ends the circle between two that name each other as the primary.
_RELAYED_MAX: Final = 1024

_SINGLE_OBJECTS: Final = (GetToken, GetExpandedToken, GetOwnToken, GetPolicy, GetRole)


class SecondaryAcl:
    """Connects one server and its gate with the primary datacenter."""

    def __init__(self, server: Server, gate: Gate, settings: AclSettings) -> None:
        self._server, self._gate, self._settings = server, gate, settings
        #: Returns the agent's current replication token.
        self.replication_token: Callable[[], str] = lambda: ""
        self.primary = RemoteBackend(settings.primary, self._relay)
        self._relayed = 0
        # Lookups and replication limit themselves. Requests of clients must not displace them.
        self._reserved = RemoteBackend(settings.primary, server.datacenters.relay)
        self._identity = PrimaryIdentity(
            settings.primary,
            self._reserved.read,
            server.machine.reader,
            server.propose,
            settings.data_dir,
        )
        self.grants = PrimaryGrants(settings, server.machine, self._ask_primary)
        self.replication = AclReplication(
            settings.primary,
            lambda query, options: self._reserved.read(query, options, self.replication_token()),
            self._read_unchecked,
            server.propose,
            self._identity,
            with_tokens=settings.replicates_tokens,
        )
        gate.find_grant, gate.prepare = self.grants.find, self._prepare
        gate.recheck_s = max(settings.ttl_s, _RECHECK_S_MIN)

    def is_for_primary(self, command: Command) -> bool:
        """Whether the command must go to the primary. Raises `Rejected` if it can go nowhere."""
        if isinstance(command, CreateToken) and command.token.local:
            self.validate_local_tokens()
        return isinstance(command, AclCommand) and command.is_global(self._server.machine.reader)

    def validate_local_tokens(self) -> None:
        """Without replication, the primary lists the tokens, so local ones would be invisible."""
        if not self._settings.replicates_tokens:
            raise Rejected("Local tokens are disabled: set acl.enable_token_replication")

    async def read(self, query: Query, options: ReadOptions, token: str) -> ReadResult:
        """Like `Reads.read`, but the primary answers about tokens that this server lacks."""
        if isinstance(query, ResolveToken):
            await self._server.reads.admit(options)
            if not self.grants.is_stored(query.secret):
                return await self._resolve(query.secret, options)
        elif isinstance(query, AclQuery) and query.reads_tokens and not self.grants.is_stored(""):
            return await self.primary.read(query, options, token)
        result = await self._server.reads.read(query, options, token)
        if result.value is None and isinstance(query, _SINGLE_OBJECTS) and options.mode != "stale":
            return await self._with_new_object(result, query, token)
        return result

    async def _with_new_object(self, missing: ReadResult, query: Query, token: str) -> ReadResult:
        """A client may read the object that it has just created before replication brings it."""
        with suppress(RegistryError, TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                found = (await self.primary.read(query, ReadOptions(), token)).value
            subject = found.token if isinstance(found, ExpandedToken) else found
            if not (isinstance(subject, Token) and subject.local):
                return replace(missing, value=found)
        return missing

    async def _resolve(self, secret: str, options: ReadOptions) -> ReadResult:
        """The answer has no index of this datacenter, so a blocking read returns after the TTL."""
        if options.min_index == 1:
            await asyncio.sleep(min(options.wait_ms / 1000, self._gate.recheck_s))
        await self.grants.refresh(secret)
        grant = self.grants.find(secret)
        if grant is not None and grant.down_policy:
            # The agent applies its own down policy, and does not keep that as an answer.
            raise Unavailable("the primary datacenter does not answer")
        return ReadResult(index=1, value=self._gate.for_agent(grant))

    async def _prepare(self, token: str, is_open: bool) -> None:
        if not self.grants.is_stored(token):
            # Open calls form the cluster. They must not wait for another datacenter.
            await self.grants.refresh(token, waits=bool(token) or not is_open)
            self._gate.forget(token)

    async def _relay(self, call: RelayCall) -> bytes:
        if self._relayed >= _RELAYED_MAX:
            raise Overloaded(
                "too many requests wait for the primary datacenter; if this lasts, check that "
                "all servers have the same primary_datacenter"
            )
        self._relayed += 1
        try:
            return await self._server.datacenters.relay(call)
        finally:
            self._relayed -= 1

    async def _ask_primary(self, secret: str) -> Grant | None:
        answer = await self._reserved.read(ResolveToken(secret=secret), ReadOptions())
        await self._identity.validate()  # another primary counts as one that is down
        grant: Grant | None = answer.value
        return grant

    async def _read_unchecked(self, query: Query, options: ReadOptions) -> ReadResult:
        snapshot = self._server.machine.snapshot()
        index, value = await answer_on_snapshot(query, snapshot, takes_pages=False)
        return ReadResult(index=index, value=value)

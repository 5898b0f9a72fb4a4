"""Reads on a server outside the primary datacenter, which may lack a token or a new policy."""

import asyncio
from contextlib import suppress
from typing import cast

import msgspec
from msgspec.structs import replace

from registry.errors import RegistryError, Unavailable
from registry.server.acl.authorizer import Authorizer
from registry.server.acl.primary_grants import TIMEOUT_S, PrimaryGrants
from registry.server.datacenters import RemoteBackend
from registry.server.reads.read_runner import Reads
from registry.state.acl.grants import Grant, ResolveToken
from registry.state.acl.tables import AclQuery
from registry.state.base import Query, ReadOptions, ReadResult


class SecondaryReads(msgspec.Struct, frozen=True):
    """The `registry.server.routing.LocalReads` that falls back on the primary datacenter."""

    reads: Reads
    authorizer: Authorizer
    grants: PrimaryGrants
    primary: RemoteBackend

    async def read[T](self, query: Query[T], options: ReadOptions, token: str) -> ReadResult[T]:
        """Like `Reads.read`, but the primary answers about tokens that this server lacks."""
        if isinstance(query, ResolveToken):
            await self.reads.read_barrier(options)
            if not self.grants.is_stored(query.secret):
                return cast("ReadResult[T]", await self._resolve(query.secret, options))
        elif isinstance(query, AclQuery) and query.reads_tokens and not self.grants.is_stored(""):
            return await self.primary.read(query, options, token)
        result = await self.reads.read(query, options, token)
        is_missing = result.value is None and options.mode != "stale"
        if is_missing and isinstance(query, AclQuery) and query.finds_replica:
            return await self._with_new_object(result, query, token)
        return result

    async def _with_new_object[T](
        self, missing: ReadResult[T], query: AclQuery[T], token: str
    ) -> ReadResult[T]:
        """Ask the primary for a missing object: it may be too new to have been replicated."""
        with suppress(RegistryError, TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                found = (await self.primary.read(query, ReadOptions(), token)).value
            if not query.is_local(found):
                return replace(missing, value=found)
        return missing

    async def _resolve(self, secret: str, options: ReadOptions) -> ReadResult[Grant | None]:
        """Resolve a token in the primary. No local change can wake a blocking read, so it returns
        after the TTL.
        """
        if options.min_index == 1:
            await asyncio.sleep(min(options.wait_ms / 1000, self.authorizer.recheck_s))
        await self.grants.refresh(secret)
        grant = self.grants.find(secret)
        if grant is not None and grant.down_policy:
            # Raise, so that the agent applies its own down policy. Otherwise it would cache the
            # result of our down policy as the token's real permissions.
            raise Unavailable("the primary datacenter does not answer")
        return ReadResult(index=1, value=self.authorizer.for_agent(grant))

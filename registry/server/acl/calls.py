"""The authorizer for calls that are neither commands nor queries."""

from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from registry.acl.permissions import NO_PERMISSIONS, Permissions
from registry.calls.base import Call, CallHandlers, LeaderCall
from registry.calls.cluster import FactsCall, RemoveCall
from registry.calls.dumps import StaleDumpCall
from registry.errors import NoLeader, NotLeader, TokenNotFound
from registry.server.acl.authorizer import Authorizer
from registry.server.consensus import ClusterConsensus
from registry.server.host import ReplicatedState
from registry.server.stale_dumps import validate_own_state
from registry.state.acl.grants import ResolveToken
from registry.state.base import ReadOptions, ReadQuery


class CheckedCalls(msgspec.Struct, frozen=True, kw_only=True):
    """The `registry.server.routing.LocalCalls` that checks the token of each call."""

    consensus: ClusterConsensus
    state: ReplicatedState
    authorizer: Authorizer
    handlers: CallHandlers
    #: Reads here or on the leader, without a token.
    read: ReadQuery
    #: Returns whether the server with an id confirms that it wants to be removed.
    is_leaving: Callable[[str], Awaitable[bool]]
    #: Whether another datacenter is the primary.
    is_secondary: bool

    async def answer[T](self, call: Call[T], token: str) -> T:
        """Answer a call if the token allows it. Raises `PermissionDenied`, `NotLeader`."""
        try:
            permissions = await self._current_permissions(call, token)
        except NoLeader, NotLeader:
            if not isinstance(call, FactsCall) or self.consensus.leader_id:
                raise
            # There is no leader, and an operator needs `FactsCall` to learn why. A second attempt
            # checks the token against the local state.
            permissions = await self._current_permissions(call, token)
        if not (
            isinstance(call, RemoveCall) and not token and await self.is_leaving(call.server_id)
        ):
            call.authorize(permissions, self.state.machine.reader)
        return call.visible(permissions, await self.handlers[type(call)](call))

    async def _current_permissions(self, call: Call[Any], token: str) -> Permissions:
        """The permissions as the leader knows them: a follower may have missed a revocation.

        Calls with `ignores_token` must work without a leader, so they may use this server's state.
        So does a `StaleDumpCall`, which the router passes on only if there is no leader.
        """
        consensus = self.consensus
        authorizer = self.authorizer
        if isinstance(call, StaleDumpCall):
            validate_own_state(self.state.machine, consensus)  # an empty state knows no token
            return await authorizer.confirmed_permissions(token)
        if token or self.is_secondary:
            await authorizer.prepare(token, call.ignores_token)
        if authorizer.server_tokens.is_valid(token) or (
            call.ignores_token and not (token and consensus.leader_id)
        ):
            return authorizer.resolved(token, ignores_token=True).permissions
        if consensus.is_leader:
            await self.state.read_barrier(ReadOptions())
            return authorizer.resolved(token, call.ignores_token).permissions
        if isinstance(call, LeaderCall):
            raise NotLeader(consensus.leader_id)
        grant = (await self.read(ResolveToken(secret=token), ReadOptions())).value
        if grant is not None and (resolved := authorizer.compile(grant)).left_s() > 0:
            return resolved.permissions
        if call.ignores_token:
            return NO_PERMISSIONS
        raise TokenNotFound

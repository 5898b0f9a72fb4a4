"""The gate for calls that are neither commands nor queries."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from registry.acl.rights import NO_RIGHTS, Rights
from registry.errors import NoLeader, NotLeader, TokenNotFound
from registry.server.access.gate import Gate
from registry.server.consensus import Consensus
from registry.server.host import ReplicatedState
from registry.server.rpc.calls import (
    Call,
    CallHandlers,
    FactsCall,
    LeaderCall,
    RemoveCall,
)
from registry.state.acl.grants import ResolveToken
from registry.state.base import Query, ReadOptions, ReadResult

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckedCalls:
    """Implements `registry.server.routing.LocalCalls`."""

    consensus: Consensus
    state: ReplicatedState
    gate: Gate
    handlers: CallHandlers
    #: Reads here or on the leader, without a token.
    read: Callable[[Query, ReadOptions], Awaitable[ReadResult]]
    #: Returns whether the server with an id confirms that it wants to be removed.
    is_leaving: Callable[[str], Awaitable[bool]]
    #: Whether another datacenter is the primary.
    is_secondary: bool

    async def answer(self, call: Call[T], token: str) -> T:
        """Answer a call if the token allows it. Raises `PermissionDenied`, `NotLeader`."""
        try:
            rights = await self._current_rights(call, token)
        except (NoLeader, NotLeader):
            if not isinstance(call, FactsCall) or self.consensus.leader_id:
                raise
            # The leader was lost meanwhile, and an operator needs these facts to learn why.
            rights = await self._current_rights(call, token)
        if not (
            isinstance(call, RemoveCall) and not token and await self.is_leaving(call.server_id)
        ):
            call.authorize(rights, self.state.machine.reader)
        return call.visible(rights, await self.handlers[type(call)](call))

    async def _current_rights(self, call: Call[Any], token: str) -> Rights:
        """The rights as the leader knows them: a follower may have missed a revocation.

        Only open calls use this server's own state instead: they must work without a leader.
        """
        consensus, gate = self.consensus, self.gate
        if token or self.is_secondary:
            await gate.prepare(token, call.ignores_token)
        if gate.server_tokens.is_valid(token) or (
            call.ignores_token and not (token and consensus.leader_id)
        ):
            return gate.clearance(token, ignores_token=True).rights
        if consensus.is_leader:
            await self.state.admit(ReadOptions())
            return gate.clearance(token, call.ignores_token).rights
        if isinstance(call, LeaderCall):
            raise NotLeader(consensus.leader_id)
        grant = (await self.read(ResolveToken(secret=token), ReadOptions())).value
        if grant is not None and (clearance := gate.compile(grant)).left_s() > 0:
            return clearance.rights
        if call.ignores_token:
            return NO_RIGHTS
        raise TokenNotFound

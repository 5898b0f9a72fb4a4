"""The gate for calls that are neither commands nor queries."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

from registry.acl.rights import NO_RIGHTS, Rights
from registry.errors import NoLeader, NotLeader, RegistryError, TokenNotFound
from registry.server.answers import ANSWERS
from registry.server.bootstrap import ANSWER_TIMEOUT_S
from registry.server.rpc.calls import Call, FactsCall, LeaderCall, LeavingCall, RemoveCall
from registry.state.acl.grants import ResolveToken
from registry.state.base import ReadOptions

if TYPE_CHECKING:
    from registry.server.access.gate import Gate
    from registry.server.server import Server

T = TypeVar("T")


async def answer_checked(server: Server, gate: Gate, call: Call[T], token: str) -> T:
    """Answer a call if the token allows it. Raises `PermissionDenied`, `NotLeader`."""
    try:
        rights = await _current_rights(server, gate, call, token)
    except (NoLeader, NotLeader):
        if not isinstance(call, FactsCall) or server.driver.leader_id:
            raise
        # The leader was lost meanwhile, and an operator needs these facts to learn why.
        rights = await _current_rights(server, gate, call, token)
    if not (isinstance(call, RemoveCall) and not token and await _is_leaving(server, call)):
        call.authorize(rights, server.machine.reader)
    return call.visible(rights, await ANSWERS[type(call)](server, call))


async def _current_rights(server: Server, gate: Gate, call: Call[Any], token: str) -> Rights:
    """The rights as the leader knows them: a follower may have missed a revocation.

    Only open calls use this server's own state instead, because they must work without a leader.
    """
    driver = server.driver
    if gate.prepare is not None and (token or server.secondary):
        await gate.prepare(token, call.ignores_token)
    if call.ignores_token and not (token and driver.leader_id):
        return gate.clearance(token, ignores_token=True).rights
    if driver.is_leader:
        await server.reads.admit(ReadOptions())
        return gate.clearance(token, call.ignores_token).rights
    if isinstance(call, LeaderCall):
        raise NotLeader(driver.leader_id)
    grant = (await server.read(ResolveToken(secret=token), ReadOptions())).value
    if grant is not None and (clearance := gate.compile(grant)).left_s() > 0:
        return clearance.rights
    if call.ignores_token:
        return NO_RIGHTS
    raise TokenNotFound


async def _is_leaving(server: Server, call: RemoveCall) -> bool:
    """Whether the server wants its own removal. It is asked at its known addresses."""
    if call.server_id == server.driver.server_id:
        return server.is_leaving
    for address in server.network.addresses.addresses_of(call.server_id):
        server.network.pool.revive(address)
        with suppress(RegistryError, TimeoutError):
            async with asyncio.timeout(ANSWER_TIMEOUT_S):
                if await server.ask_at(address, LeavingCall(call.server_id)):
                    return True
    return False

"""The tokens with which servers act for their own plugins. Such a token has all rights.

A server can write the whole state through Raft, so its plugins need no token from an operator. But
a follower sends their requests to the leader over the same port as any client agent, and the leader
must not believe a caller that only says it is a server. So each server invents a token at its
start, which names its id and is stored nowhere. The leader accepts the token if that id is in the
Raft configuration, and the server at the id's address confirms the token.
"""

from __future__ import annotations

import asyncio
import hmac
import secrets
from functools import partial
from typing import Final

from registry.errors import RegistryError, Unavailable
from registry.server.bootstrap import ANSWER_TIMEOUT_S
from registry.server.consensus import ClusterConsensus
from registry.server.rpc.calls import ServerTokenCall
from registry.server.rpc.peers import Peers
from registry.single_flight import SingleFlight

_PREFIX: Final = "server:"

#: Longer tokens are not worth a question.
_LENGTH_MAX: Final = 256


def is_server_token(token: str) -> bool:
    """Whether a token has the form of a server's."""
    return token.startswith(_PREFIX)


class ServerTokens:
    """This server's own token, and those that other servers have confirmed."""

    def __init__(self, server_id: str, consensus: ClusterConsensus, peers: Peers) -> None:
        self.own = f"{_PREFIX}{server_id}:{secrets.token_hex(32)}"
        self._server_id, self._consensus, self._peers = server_id, consensus, peers
        self._confirmed: dict[str, str] = {}  # by server id
        self._asking = SingleFlight()

    def is_valid(self, token: str) -> bool:
        if _are_equal(token, self.own):
            return True
        peer = self._peer_of(token)
        return peer in self._confirmed and _are_equal(token, self._confirmed[peer])

    async def confirm(self, token: str) -> None:
        """Ask the server that an unknown token names. Raises `Unavailable` if it cannot answer."""
        if self.is_valid(token) or not (peer := self._peer_of(token)):
            return
        if await self._asking.together(token, partial(self._ask, peer, token)):
            self._confirmed[peer] = token

    async def _ask(self, peer: str, token: str) -> bool:
        try:
            async with asyncio.timeout(ANSWER_TIMEOUT_S):
                return await self._peers.probe(self._peers.address_of(peer), ServerTokenCall(token))
        except (RegistryError, TimeoutError) as error:
            raise Unavailable("the server that this token names does not answer") from error

    async def answer(self, call: ServerTokenCall) -> bool:
        return _are_equal(call.token, self.own)

    def _peer_of(self, token: str) -> str:
        """The id that a token names, if it is that of another server in the Raft configuration."""
        if len(token) > _LENGTH_MAX or not is_server_token(token):
            return ""
        named = token.removeprefix(_PREFIX).rpartition(":")[0]
        ids = {server.id for server in self._consensus.configuration.servers}
        return named if named in ids and named != self._server_id else ""


def _are_equal(first: str, second: str) -> bool:
    return hmac.compare_digest(first.encode("utf-8", "replace"), second.encode())

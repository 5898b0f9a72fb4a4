"""The tokens with which servers act for their own plugins. Such a token has all permissions.

A server can write the whole state through Raft, so its plugins need no token from an operator. But
a follower sends their requests to the leader over the same port as any client agent, and the leader
must not believe a caller that only says it is a server. So each server invents a token at its
start, which names its id and is stored nowhere. The leader accepts the token if that id is in the
Raft configuration, and the server at the id's address answers with the token's digest. Anybody can
cause that call with a forged token, so only one call to each server is open at a time.
"""

import hashlib
import hmac
import secrets
from functools import partial
from typing import Final

from registry.calls.credentials import ServerTokenCall
from registry.errors import RegistryError, Unavailable
from registry.runtime.single_flight import SingleFlight
from registry.server.cluster.bootstrap import ANSWER_TIMEOUT_S
from registry.server.consensus import ClusterConsensus
from registry.server.peers.peers import Peers

_PREFIX: Final = "server:"

#: A longer token cannot be a server's, and is rejected without asking that server.
_LENGTH_MAX: Final = 256


def is_server_token(token: str) -> bool:
    """Whether a token has the prefix of the servers' own tokens."""
    return token.startswith(_PREFIX)


class ServerTokens:
    """This server's own token, and the digests of the other servers' tokens."""

    def __init__(self, server_id: str, consensus: ClusterConsensus, peers: Peers) -> None:
        self.own = f"{_PREFIX}{server_id}:{secrets.token_hex(32)}"
        self._server_id = server_id
        self._consensus = consensus
        self._peers = peers
        self._own_digest = _digest(self.own)
        self._digests: dict[str, bytes] = {}  # by server id
        self._asking = SingleFlight()

    def is_valid(self, token: str) -> bool:
        if not is_server_token(token):
            return False
        expected = self._digests.get(self._peer_of(token), self._own_digest)
        return hmac.compare_digest(_digest(token), expected)

    async def confirm(self, token: str) -> None:
        """Verify a token with the server whose id it contains. May raise `Unavailable`."""
        if not self.is_valid(token) and (peer := self._peer_of(token)):
            await self._asking.queued(peer, partial(self._ask, peer))

    async def _ask(self, peer: str) -> None:
        try:
            self._digests[peer] = await self._peers.ask(
                peer, ServerTokenCall(), limit_s=ANSWER_TIMEOUT_S
            )
        except RegistryError as error:
            raise Unavailable("the server that this token names does not answer") from error

    async def answer(self, call: ServerTokenCall) -> bytes:
        return self._own_digest

    def _peer_of(self, token: str) -> str:
        """Return the server id in a token if it is another member of the Raft configuration."""
        if len(token) > _LENGTH_MAX or not is_server_token(token):
            return ""
        named = token.removeprefix(_PREFIX).rpartition(":")[0]
        ids = {server.id for server in self._consensus.configuration.servers}
        return named if named in ids and named != self._server_id else ""


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode("utf-8", "replace")).digest()

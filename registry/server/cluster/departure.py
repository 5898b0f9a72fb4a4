"""Lets a server ask for its own removal from the Raft configuration."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from registry.calls.cluster import LeavingCall, RemoveCall
from registry.errors import RegistryError
from registry.server.cluster.bootstrap import ANSWER_TIMEOUT_S
from registry.server.consensus import ClusterConsensus
from registry.server.peers.peers import Peers

logger = logging.getLogger("registry.server")

#: How long a leaving server waits until it is removed from the Raft configuration.
REMOVAL_LIMIT_S = 5.0


class Departure:
    """Asks the leader to remove this server, and confirms the request when the leader calls back.

    Because of this confirmation, the request needs no token.
    """

    def __init__(self, consensus: ClusterConsensus, peers: Peers, hold_timeout_s: float) -> None:
        self._consensus = consensus
        self._peers = peers
        self._hold_timeout_s = hold_timeout_s
        #: Whether this server is asking the leader to remove its id.
        self._is_leaving = False

    async def leave(self, ask: Callable[[RemoveCall], Awaitable[None]]) -> None:
        """Ask for the removal, and wait for it for `REMOVAL_LIMIT_S` at most."""
        self._is_leaving = True
        try:
            async with asyncio.timeout(REMOVAL_LIMIT_S):
                # Request the removal explicitly: the leader does not remove a responding server on
                # gossip alone.
                with suppress(RegistryError):
                    await ask(RemoveCall(server_id=self._consensus.server_id))
                await self._consensus.wait_until_removed()
            logger.info("this server was removed from the raft configuration")
        except TimeoutError:
            logger.warning(
                "the others have not removed this server from the raft configuration; if it stays "
                "listed there, use: operator raft remove-peer -id=%s",
                self._consensus.server_id,
            )

    async def remove_former_entry(self, address: str) -> None:
        """Make the server at `address` remove an earlier server with this server's id."""
        async with asyncio.timeout(self._hold_timeout_s):
            call = RemoveCall(server_id=self._consensus.server_id, comes_back=True)
            self._is_leaving = True
            try:
                await self._peers.ask_at(address, call)
            finally:
                self._is_leaving = False

    async def answer(self, call: LeavingCall) -> bool:
        return self._is_leaving and call.server_id == self._consensus.server_id

    async def is_confirmed(self, server_id: str) -> bool:
        """Ask a server, at each of its known addresses, whether it wants to be removed."""
        if server_id == self._consensus.server_id:
            return self._is_leaving
        for address in self._peers.addresses_of(server_id):
            with suppress(RegistryError, TimeoutError):
                async with asyncio.timeout(ANSWER_TIMEOUT_S):
                    if await self._peers.probe(address, LeavingCall(server_id)):
                        return True
        return False

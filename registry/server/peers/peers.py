"""Calls to one particular server of this datacenter."""

from __future__ import annotations

from typing import TypeVar

from registry.calls.base import Call, validate_receiver, with_token
from registry.rpc.pool import Pool
from registry.server.peers.addresses import AddressBook

T = TypeVar("T")


class Peers:
    """Finds other servers by id, and asks them."""

    def __init__(self, addresses: AddressBook, pool: Pool) -> None:
        self._pool = pool
        #: The current address of a server; the Raft configuration may not have it yet.
        self.address_of = addresses.address_of
        self.addresses_of = addresses.addresses_of

    async def ask_at(self, address: str, call: Call[T], token: str = "") -> T:
        """Return the answer of the server at an address."""
        connection = await self._pool.connect(address)
        validate_receiver(connection.peer, call.need)
        return await call.send(with_token(connection, token))

    async def probe(self, address: str, call: Call[T], token: str = "") -> T:
        """Like `ask_at`, but dials at once: an earlier failure says nothing about the present."""
        self._pool.revive(address)
        return await self.ask_at(address, call, token)

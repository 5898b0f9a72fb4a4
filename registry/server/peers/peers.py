"""Calls to particular servers of this datacenter: to one, or to several at once."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from typing import Any

from registry.calls.base import Call, validate_receiver, with_token
from registry.errors import RegistryError, TimedOut, Unreachable
from registry.rpc.connection import Connection
from registry.rpc.pool import Pool
from registry.server.peers.addresses import AddressBook


class Peers:
    """Finds other servers by id, and asks them."""

    def __init__(self, own_id: str, addresses: AddressBook, pool: Pool) -> None:
        self._own_id = own_id
        self._pool = pool
        #: The current address of a server; the Raft configuration may not have it yet.
        self.address_of = addresses.address_of
        self.addresses_of = addresses.addresses_of

    async def ask_each[T](
        self,
        server_ids: Iterable[str],
        call: Call[T],
        *,
        limit_s: float,
        token: str = "",
        here: Callable[[Any], Awaitable[T]] | None = None,
    ) -> dict[str, T | RegistryError]:
        """Ask these servers at once. Return the answer or the error of each, by id and in order.

        `here` is this server's own handler of the call. It runs without a token or a time limit.
        """

        async def answer_of(server_id: str) -> T | RegistryError:
            try:
                if here is not None and server_id == self._own_id:
                    return await here(call)
                return await self.ask(server_id, call, limit_s=limit_s, token=token)
            except RegistryError as error:
                return error

        ids = list(server_ids)
        return dict(zip(ids, await asyncio.gather(*map(answer_of, ids)), strict=True))

    async def ask[T](self, server_id: str, call: Call[T], *, limit_s: float, token: str = "") -> T:
        """Return the answer of another server. Raises `RegistryError`, also for the time limit.

        It dials at once, even after a recent failure. If another server now has the address, the
        call is not sent.
        """
        async with self._connected(server_id, limit_s) as connection:
            return await _send(connection, call, token)

    async def level_of(self, server_id: str, limit_s: float) -> int | None:
        """Return the feature level in a server's handshake, or None if it cannot be reached."""
        try:
            async with self._connected(server_id, limit_s) as connection:
                return connection.peer.feature_level
        except RegistryError:
            return None

    @asynccontextmanager
    async def _connected(self, server_id: str, limit_s: float) -> AsyncIterator[Connection]:
        """Connect to a server. The time limit covers the caller's block too."""
        address = self.address_of(server_id)
        self._pool.revive(address)
        try:
            async with asyncio.timeout(limit_s):
                connection = await self._pool.connect(address)
                if connection.peer.server_id != server_id:
                    raise Unreachable(address, "another server has its address")
                yield connection
        except TimeoutError:
            raise TimedOut(f"no answer within {limit_s:g} s") from None

    async def ask_at[T](self, address: str, call: Call[T]) -> T:
        """Return the answer of the server at an address, whichever id it has."""
        return await _send(await self._pool.connect(address), call, "")

    async def probe[T](self, address: str, call: Call[T]) -> T:
        """Like `ask_at`, but ignores the backoff after an earlier failure to connect."""
        self._pool.revive(address)
        return await self.ask_at(address, call)


async def _send[T](connection: Connection, call: Call[T], token: str) -> T:
    validate_receiver(connection.peer, call.need)
    return await call.send(with_token(connection, token))

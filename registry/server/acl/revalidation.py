"""Drops cached grants (the permissions of tokens) when they become outdated.

In an outage, a client agent or a server outside the primary datacenter falls back on cached grants.
If it checked a grant only when a request uses it, an outage would bring back the permissions of a
revoked token. So one blocking read watches all cached grants. It wakes when one of their tokens, a
policy or a role changes.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol

from registry.errors import RegistryError
from registry.runtime.tasks import is_set_within, task_group
from registry.state.acl.grants import Grant, OutdatedGrants, proof_of
from registry.state.base import Query, ReadOptions, ReadResult

#: Shortest time between two reads.
PAUSE_S = 1.0
_WAIT_S: Final = 300


class TokenStore(Protocol):
    """The servers that hold the tokens."""

    async def read[T](
        self, query: Query[T], options: ReadOptions, token: str, /
    ) -> ReadResult[T]: ...


class Revalidation:
    """Asks the servers which cached grants are outdated, and drops them.

    Set `has_new_grants` after adding a grant to the cache.
    """

    def __init__(
        self,
        backend: TokenStore,
        held: Callable[[], dict[bytes, Grant]],
        drop: Callable[[set[bytes]], None],
    ) -> None:
        """`held` returns the cached grants, and `drop` removes grants, both by `token_digest`."""
        self._backend = backend
        self._held = held
        self._drop = drop
        #: Digest -> a grant and its proof. A proof hashes all rules of its token, which takes too
        #: long to repeat for thousands of tokens in each read.
        self._proofs: dict[bytes, tuple[Grant, bytes]] = {}
        self.has_new_grants = asyncio.Event()

    async def run(self) -> None:
        while True:
            self.has_new_grants.clear()
            has_asked = asyncio.Event()
            async with task_group() as group:
                following = group.create_task(self._follow(has_asked))
                await self.has_new_grants.wait()
                # Before restarting the read with the new grants, let it finish once. Otherwise a
                # steady flow of new tokens would keep it from ever finishing.
                await is_set_within(has_asked, _WAIT_S)
                await asyncio.sleep(PAUSE_S)
                following.cancel()

    async def _follow(self, has_asked: asyncio.Event) -> None:
        index = 0
        while held := self._held():
            seen, index = index, 0
            with suppress(RegistryError):
                index = await self._check(held, seen)
            has_asked.set()
            await asyncio.sleep(PAUSE_S)
        self._proofs.clear()
        has_asked.set()

    def _proof(self, digest: bytes, grant: Grant) -> bytes:
        known = self._proofs.get(digest)
        return known[1] if known and known[0] == grant else proof_of(digest, grant)

    async def _check(self, held: dict[bytes, Grant], index: int) -> int:
        self._proofs = {each: (grant, self._proof(each, grant)) for each, grant in held.items()}
        proofs = tuple((grant.accessor, proof) for grant, proof in self._proofs.values())
        options = ReadOptions(min_index=index, wait_ms=_WAIT_S * 1000)
        found = await self._backend.read(OutdatedGrants(proofs=proofs), options, "")
        if found.value:
            digests = list(held)
            latest = self._held()
            outdated = (digests[position] for position in found.value)
            self._drop({each for each in outdated if latest.get(each) == held[each]})
        return found.index or 1

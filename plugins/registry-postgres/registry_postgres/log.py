"""One log in PostgreSQL: a row for its claim, for each appended batch, and for each item.

The claim is the leader's expiring right to append. It does not use the wall clock, which can jump,
and differs after a failover. Instead, each renewal increases a counter. A rival that has seen the
same count for the holder's `ttl_s`, on its own monotonic clock, takes the claim by compare-and-swap
on that count.
"""

import hashlib
import time
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import msgpack

from registry.hooks import AppendRefused, EngineDescription, Item, LogTrimmed

from . import problems, statements
from .connections import PrimaryPool
from .listener import EndListener
from .settings import Settings

_decode_batch = msgpack.Decoder(list[bytes]).decode


class PostgresLog:
    """Implements `registry.hooks.ExternalLog`."""

    def __init__(self, settings: Settings, name: str) -> None:
        self._name = name
        self._pool = PrimaryPool(settings, name)
        digest = hashlib.sha256(f"{settings.schema}.{name}".encode()).hexdigest()
        self._channel = f"registry_{digest[:32]}"  # a channel's name has at most 63 bytes
        self._listener = EndListener(self._pool, name, self._channel)
        # The last renewal count seen of another server's claim, and when that claim expires.
        self._seen_renewals = 0
        self._expires_s = 0.0

    async def claim(self, holder: str, ttl_s: float) -> int:
        if not ttl_s:
            await self._pool.fetch(statements.RELEASE, self._name, holder)
            return 0
        expired = self._seen_renewals if time.monotonic() >= self._expires_s else 0
        if granted := await self._pool.fetch(statements.CLAIM, self._name, holder, ttl_s, expired):
            return int(granted[0]["epoch"])
        for renewals, held_s in await self._pool.fetch(statements.OBSERVE, self._name):
            if renewals != self._seen_renewals:
                # The holder has renewed. Count its TTL from now, which is certainly later than the
                # time from which the holder counts.
                self._seen_renewals, self._expires_s = renewals, time.monotonic() + held_s
        return 0

    async def append(self, epoch: int, first: int, entries: Sequence[bytes]) -> None:
        batch = first, first + len(entries) - 1, msgpack.encode(entries)
        if not await self._pool.fetch(statements.APPEND, self._name, epoch, *batch, self._channel):
            raise AppendRefused
        self._listener.rest()  # a leader needs no notifications of its own appends

    async def read(self, first: int) -> list[bytes]:
        batches = await self._pool.fetch(statements.READ, self._name, first)
        start = batches[0]["first"] if batches else first
        if start > first:
            raise LogTrimmed
        return [entry for _, raw in batches for entry in _decode_batch(raw)][first - start :]

    async def wait(self, after: int) -> None:
        await self._listener.wait(after)

    async def trim(self, to: int) -> None:
        while await self._pool.fetch(statements.TRIM, self._name, to):
            pass

    async def get(self, key: str) -> Item | None:
        rows = await self._on_items(statements.GET, key)
        return Item(*rows[0]) if rows else None

    async def put(
        self, key: str, value: bytes, *, version: int | None = None, epoch: int | None = None
    ) -> int:
        rows = await self._on_items(statements.PUT, key, value, version, epoch)
        return int(rows[0]["version"]) if rows else 0

    async def delete(self, key: str) -> None:
        await self._on_items(statements.DELETE, key)

    async def versions(self, prefix: str) -> Mapping[str, int]:
        return dict(await self._on_items(statements.VERSIONS, prefix))

    async def describe(self) -> EngineDescription:
        await self._pool.review()
        session = await self._pool.take()
        with self._pool.using(session):
            [setup] = await session.fetch(statements.SETUP)
        self._pool.give_back(session)
        primary = session.primary
        warnings = tuple(problems.warnings(primary.address, setup, self._pool.rivals))
        return EngineDescription(
            host=str(primary.address), generation=primary.timeline, warnings=warnings
        )

    async def close(self) -> None:
        self._listener.close()
        self._pool.close()

    async def _on_items(self, statement: str, *arguments: object) -> list[Any]:
        # Look for a better primary here, so that appends and claim renewals never wait for that.
        await self._pool.review()
        return await self._pool.fetch(statement, self._name, *arguments)

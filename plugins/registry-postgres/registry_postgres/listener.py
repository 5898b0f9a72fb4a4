"""Follows the end of a log by LISTEN. The connection outlasts the waits, so they send nothing."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import asyncpg

from . import statements
from .connections import FAILURES, PrimaryPool

#: After this much silence, a wait tests the connection. The answer may take as long again.
SILENCE_S = 5.0


class EndListener:
    def __init__(self, pool: PrimaryPool, name: str, channel: str) -> None:
        self._pool, self._name, self._channel = pool, name, channel
        self._connection: asyncpg.Connection | None = None
        self._end = 0
        self._trusted_until_s = 0.0
        self._changed, self._asking = asyncio.Event(), asyncio.Lock()

    async def wait(self, after: int) -> None:
        """Returns early if the connection is lost. Raises if a new one fails."""
        while True:
            async with self._asking:
                if self._connection is None:
                    # The caller has just read, so the pool has a connection at hand.
                    self._connection = await self._pool.take()
                    await self._ask(self._connection)
                elif asyncio.get_running_loop().time() >= self._trusted_until_s:
                    with suppress(*FAILURES):
                        await self._ask(self._connection)
            if not self._is_over(after):
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(self._trusted_until_s):
                        await self._changed.wait()
            if self._is_over(after):
                return

    def rest(self) -> None:
        """Stop listening until the next wait, unless a wait is using the connection."""
        if not self._asking.locked():
            self.close()

    def close(self) -> None:
        if (connection := self._connection) is not None:
            self._connection = None
            connection.terminate()
            self._wake()

    def _is_over(self, after: int) -> bool:
        return self._end > after or self._connection is None

    async def _ask(self, connection: asyncpg.Connection) -> None:
        """Listen first and then ask for the end, so that no append falls between the two."""
        self._end = 0  # a restored database has an earlier end
        try:
            async with asyncio.timeout(SILENCE_S):
                connection.add_termination_listener(self._on_lost)
                await connection.add_listener(self._channel, self._on_notification)
                self._heard(await connection.fetchval(statements.END, self._name))
        except BaseException:
            self.close()
            self._pool.drop_idle()
            raise

    def _on_lost(self, connection: object) -> None:
        if connection is self._connection:
            self.close()

    def _on_notification(self, connection: object, pid: int, channel: str, payload: str) -> None:
        self._heard(int(payload))

    def _heard(self, end: int) -> None:
        if end >= self._end:  # otherwise a later question corrects our end
            self._end = end
            self._trusted_until_s = asyncio.get_running_loop().time() + SILENCE_S
            self._wake()

    def _wake(self) -> None:
        self._changed.set()
        self._changed.clear()

"""Waits for new log entries with LISTEN, on a connection that stays open between waits.

Behind a connection pooler such as PgBouncer, the listener polls instead. A LISTEN would stay with
one of the pooler's connections to the database, not with our connection to the pooler.
"""

import asyncio
import itertools
from contextlib import suppress

from registry.errors import RegistryError
from registry.plugin_api import Backoff

from . import statements
from .connections import PrimaryPool
from .session import Session

#: If no notification arrives for this long, `wait` tests the connection with a query. This is also
#: the timeout of that query.
SILENCE_S = 5.0
#: The pause between polls grows, so a busy log is followed closely and an idle one costs little.
POLLING = Backoff(0.005, 0.1)


class EndListener:
    def __init__(self, pool: PrimaryPool, name: str, channel: str) -> None:
        self._pool = pool
        self._name = name
        self._channel = channel
        self._session: Session | None = None
        self._end = 0
        self._trusted_until_s = 0.0
        self._changed = asyncio.Event()
        self._asking = asyncio.Lock()

    async def wait(self, after: int) -> None:
        """Wait for an entry. Returns early on a lost connection; raises if connecting fails."""
        while True:
            async with self._asking:
                if self._session is None:
                    # This is usually quick: the caller's last read has left an idle connection.
                    session = await self._pool.take()
                    if session.is_pooled:
                        self._pool.give_back(session)
                        break
                    self._session = session
                    await self._ask(session)
                elif asyncio.get_running_loop().time() >= self._trusted_until_s:
                    with suppress(RegistryError):
                        await self._ask(self._session)
            if not self._is_over(after):
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(self._trusted_until_s):
                        await self._changed.wait()
            if self._is_over(after):
                return
        await self._poll(after)

    def rest(self) -> None:
        """Stop listening until the next wait, unless a wait is using the connection."""
        if not self._asking.locked():
            self.close()

    def close(self) -> None:
        if (session := self._session) is not None:
            self._session = None
            session.close()
            self._wake()

    def _is_over(self, after: int) -> bool:
        return self._end > after or self._session is None

    async def _poll(self, after: int) -> None:
        with suppress(TimeoutError):  # if the database hangs, the caller's next read reports it
            for polls in itertools.count():
                await asyncio.sleep(POLLING.pause_s(polls))
                async with asyncio.timeout(SILENCE_S):
                    [[end]] = await self._pool.fetch(statements.END, self._name)
                if end > after:
                    return

    async def _ask(self, session: Session) -> None:
        """Start listening, then query the log's last position. This order misses no append."""
        self._end = 0  # reset it, since the log is shorter after a database restore
        try:
            with self._pool.using(session):
                async with asyncio.timeout(SILENCE_S):
                    session.connection.add_termination_listener(self._on_lost)
                    await session.connection.add_listener(self._channel, self._on_notification)
                    [[end]] = await session.fetch(statements.END, self._name)
                    self._heard(end)
        except BaseException:
            self.close()
            raise

    def _on_lost(self, connection: object) -> None:
        if self._session is not None and connection is self._session.connection:
            self.close()

    def _on_notification(self, connection: object, pid: int, channel: str, payload: str) -> None:
        self._heard(int(payload))

    def _heard(self, end: int) -> None:
        if end >= self._end:  # ignore a lower position; `_ask` detects a log that has shrunk
            self._end = end
            self._trusted_until_s = asyncio.get_running_loop().time() + SILENCE_S
            self._wake()

    def _wake(self) -> None:
        self._changed.set()
        self._changed.clear()

"""A lock in the key-value store, in the format of `registry lock` and `consul lock`.

The lock is treated as lost at the deadline that `client_rules.locks` explains.
"""

import asyncio
import math
import os
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import override

import httpx
import msgspec

from .changes import Changes, WatchFeed
from .client_rules.locks import DEFAULT_TTL_S, KEY_NAME, LOCK_FLAGS, LockTimes
from .connection import (
    CLEANUP_S,
    Connection,
    Outage,
    Watch,
    blocking_read,
    decode,
    index_of,
    path_of,
)
from .errors import LockLost, LockTimeout, Refused, RegistryError, Unavailable
from .keys import KV, Entry, encode_value, entry_of
from .tasks import Tasks, Turns, logger
from .timing import Duration, api_duration, now, pause, seconds

DEFAULT_TTL = f"{DEFAULT_TTL_S}s"
#: The longest lock delay that servers apply.
TTL_MAX_S = 60

_CONSISTENT = {"consistent": ""}


class Holder(msgspec.Struct, frozen=True):
    """The holder of a lock, as others see it: the value that it gave, and its `Lock.fence`."""

    value: bytes
    fence: int

    @property
    def text(self) -> str:
        """The value as UTF-8."""
        return self.value.decode()

    @override
    def __repr__(self) -> str:
        # Leave out the value, which may be a secret.
        return f"Holder(fence={self.fence})"


async def read_holder(connection: Connection, name: str) -> Holder | None:
    return _holder_of(await connection.request("GET", _path_of(name), _CONSISTENT, accept=[404]))


def holder_changes(connection: Connection, name: str) -> Changes[Holder | None]:
    watch = Watch(connection, _path_of(name), _CONSISTENT, accept=[404])
    return Changes(connection, WatchFeed(watch, _holder_of))


def _path_of(name: str) -> str:
    return path_of(KV, f"{name.strip('/')}/{KEY_NAME}")


def _lock_entry_of(response: httpx.Response) -> Entry | None:
    """Return the entry of a lock's key. Raises `Refused` if the key has another use."""
    entry = entry_of(response)
    if entry and entry.flags != LOCK_FLAGS:
        raise Refused(f"the key {entry.key} is not a lock; choose another name", 409)
    return entry


def _holder_of(response: httpx.Response) -> Holder | None:
    entry = _lock_entry_of(response)
    # The key keeps the value of a holder whose session has ended.
    return Holder(entry.value, entry.modify_index) if entry and entry.session else None


class _Created(msgspec.Struct):
    id: str = msgspec.field(name="ID")


class _Session:
    """A session, and the time on our own clock until which we can rely on it."""

    def __init__(self, connection: Connection, name: str, ttl_s: float) -> None:
        self._connection = connection
        self._name = name
        self.times = LockTimes(ttl_s)
        self.id = ""
        self.safe_until = -math.inf

    async def create(self) -> None:
        ttl, delay = api_duration(self.times.ttl_s), api_duration(self.times.lock_delay_s)
        fields = {"Name": self._name, "TTL": ttl, "LockDelay": delay}
        created = await self._connection.send("PUT", "/v1/session/create", body=fields)
        self.id, self.safe_until = decode(created, _Created).id, -math.inf

    async def renew(self) -> bool:
        """Renew once. Returns False if the session has ended."""
        sent_at = now()
        path = f"/v1/session/renew/{self.id}"
        answer = await self._connection.send("PUT", path, accept=[404], timeout_s=self.times.ttl_s)
        if answer.is_success:
            self.safe_until = max(self.safe_until, sent_at + self.times.safe_s)
        return answer.is_success


class Lock:
    """A lock that was acquired. Any thread may use it."""

    def __init__(self, name: str, fence: int, why_lost: Callable[[], str]) -> None:
        self.name = name
        #: The fencing token, which is greater than that of every earlier holder. Send it with each
        #: write, so that the receiver can reject the late writes of an earlier holder.
        self.fence = fence
        self._why_lost = why_lost

    @property
    def held(self) -> bool:
        return not self._why_lost()

    def check(self) -> None:
        """Raise `LockLost` unless the lock is held. It reads the clock, and sends no request."""
        if reason := self._why_lost():
            raise LockLost(f"the lock {self.name} is lost: {reason}")


class Contender:
    """Acquires a lock once, and keeps renewing its session.

    Calls `on_lost` on the event loop if the lock is lost.
    """

    def __init__(
        self,
        connection: Connection,
        turns: Turns,
        name: str,
        ttl: Duration,
        value: str | bytes,
        on_lost: Callable[[], None],
    ) -> None:
        if not 0 < seconds(ttl) <= TTL_MAX_S:
            raise ValueError(f"the ttl of a lock must be more than 0, and at most {TTL_MAX_S}s")
        self._connection = connection
        self._name = name
        self._on_lost = on_lost
        self._path = _path_of(name)
        self._value = encode_value(value)
        self._turn = turns.of(self._path)
        self._session = _Session(connection, f"Lock at '{name}'", seconds(ttl))
        self._fence = 0
        self._pid = os.getpid()
        self._ended = ""  # the reason why the lock is no longer held

    @asynccontextmanager
    async def held(self, tasks: Tasks, wait: Duration | None) -> AsyncIterator[Lock]:
        """Hold the lock during the block. Raises `LockLost` after a block that has lost it."""
        deadline = math.inf if wait is None else now() + seconds(wait)
        # Let only one contender per client wait for this lock. Each needs a session and a
        # connection, and waiters that use up all connections would block the holder's renewals.
        try:
            async with asyncio.timeout(None if wait is None else seconds(wait)):
                await self._turn.acquire()
        except TimeoutError:
            raise self._timeout() from None
        try:
            await self._acquire(deadline)
            lock = Lock(self._name, self._fence, self._why_lost)
            guard = tasks.start(self._guard())
            try:
                yield lock
                lock.check()
            finally:
                self._ended = self._why_lost() or "its block has ended"
                guard.cancel()
        finally:
            try:
                if self._session.id and os.getpid() == self._pid:
                    await tasks.clean_up(self._release())
            finally:
                self._turn.release()

    def _timeout(self) -> LockTimeout:
        return LockTimeout(f"the lock {self._name} did not become free in time")

    async def _acquire(self, deadline: float) -> None:
        outage = Outage(f"acquire the lock {self._name}")
        failures = 0
        while True:
            try:
                if await self._try_to_acquire(deadline):
                    return
                outage.end()
                failures = 0
            except Unavailable as error:
                if now() >= deadline or self._connection.values_file:
                    raise
                outage.begin(error)
                failures += 1
                await pause(failures, deadline - now())

    async def _try_to_acquire(self, deadline: float) -> bool:
        """Try once to acquire the lock, and return whether that succeeded.

        If another session holds it, wait for the key to change before returning False. That wait
        lasts at most a third of the TTL, so that our session does not expire meanwhile.
        """
        session = self._session
        if not (session.id and await session.renew()):
            await session.create()
        entry, index = await self._read()
        if not (entry and entry.session):
            await self._connection.send(
                "PUT", self._path, {"acquire": session.id, "flags": LOCK_FLAGS}, self._value
            )
            entry, index = await self._read()
        if entry and entry.session == session.id:
            self._fence = entry.modify_index
            return await session.renew() and not self._why_lost()
        if (left_s := deadline - now()) <= 0:
            raise self._timeout()
        if entry and entry.session:
            await self._read(index, min(session.times.waiter_renewal_s, left_s))
        else:  # the lock delay is in effect
            await asyncio.sleep(min(session.times.delay_retry_s, left_s))
        return False

    async def _read(self, index: int = 0, wait_s: float = 0) -> tuple[Entry | None, int]:
        found = await blocking_read(self._connection, self._path, _CONSISTENT, index, wait_s, [404])
        return _lock_entry_of(found), index_of(found)

    def _why_lost(self) -> str:
        if os.getpid() != self._pid:
            return "it stays with the parent process after a fork"
        is_late = now() >= self._session.safe_until
        return self._ended or ("its session was not renewed in time" if is_late else "")

    def _lose(self, reason: str) -> None:
        if not self._ended:
            self._ended = reason
            self._on_lost()

    async def _guard(self) -> None:
        session = self._session
        async with asyncio.TaskGroup() as group:
            try:
                group.create_task(self._watch_key())
                while not self._why_lost():
                    interval_s = session.times.holder_renewal_s
                    await asyncio.sleep(min(interval_s, session.safe_until - now()))
                    # Renew in a separate task, so that a request stuck at a lost leader does not
                    # delay the next renewal.
                    if not self._why_lost():
                        group.create_task(self._renew())
            finally:
                self._lose(self._why_lost() or "the client was closed")

    async def _renew(self) -> None:
        with suppress(RegistryError):  # the lock stays valid until `safe_until`
            if not await self._session.renew():
                self._lose("its session has ended")

    async def _watch_key(self) -> None:
        watch = Watch(self._connection, self._path, _CONSISTENT, accept=[404])
        while not self._ended:
            try:
                entry = entry_of(await watch.next())
            except Unavailable:
                continue  # the lock counts as held until its deadline
            except Refused as error:
                self._lose(f"its key cannot be read: {error}")
            else:
                if not entry or entry.session != self._session.id:
                    self._lose("its session no longer holds the key")

    async def _release(self) -> None:
        """Release the key before ending the session. Otherwise the lock delay would apply."""
        session = self._session
        # Retry during a leader election, but not if the agent has been unreachable for most of a
        # TTL.
        is_alive = now() < session.safe_until
        retrying = partial(self._connection.request, is_repeatable=True)
        send = retrying if is_alive else self._connection.send
        try:
            async with asyncio.timeout(CLEANUP_S):
                deleting = {"cas": self._fence}
                if not (self._fence and decode(await send("DELETE", self._path, deleting), bool)):
                    await send("PUT", self._path, {"release": session.id, "flags": LOCK_FLAGS})
                await send("PUT", f"/v1/session/destroy/{session.id}")
        except (RegistryError, TimeoutError) as error:
            reason = str(error) or "no answer"
            logger.warning("cannot release the lock %s, it will expire: %s", self._name, reason)


@asynccontextmanager
async def cancelled_when_lost(
    holding: Callable[[Callable[[], None]], AbstractAsyncContextManager[Lock]],
) -> AsyncIterator[Lock]:
    """Hold a lock, and cancel the block if it is lost. `holding` takes the `on_lost` callback."""
    block = asyncio.timeout(None)
    async with holding(lambda: block.reschedule(0)) as lock:
        try:
            async with block:
                yield lock
        except TimeoutError:
            if not block.expired():
                raise  # the application's own timeout, not the loss of the lock

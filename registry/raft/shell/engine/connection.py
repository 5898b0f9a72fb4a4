"""Wraps an engine plugin's log, adding timeouts and turning its errors into `EngineUnavailable`."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, suppress

import msgspec

from registry.errors import EngineUnavailable, RegistryError
from registry.hooks import AppendRefused, EngineDescription, ExternalLog, Item, LogTrimmed
from registry.raft.shell.engine.records import first_record
from registry.raft.shell.parts import OpenLog, ShellParts

_CLOSE_LIMIT_S = 1.0


def new_holder_name(parts: ShellParts) -> str:
    """Return a unique name for one claim of the lease.

    A new name gets a new epoch, so the engine rejects delayed calls from this server's earlier
    claims.
    """
    return f"{parts.server_id}/{parts.rng.getrandbits(64):016x}"


class LogConnection:
    """A connection to one log of an engine, opened at the first call. Use it with `aclosing`.

    Its methods behave like those of `ExternalLog`, but raise the errors that `call` describes.
    """

    def __init__(self, open_log: OpenLog, engine: str, name: str, limit_s: float) -> None:
        self._open_log = open_log
        self._engine = engine
        self._name = name
        self._limit_s = limit_s
        self._log: ExternalLog | None = None
        self._host = ""

    async def call[T](
        self, call: Callable[[ExternalLog], Awaitable[T]], *, is_limited: bool = True
    ) -> T:
        """Call the log, with a timeout if `is_limited`.

        Every error except `AppendRefused` and `LogTrimmed` is converted to `EngineUnavailable`.
        """
        limit = asyncio.timeout(self._limit_s if is_limited else None)
        try:
            async with limit:
                if self._log is None:
                    opened = await self._open_log(self._engine, self._name)
                    self._log = self._log or opened  # `reopen` may have connected meanwhile
                return await call(self._log)
        except AppendRefused, LogTrimmed:
            raise
        except Exception as error:  # a plugin's library has errors of its own
            if limit.expired():
                last = f"; its last host was {self._host}" if self._host else ""
                raise self.error(f"no answer within {self._limit_s:.1f} s{last}") from None
            text = str(error) if isinstance(error, RegistryError) else _described(error)
            raise self.error(text) from error

    async def claim(self, holder: str, ttl_s: float) -> int:
        return await self.call(lambda log: log.claim(holder, ttl_s))

    async def release(self, holder: str) -> None:
        await self.claim(holder, 0)

    async def append(self, epoch: int, first: int, records: Sequence[bytes]) -> None:
        await self.call(lambda log: log.append(epoch, first, records))

    async def read(self, position: int) -> Sequence[bytes]:
        return await self.call(lambda log: log.read(position))

    async def trim(self, to: int) -> None:
        await self.call(lambda log: log.trim(to))

    async def get(self, key: str) -> Item | None:
        return await self.call(lambda log: log.get(key))

    async def put(
        self, key: str, value: bytes, *, version: int | None = None, epoch: int | None = None
    ) -> int:
        return await self.call(lambda log: log.put(key, value, version=version, epoch=epoch))

    async def delete(self, key: str) -> None:
        await self.call(lambda log: log.delete(key))

    async def versions(self, prefix: str) -> Mapping[str, int]:
        return await self.call(lambda log: log.versions(prefix))

    async def get_json[T](self, key: str, kind: type[T]) -> tuple[T | None, int]:
        """Return an item's decoded value and its version, or (None, 0) if the item is missing."""
        if (item := await self.get(key)) is None:
            return None, 0
        try:
            return msgspec.json.decode(item.value, type=kind), item.version
        except msgspec.DecodeError:
            raise self.error(
                f"the item {key} of its log {self._name} is corrupt; delete it"
            ) from None

    async def put_json(
        self, key: str, value: object, *, version: int | None = None, epoch: int | None = None
    ) -> int:
        return await self.put(key, msgspec.json.encode(value), version=version, epoch=epoch)

    @property
    def host(self) -> str:
        """The database host from the last `describe`, for use in messages."""
        return self._host or "the database"

    async def describe(self) -> EngineDescription:
        description = await self.call(lambda log: log.describe())
        self._host = description.host
        return description

    def error(self, reason: str) -> EngineUnavailable:
        return EngineUnavailable(self._engine, reason)

    async def create(self) -> None:
        """Write the first record of a new log. Raises `EngineUnavailable`."""
        epoch = await self.claim("creator", self._limit_s)
        with suppress(AppendRefused):  # an earlier copy of this request may have succeeded
            await self.append(epoch, 1, [first_record(self._name)])
        await self.release("creator")
        await self.validate_exists()

    async def validate_exists(self) -> None:
        """Raise `EngineUnavailable` unless this server finds the log that a leader has created."""
        with suppress(LogTrimmed):
            if (await self.read(1))[:1] != [first_record(self._name)]:
                raise self.error(
                    f"it has no log {self._name}; all servers need settings for the same database"
                )

    async def reopen(self, on_replaced: Callable[[], None]) -> None:
        """Reconnect with the current settings, then call `on_replaced`.

        That callback must end the calls on the old connection that have no timeout.

        Raises `EngineUnavailable` and keeps the old connection if the new one cannot find the log.
        """
        other = LogConnection(self._open_log, self._engine, self._name, self._limit_s)
        async with aclosing(other):
            await other.validate_exists()
            self._log, other._log = other._log, self._log
            on_replaced()
            # Let calls on the old connection end before closing it.
            await asyncio.sleep(self._limit_s)

    async def aclose(self) -> None:
        if self._log is not None:
            self._limit_s = _CLOSE_LIMIT_S
            with suppress(EngineUnavailable):
                await self.call(lambda log: log.close())


def _described(error: Exception) -> str:
    return " ".join(f"{type(error).__name__}: {error}".split())

"""One connection, either directly to PostgreSQL or through a pooler.

A direct connection has its own backend, which keeps settings and prepared statements. Behind a
pooler, each statement may run in another backend, which other clients share. There a statement is
unnamed, carries its settings, and leaves nothing behind. Both take one round trip.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Self

import asyncpg
import msgspec
from asyncpg.prepared_stmt import PreparedStatement

from registry.errors import RegistryError

from . import statements
from .settings import Address, Settings, parse_url
from .tls import Tls

_NO_GUARD = "true"

_CREATED_MEANWHILE = (
    asyncpg.UniqueViolationError,
    asyncpg.DuplicateSchemaError,
    asyncpg.DuplicateTableError,
    asyncpg.DuplicateObjectError,
)

#: The errors with which some hosted databases refuse the query for their WAL timeline.
_HIDDEN = (
    asyncpg.InsufficientPrivilegeError,
    asyncpg.FeatureNotSupportedError,
    asyncpg.UndefinedFunctionError,
    asyncpg.ObjectNotInPrerequisiteStateError,
)


def _message(kind: bytes, body: bytes) -> bytes:
    return kind + (len(body) + 4).to_bytes(4) + body


#: Parse, Bind and Execute for an unnamed statement without parameters; see "Message Formats" in
#: PostgreSQL's manual. No Sync follows, so the next statement runs in the same transaction.
_LIMIT_LOCK_WAITS = (
    _message(b"P", b"\0" + statements.POOLED_LOCK_LIMIT.encode() + bytes(3))
    + _message(b"B", bytes(8))
    + _message(b"E", bytes(5))
)


class Primary(msgspec.Struct, frozen=True):
    """A running PostgreSQL that accepts writes. After a restart it is another `Primary`."""

    address: Address
    started_us: int
    #: Equal for a database and its physical copies. Timelines are comparable only if this id is
    #: equal.
    system_id: int
    #: Grows with each promotion; 0 if unknown.
    timeline: int


class Session:
    """One connection. Its errors (`problems.FAILURES`, `RegistryError`) do not name the host."""

    def __init__(
        self, connection: asyncpg.Connection, primary: Primary, schema: str, guard: str
    ) -> None:
        self.connection = connection
        self.primary = primary
        self.is_pooled = guard != _NO_GUARD
        self._schema = schema
        self._guard = guard
        self._prepared: dict[str, PreparedStatement] = {}

    @classmethod
    async def open(cls, address: Address, settings: Settings, tls: Sequence[Tls]) -> Self:
        """Connect to a host, without writing anything. Refuses a standby."""
        connection = await _connect(address, settings, tls)
        try:
            is_read_only, pid, started_us = await connection.fetchrow(statements.BACKEND)
            if is_read_only:
                raise RegistryError("it is a standby or read-only (url must name the primary)")
            # Detect a pooler: it reports an invented process id to its clients.
            if pid != connection.get_server_pid():
                guard = statements.POOLED_GUARD.format(started_us=started_us)
            else:
                guard = _NO_GUARD
                await connection.execute(statements.SESSION)
            lineage = 0, 0
            with suppress(*_HIDDEN):
                lineage = await connection.fetchrow(statements.LINEAGE.format(guard=guard))
        except BaseException:
            connection.terminate()
            raise
        return cls(connection, Primary(address, started_us, *lineage), settings.schema, guard)

    async def fetch(self, statement: str, *arguments: object) -> list[Any]:
        """Run one of `statements` as its own transaction, and return its rows."""
        if statement not in self._prepared:
            text = statement.format(schema=f'"{self._schema}"', guard=self._guard)
            # asyncpg sends the text of an unnamed statement with each call.
            name = "" if self.is_pooled else f"registry_{len(self._prepared)}"
            self._limit_lock_waits()
            self._prepared[statement] = await self.connection.prepare(text, name=name)
        while True:
            # Retry a serialization failure, which has had no effect. It can occur behind a pooler,
            # where the role's isolation level applies.
            with suppress(asyncpg.SerializationError):
                self._limit_lock_waits()
                rows: list[Any] = await self._prepared[statement].fetch(*arguments)
                return rows

    def _limit_lock_waits(self) -> None:
        """Behind a pooler, limit how long the statement that is sent next may wait for a lock.

        asyncpg cannot send two statements at once, so this writes to its socket. It skips the
        replies, since they have no rows. BEGIN and COMMIT would take two more round trips, and a
        server that pauses between them would keep its locks.
        """
        if self.is_pooled and not self.connection.is_closed():
            self.connection._transport.write(_LIMIT_LOCK_WAITS)

    async def missing_tables(self) -> list[str]:
        has_key = dict(
            await self.fetch(statements.TABLES_FOUND, self._schema, " ".join(statements.TABLES))
        )
        if not all(has_key.values()):  # an unfinished restore: `pg_dump` adds primary keys last
            raise RegistryError("its tables lack primary keys (finish or repeat the restore)")
        return [name for name in statements.TABLES if name not in has_key]

    async def create_tables(self) -> None:
        """Create the schema and the tables that are missing."""
        if not (missing := await self.missing_tables()):
            return
        script = f'SET LOCAL search_path = "{self._schema}";'
        if not await self.fetch(statements.SCHEMA_FOUND, self._schema):
            script += f'CREATE SCHEMA "{self._schema}";'
        script += "".join(statements.TABLES[name] for name in missing)
        with suppress(*_CREATED_MEANWHILE):  # another server may have just created all of them
            await self.connection.execute(script)

    def close(self) -> None:
        self.connection.terminate()


async def _connect(address: Address, settings: Settings, tls: Sequence[Tls]) -> asyncpg.Connection:
    """Connect in the first of the ways in `tls` that the host accepts."""
    url = parse_url(settings.url)
    connect = partial(
        asyncpg.connect,
        host=address.host,
        port=address.port,
        user=url.user or None,
        password=settings.password or url.password or None,
        database=url.database or None,
        statement_cache_size=0,
    )
    for choice in tls[:-1]:
        try:
            return await connect(ssl=choice)
        except asyncpg.InvalidPasswordError:
            raise
        except ConnectionError, asyncpg.InvalidAuthorizationSpecificationError:
            pass  # the host has no TLS, or its pg_hba.conf allows this role only without TLS
    return await connect(ssl=tls[-1])

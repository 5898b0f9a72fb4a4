"""Connections to the primary.

The pool of asyncpg resets a connection after each use, and waits for the database after a cancelled
call. This one only closes the socket. It sends no cancel request either: that would make a commit
visible before a synchronous standby has it.
"""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress
from typing import Any

import asyncpg

from registry.errors import RegistryError

from . import statements
from .settings import VERIFYING_MODES, Settings, parse_url

#: The time to connect to one of several hosts, before the next one is tried.
HOST_LIMIT_S = 2.0

FAILURES = (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)

_CREATED_MEANWHILE = (
    asyncpg.UniqueViolationError,
    asyncpg.DuplicateSchemaError,
    asyncpg.DuplicateTableError,
    asyncpg.DuplicateObjectError,
)


class PrimaryPool:
    """Each running call has its own connection, so none waits for another. A server runs three."""

    def __init__(self, settings: Settings) -> None:
        self._settings, self._url, self._tls = settings, parse_url(settings.url), _tls(settings)
        self._hosts = list(self._url.hosts)  # those that failed last are at the end
        self._idle: list[asyncpg.Connection] = []
        self._is_closed = False

    async def fetch(self, statement: str, *arguments: object) -> list[Any]:
        """Run one statement and return its rows. Raises `RegistryError`."""
        connection = await self.take()
        try:
            rows: list[Any] = await connection.fetch(statement, *arguments)
        except BaseException as error:
            connection.terminate()
            self.drop_idle()  # otherwise each dead one would cost another call
            if isinstance(error, FAILURES):
                raise RegistryError(_reason(error)) from None
            raise
        self._idle.append(connection)
        if self._is_closed:
            self.drop_idle()
        return rows

    async def take(self) -> asyncpg.Connection:
        """Return a connection that the caller then owns. Raises `RegistryError`."""
        while self._idle:
            if not (connection := self._idle.pop()).is_closed():
                return connection
        reasons = []
        for host, port in tuple(self._hosts):
            try:
                async with asyncio.timeout(HOST_LIMIT_S if len(self._hosts) > 1 else None):
                    return await self._connect(host, port)
            except BaseException as error:
                self._hosts.remove((host, port))
                self._hosts.append((host, port))
                if not isinstance(error, (*FAILURES, RegistryError)):
                    raise
                reasons.append(f"{host}:{port}: {_reason(error)}")
        raise RegistryError("; ".join(sorted(reasons)))

    def drop_idle(self) -> None:
        while self._idle:
            self._idle.pop().terminate()

    def close(self) -> None:
        self._is_closed = True
        self.drop_idle()

    async def _connect(self, host: str, port: int) -> asyncpg.Connection:
        connection = await asyncpg.connect(
            host=host,
            port=port,
            user=self._url.user or None,
            password=self._settings.password or self._url.password or None,
            database=self._url.database or None,
            ssl=self._tls,
            server_settings={"application_name": "registry"},
        )
        try:
            await _prepare(connection, self._settings.schema)
        except BaseException:
            connection.terminate()
            raise
        return connection


async def _prepare(connection: asyncpg.Connection, schema: str) -> None:
    await connection.execute(statements.SESSION.format(schema=schema))
    is_read_only, has_schema, has_tables = await connection.fetchrow(statements.INSPECT, schema)
    if is_read_only:
        raise RegistryError("it is a standby or read-only; url must name the primary")
    if not has_tables:
        create_schema = "" if has_schema else f'CREATE SCHEMA "{schema}";'
        try:
            with suppress(*_CREATED_MEANWHILE):  # by another server, also in one transaction
                await connection.execute(create_schema + statements.TABLES)
        except asyncpg.InsufficientPrivilegeError as error:
            remedy = 'see "Permissions" in the README of registry-postgres'
            raise RegistryError(f"cannot create the tables: {_reason(error)}; {remedy}") from None


def _tls(settings: Settings) -> ssl.SSLContext | str:
    if settings.sslmode not in VERIFYING_MODES:
        return settings.sslmode
    files = f"ca_file {settings.ca_file}"
    try:
        context = ssl.create_default_context(cafile=settings.ca_file or None)
        if settings.cert_file:
            files = f"cert_file {settings.cert_file} with key_file {settings.key_file}"
            # Without a password, OpenSSL would ask for that of an encrypted key on the terminal.
            context.load_cert_chain(settings.cert_file, settings.key_file, password="")
    except OSError as error:
        raise ValueError(f"cannot load {files}: {_reason(error)}") from None
    context.check_hostname = settings.sslmode == "verify-full"
    return context


def _reason(error: BaseException) -> str:
    """Only the first line: the details of a database error may quote stored values."""
    return str(error).partition("\n")[0] or "no answer"

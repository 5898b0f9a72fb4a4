"""The texts of errors and warnings, each with its remedy."""

import socket
import ssl
from collections.abc import Iterator, Mapping, Sequence

import asyncpg

from .settings import Address

FAILURES = (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)

_REMEDIES: Mapping[type[BaseException], str] = {
    ConnectionRefusedError: "start it, or name the new primary in url",
    socket.gaierror: "check the host name in url",
    ssl.SSLCertVerificationError: "check ca_file, and that the certificate names this host",
    asyncpg.InvalidPasswordError: "correct the password in the settings, and run: registry reload",
    asyncpg.InvalidAuthorizationSpecificationError: "check the role, pg_hba.conf and sslmode",
    asyncpg.InvalidCatalogNameError: "create the database, or correct url",
    asyncpg.InsufficientPrivilegeError: 'see "Permissions" in the README of registry-postgres',
    asyncpg.TooManyConnectionsError: "raise max_connections or the role's limit",
    asyncpg.ProtocolViolationError: "if this is a pooler, check its log, users and databases",
    asyncpg.DiskFullError: "free space on its disk",
    asyncpg.ReadOnlySQLTransactionError: "url must name the primary",
    asyncpg.LockNotAvailableError: "look for a missing synchronous standby or a long transaction",
}


def reason(error: BaseException) -> str:
    """Return an error's first line, plus advice. The other lines may quote stored values."""
    if isinstance(error, asyncpg.DivisionByZeroError):  # see `statements.POOLED_GUARD`
        return "the pooler now leads to another server, or the database has restarted"
    text = str(error).partition("\n")[0] or "no answer"
    remedy = next((_REMEDIES[kind] for kind in type(error).__mro__ if kind in _REMEDIES), "")
    return f"{text} ({remedy})" if remedy else text


def warnings(
    host: Address, setup: Mapping[str, object], rivals: Sequence[Address]
) -> Iterator[str]:
    """Yield warnings about unsafe database settings in `setup`, and about other writable hosts."""
    for rival in sorted(set(rivals) - {host}):
        yield f"{rival} accepts writes beside the primary {host}: stop it, or make it a standby"
    if not setup["synchronous_standby_names"]:
        yield (
            f"commits on {host} are not synchronous on a standby, so a failover can lose "
            "acknowledged writes: set synchronous_standby_names"
        )
    elif not setup["standbys"]:
        yield (
            f"commits on {host} wait for a synchronous standby, and none is connected: start one, "
            "or clear synchronous_standby_names"
        )
    if not setup["fsync"]:
        yield f"fsync is off on {host}, so a power failure can destroy the data: turn it on"
    if not setup["autovacuum"]:
        yield f"autovacuum is off on {host}, so the tables grow without bound: turn it on"

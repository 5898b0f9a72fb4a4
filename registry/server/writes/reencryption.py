"""The leader's step for `Reencrypt`: it finds the next secrets, and makes their new ciphertexts."""

import asyncio
import hashlib
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from registry.server.host import ReplicatedState
from registry.server.secrets.keeper import SecretKeeper
from registry.server.writes.steps import Proceed, Write, WriteStep
from registry.state.base import ReadOptions, Refused
from registry.state.reencryption import NewCiphertext, Reencrypt
from registry.state.secret_rows import SECRET_TABLES
from registry.storage.store import Reader, prefix_stop

#: The most rows and bytes that one `Reencrypt` command handles, to keep the event loop responsive.
#: The last row may go over the byte limit.
ROWS_MAX: Final = 128
_BYTES_MAX: Final = 128 << 10


def reencryption(state: ReplicatedState, keeper: SecretKeeper | None) -> WriteStep:
    return WriteStep("encrypt secrets again", (Reencrypt,), partial(_run, state, keeper))


async def _run(
    state: ReplicatedState, keeper: SecretKeeper | None, write: Write, proceed: Proceed
) -> Any:
    assert isinstance(write.command, Reencrypt)
    if keeper is None:
        return Refused("secrets need access control: set acl.enabled", "conflict")
    await asyncio.sleep(0)  # yield, even if these rows have no secrets to encrypt
    await state.read_barrier(ReadOptions())
    secrets, next_start = _next_secrets(state.machine.reader, write.command.start)
    ciphertexts = [
        NewCiphertext(row, hashlib.sha256(old).digest(), new)
        for row, key, old in secrets
        if (new := await keeper.encryptor.reencrypt(key, old)) != old
    ]
    if not ciphertexts:
        return next_start
    command = replace(write.command, ciphertexts=tuple(ciphertexts), next_start=next_start)
    return await proceed(replace(write, command=command))


def _next_secrets(reader: Reader, start: bytes) -> tuple[list[tuple[bytes, bytes, bytes]], bytes]:
    """Return the next batch of secrets from `start` on, each as (storage key, name, ciphertext),
    and the storage key at which to continue, which is empty at the end."""
    found: list[tuple[bytes, bytes, bytes]] = []
    rows = size = 0
    for table in SECRET_TABLES:
        first = max(start, table.prefix)
        stop = prefix_stop(table.prefix) or b""
        for row, raw in reader.scan(first, stop, limit=ROWS_MAX + 1) if first < stop else ():
            if rows == ROWS_MAX or size >= _BYTES_MAX:
                return found, row
            rows = rows + 1
            size = size + len(raw)
            if sealed := table.sealed(raw):
                found.append((row, table.key(row, raw), sealed))
    return found, b""

"""The calls that fetch a dump of the state."""

import asyncio
import tempfile
from contextlib import suppress
from typing import IO, Final, override

import msgspec

from registry.calls.base import Call, CallTarget, LeaderCall, decode, encode
from registry.errors import RegistryError
from registry.state.acl.declarations import needs
from registry.state.backup.dump import StaleSource, StateDump

DUMP_NEXT = "dump-next"
DUMP_CLOSE = "dump-close"

#: Time limit for fetching the whole state from the leader.
DUMP_LIMIT_S: Final = 600.0

#: A fetched dump is buffered in memory up to this size, and in a temporary file beyond it.
_SPOOL_BYTES_MAX = 8 << 20
_CHUNK_BYTES = 256 << 10


class DumpOpened(msgspec.Struct, frozen=True, array_like=True):
    handle: int
    index: int
    term: int


class StaleDumpOpened(DumpOpened, frozen=True, array_like=True):
    """The answer to `StaleDumpCall` of a server without a leader. `stale` is otherwise missing."""

    stale: StaleSource | None = None


class DumpHandle(msgspec.Struct, frozen=True, array_like=True):
    handle: int


class DumpCall(LeaderCall[StateDump], frozen=True, array_like=True):
    """Asks for a dump of the leader's state, with all writes committed before the call."""

    method = "dump-open"
    authorize = needs("acl", "write")
    takes_s = DUMP_LIMIT_S

    @override
    async def send(self, target: CallTarget) -> StateDump:
        return await _fetch(self, target)


class StaleDumpCall(Call[StateDump], frozen=True, array_like=True):
    """Like `DumpCall`, but a server that reaches no leader dumps its own state.

    It does not wait for an election, so send `DumpCall` first. Raises `IncompleteState`.
    """

    method = "dump-open-stale"
    level = 6
    authorize = needs("acl", "write")
    takes_s = DUMP_LIMIT_S

    @override
    async def send(self, target: CallTarget) -> StateDump:
        return await _fetch(self, target)


async def _fetch(call: Call[StateDump], target: CallTarget) -> StateDump:
    """Fetch the whole dump. Returns when all of it has arrived."""
    opened = decode(await target.call(call.method, call.body()), StaleDumpOpened)
    handle = encode(DumpHandle(opened.handle))
    file: IO[bytes] = tempfile.SpooledTemporaryFile(_SPOOL_BYTES_MAX)  # noqa: SIM115
    try:
        try:
            while chunk := await target.call(DUMP_NEXT, handle):
                await asyncio.to_thread(file.write, chunk)
        finally:
            with suppress(RegistryError):  # the dump also closes with the connection
                await target.call(DUMP_CLOSE, handle)
    except BaseException:
        file.close()
        raise
    file.seek(0)
    chunks = iter(lambda: file.read(_CHUNK_BYTES), b"")
    return StateDump(opened.index, opened.term, chunks, file.close, opened.stale)

"""`/v1/snapshot`: saves the replicated state to a file, and restores it."""

import asyncio
import io
from collections.abc import AsyncGenerator
from functools import partial
from typing import IO

from msgspec.structs import replace

from registry.agent.consul_import import SnapshotRefused, consul_import
from registry.agent.snapshot_file import (
    STATE_BYTES_MAX,
    Content,
    keys_error,
    read_archive,
    save_archive,
    spool,
)
from registry.calls.cluster import RestoreSpaceCall
from registry.errors import Corrupt
from registry.http.api import ApiRequest, ApiResponse, Routes, index_headers
from registry.http.operations import (
    BYTES,
    NOTHING,
    Body,
    ErrorResponse,
    QueryFlag,
    SuccessResponse,
    indexed,
)
from registry.http.requests.bodies import BODY_TOO_LARGE
from registry.http.requests.params import DATACENTER, STALE
from registry.http.requests.targets import origin_of, validate_datacenter
from registry.http.responses.errors import accepted
from registry.runtime.background import close_in_thread, file_in_background
from registry.server.restores import replace_state
from registry.state.backup.rows import BadRow
from registry.state.base import Command, ReadResult, Refused

routes = Routes()

CONTENT_TYPE = "application/x-gzip"
SAVED = indexed(BYTES, "The snapshot file", CONTENT_TYPE)

_STALE_RESTORE = ErrorResponse(500, "stale not allowed for restore")
_BAD_ROW = ErrorResponse(400, "the snapshot cannot be restored: …")
_CORRUPT = ErrorResponse(500, "failed to restore snapshot: …")
_OVERTAKEN = ErrorResponse(409, "another restore came in between; nothing was restored")
_STALE = QueryFlag("stale", "Not allowed: only the leader can restore.", errors=(_STALE_RESTORE,))
_NO_KEY = ErrorResponse(409, "nothing was restored, because secrets would be unreadable: …")
_KEY_REMEDY = (
    "After a rotation, `registry rotate secrets -restore-key=FINGERPRINT` brings a key back. "
    "If it is lost, restore with -allow-missing-keys"
)
_WITHOUT_KEYS = QueryFlag(
    "allow-missing-keys",
    "Restore even if a voter cannot decrypt the secrets.",
    errors=(_NO_KEY,),
    is_strict=True,
)
_NO_SPACE = ErrorResponse(409, "nothing was restored, because a disk is too full: …")
_SPACE_REMEDY = "Free or add space. To risk that these servers stop, restore with -allow-low-disk"
_WITHOUT_SPACE = QueryFlag(
    "allow-low-disk",
    "Restore even if a server seems to lack the disk space.",
    errors=(_NO_SPACE,),
    is_strict=True,
)
_FILE = Body(BYTES, "The snapshot file.", CONTENT_TYPE, errors=(BODY_TOO_LARGE,))
_RESTORED = SuccessResponse(NOTHING, "Restored")

#: How much of a request is written to disk at a time.
_BUFFER_BYTES = 1 << 20


@routes.get("/v1/snapshot", DATACENTER, STALE, SAVED)
async def save(request: ApiRequest) -> ApiResponse:
    """Return a snapshot of the replicated state."""
    return file_response(await save_archive(request.caller, stale=STALE.of(request)))


def file_response(saved: ReadResult[AsyncGenerator[bytes]]) -> ApiResponse:
    """The response that sends a snapshot file."""
    headers = index_headers(saved)
    return ApiResponse(200, content_type=CONTENT_TYPE, headers=headers, stream=saved.value)


@routes.put(
    "/v1/snapshot",
    *(DATACENTER, _STALE, _WITHOUT_KEYS, _WITHOUT_SPACE, _FILE),
    *(_RESTORED, _BAD_ROW, _CORRUPT, _OVERTAKEN),
    is_consuls=True,
)
async def restore(request: ApiRequest) -> ApiResponse:
    """Replace the replicated state by a snapshot, which may be one of Consul."""
    validate_datacenter(request)
    if _STALE.of(request):
        raise _STALE_RESTORE.error()
    # The leader checks the token too. Checking here keeps strangers from filling this agent's disk.
    (await request.caller.permissions()).validate("acl", "", "write")
    # Verify the whole file, then replace the state by commands (`registry.state.backup.restore`).
    convert = consul_import(request.agent.plugins).converter_of(request.caller)
    archive = spool()
    content = Content()
    try:
        await _receive(request, archive)
        state = await file_in_background(
            lambda throttle: read_archive(archive, throttle, convert, content=content),
            is_urgent=True,
        )
    except (BadRow, SnapshotRefused) as error:
        raise _BAD_ROW.error(error) from error
    except Corrupt as error:
        raise _CORRUPT.error(error) from error
    finally:
        await close_in_thread(archive)
    try:
        needed = [] if _WITHOUT_KEYS.of(request) else content.keys.needed
        if gap := await keys_error(request.caller, needed):
            raise _NO_KEY.error(f"{gap}. {_KEY_REMEDY}")
        if not _WITHOUT_SPACE.of(request) and (lack := await _space_error(request, state)):
            raise _NO_SPACE.error(f"{lack}. {_SPACE_REMEDY}")
        accepted(await replace_state(partial(_write_step, request), state))
    finally:
        await close_in_thread(state)
    return ApiResponse(200)


async def _space_error(request: ApiRequest, state: IO[bytes]) -> str:
    """Return which servers lack the disk space to restore `state`, or "" if none reports that."""
    state_bytes = state.seek(0, io.SEEK_END)
    state.seek(0)
    return "; ".join(await request.caller.ask(RestoreSpaceCall(state_bytes)))


async def _write_step[T](request: ApiRequest, command: Command[T]) -> T | Refused:
    return await request.caller.write(replace(command, origin=origin_of(request, "")))


async def _receive(request: ApiRequest, file: IO[bytes]) -> None:
    """Write the body to `file` and rewind it."""
    buffer = bytearray()
    async for part in request.body_parts(STATE_BYTES_MAX):
        buffer += part
        if len(buffer) >= _BUFFER_BYTES:
            await asyncio.to_thread(file.write, buffer)
            buffer = bytearray()
    await asyncio.to_thread(file.write, buffer)
    file.seek(0)

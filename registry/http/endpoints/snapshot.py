"""`/v1/snapshot`: saves the replicated state to a file, and restores it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import IO

from registry.agent.consul_snapshot import SnapshotRefused, converter_of
from registry.agent.snapshot_file import STATE_BYTES_MAX, read_archive, spool, write_archive
from registry.errors import Corrupt
from registry.http.api import ApiRequest, ApiResponse, Routes, index_headers
from registry.http.bodies import BODY_TOO_LARGE
from registry.http.errors import accepted
from registry.http.operations import BYTES, Body, ErrorResponse, QueryFlag, indexed
from registry.http.params import DATACENTER, STALE
from registry.http.targets import validate_datacenter
from registry.runtime.background import in_background
from registry.server.peers.calls import DumpCall, FactsCall
from registry.server.restores import replace_state
from registry.state.backup.rows import BadRow
from registry.state.base import ReadResult

routes = Routes()

CONTENT_TYPE = "application/x-gzip"

_STALE_RESTORE = ErrorResponse(500, "stale not allowed for restore")
_BAD_ROW = ErrorResponse(400, "the snapshot cannot be restored: …")
_CORRUPT = ErrorResponse(500, "failed to restore snapshot: …")
_OVERTAKEN = ErrorResponse(409, "another restore came in between; nothing was restored")
_STALE = QueryFlag("stale", "Not allowed: only the leader can restore.", errors=(_STALE_RESTORE,))
_FILE = Body(BYTES, "The snapshot file.", CONTENT_TYPE, errors=(BODY_TOO_LARGE,))

#: How much of a response is read from disk at a time, and how much of a request is written.
_BUFFER_BYTES = 1 << 20


@routes.get("/v1/snapshot", DATACENTER, STALE, indexed(BYTES, "The snapshot file", CONTENT_TYPE))
async def save(request: ApiRequest) -> ApiResponse:
    """Return a snapshot of the replicated state."""
    dump = await request.agent.backend.ask(DumpCall())
    servers = (await request.agent.backend.ask(FactsCall())).configuration
    file = await in_background(lambda throttle: write_archive(dump, servers, throttle))
    headers = index_headers(ReadResult(index=dump.index, value=None))
    return ApiResponse(200, content_type=CONTENT_TYPE, headers=headers, stream=_read_parts(file))


async def _read_parts(file: IO[bytes]) -> AsyncIterator[bytes]:
    try:
        while piece := await asyncio.to_thread(file.read, _BUFFER_BYTES):
            yield piece
    finally:
        await asyncio.to_thread(file.close)  # deleting a large file takes time


@routes.put("/v1/snapshot", DATACENTER, _STALE, _FILE, _BAD_ROW, _CORRUPT, _OVERTAKEN)
async def restore(request: ApiRequest) -> None:
    """Replace the replicated state by a snapshot, which may be one of Consul."""
    validate_datacenter(request)
    if _STALE.of(request):
        raise _STALE_RESTORE.error()
    # The leader checks each piece. This only keeps strangers from filling the agent's disk.
    (await request.agent.permissions()).validate("acl", "", "write")
    # Verify the whole file, then replace the state by commands (`registry.state.backup.restore`).
    archive, convert = spool(), converter_of(request.agent)
    try:
        await _receive(request, archive)
        state = await in_background(lambda throttle: read_archive(archive, throttle, convert))
    except (BadRow, SnapshotRefused) as error:
        raise _BAD_ROW.error(error) from error
    except Corrupt as error:
        raise _CORRUPT.error(error) from error
    finally:
        await asyncio.to_thread(archive.close)  # deleting a large file takes time
    try:
        accepted(await replace_state(request.agent.write, state))
    finally:
        await asyncio.to_thread(state.close)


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

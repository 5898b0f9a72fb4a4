"""`/v1/snapshot`: saves the replicated state to a file, and restores it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import IO

from registry.background import in_background
from registry.errors import Corrupt
from registry.http.api import ApiRequest, ApiResponse, HttpError, Routes, empty_response
from registry.http.errors import check
from registry.http.operations import (
    BYTES,
    PRESENT,
    Answer,
    Body,
    Operation,
    Parameter,
    Refusal,
)
from registry.http.options import DATACENTER, INDEX_HEADERS, STALE
from registry.http.params import datacenter
from registry.http.shapes.snapshot_file import STATE_BYTES_MAX, read_archive, spool, write_archive
from registry.server.restores import replace_state
from registry.server.rpc.calls import DumpCall, FactsCall
from registry.state.backup.rows import BadRow

routes = Routes()

CONTENT_TYPE = "application/x-gzip"

NO_STALE_RESTORE = "stale not allowed for restore"
_NOT_STALE = Parameter(
    "stale",
    "Not allowed: only the leader can restore.",
    PRESENT,
    refusals=(Refusal(500, NO_STALE_RESTORE),),
)

#: How much of a response is read from disk at a time, and how much of a request is written.
_BUFFER_BYTES = 1 << 20


@routes.get(
    "/v1/snapshot",
    Operation(
        summary="Return a snapshot of the replicated state",
        parameters=(DATACENTER, STALE),
        answers=(Answer(BYTES, "The snapshot file", media=(CONTENT_TYPE,), headers=INDEX_HEADERS),),
    ),
)
async def save(request: ApiRequest) -> ApiResponse:
    datacenter(request)
    dump = await request.agent.backend.ask(DumpCall())
    servers = (await request.agent.backend.ask(FactsCall())).configuration
    file = await in_background(lambda pace: write_archive(dump, servers, pace))
    headers = [
        ("X-Consul-Index", str(dump.index or 1)),
        ("X-Consul-Knownleader", "true"),
        ("X-Consul-Lastcontact", "0"),
    ]
    return ApiResponse(200, content_type=CONTENT_TYPE, headers=headers, stream=_read_parts(file))


async def _read_parts(file: IO[bytes]) -> AsyncIterator[bytes]:
    try:
        while piece := await asyncio.to_thread(file.read, _BUFFER_BYTES):
            yield piece
    finally:
        file.close()


@routes.put(
    "/v1/snapshot",
    Operation(
        summary="Replace the replicated state by a snapshot",
        parameters=(DATACENTER, _NOT_STALE),
        body=Body(
            BYTES,
            "The snapshot file.",
            CONTENT_TYPE,
            refusals=(Refusal(413, "Request body(… bytes) too large…"),),
        ),
        refusals=(
            Refusal(400, "the snapshot cannot be restored: …"),
            Refusal(500, "failed to restore snapshot: …"),
            Refusal(409, "another restore came in between; nothing was restored"),
        ),
    ),
)
async def restore(request: ApiRequest) -> ApiResponse:
    """Verify the whole file, then replace the state by commands (`state.backup.restore`)."""
    datacenter(request)
    if "stale" in request.query:
        raise HttpError(500, NO_STALE_RESTORE)
    archive = spool()
    try:
        await _receive(request, archive)
        state = await in_background(lambda pace: read_archive(archive, pace))
    except BadRow as problem:
        raise HttpError(400, f"the snapshot cannot be restored: {problem}") from problem
    except Corrupt as problem:
        raise HttpError(500, f"failed to restore snapshot: {problem}") from problem
    finally:
        await asyncio.to_thread(archive.close)  # deleting a large file takes time
    try:
        check(await replace_state(request.agent.write, state))
    finally:
        await asyncio.to_thread(state.close)
    return empty_response()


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

"""Saves and restores a snapshot for a client agent, on a connection of its own.

The client sends a request struct, followed by the file if it restores, and closes its side. The
server sends a reply struct, followed by the file if it saves, and closes the connection. The file
is streamed.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from registry.errors import Overloaded, PermissionDenied, RemoteProtocolError
from registry.hooks import PluginContext, ServerConnection

from . import codec
from .caller import ConsulClient
from .messages import Values
from .methods.call import Call, CallError, Reply, validated

_PATH: Final = "/v1/snapshot"
_SAVE = 0
_RESTORE = 1

#: The time limit for receiving the request, and for discarding the upload of a refused restore.
_WAIT_S: Final = 30.0


async def serve_snapshot(
    context: PluginContext, caller: ConsulClient, connection: ServerConnection, received: bytes
) -> None:
    """Serve a snapshot connection. `received` has the bytes that arrived after its first byte.

    Raises `RemoteProtocolError`, `TimeoutError` and the errors of the connection.
    """
    async with asyncio.timeout(_WAIT_S):
        request, file_start = await _request(connection, received)
    try:
        call = Call.decoded(context, caller, request)
        await connection.call(len(request), partial(_run, call, connection, file_start))
    except (CallError, Overloaded) as error:
        await connection.write(codec.encode({"Error": str(error)}))
        # The client reads the reply only after it has sent the whole file.
        async with asyncio.timeout(_WAIT_S):
            while await connection.read():
                pass


async def _request(connection: ServerConnection, received: bytes) -> tuple[bytes, bytes]:
    """Return the encoded request, and the bytes that have arrived after it."""
    values = Values(connection.request_bytes_max)
    values.add(received)
    while (request := values.take()) is None:
        connection.hold(unfinished_bytes=values.held_bytes, unsent_bytes=0)
        if not (data := await connection.read()):
            raise RemoteProtocolError("it sent no whole request for a snapshot")
        values.add(data)
    connection.hold(unfinished_bytes=len(values.rest), unsent_bytes=0)
    return request, bytes(values.rest)


async def _run(call: Call, connection: ServerConnection, file_start: bytes) -> None:
    operation = call.argument("Op", int)
    if operation == _SAVE:
        await _save(call, connection)
    elif operation == _RESTORE:
        await call.send("PUT", _PATH, body=_file(connection, file_start))
        await connection.write(codec.encode({}))
    else:
        raise CallError(f"unrecognized snapshot op {operation}")


async def _save(call: Call, connection: ServerConnection) -> None:
    async with call.context.http.stream(call.request("GET", _PATH)) as (head, parts):
        if head.status != 200:
            validated(replace(head, parts=[part async for part in parts]))
        await connection.write(codec.encode(Reply(head).meta))
        # If the permission is revoked midway, the client gets a truncated file, which fails its
        # checksum.
        with suppress(PermissionDenied):
            async for part in parts:
                await connection.write(part)


async def _file(connection: ServerConnection, start: bytes) -> AsyncIterator[bytes]:
    yield start
    with suppress(ConnectionError, RemoteProtocolError):  # the API rejects a truncated file
        while part := await connection.read():
            yield part

"""The requests of the checks `h2ping` and `grpc`, each on a new HTTP/2 connection.

Importing h2 takes time, so a check imports this module in a thread at its first run.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import NamedTuple

from h2.connection import H2Connection
from h2.events import (
    ConnectionTerminated,
    DataReceived,
    Event,
    PingAckReceived,
    ResponseReceived,
    StreamEnded,
    StreamReset,
    TrailersReceived,
)
from h2.exceptions import ProtocolError

_PING = b"registry"
_STREAM = 1
#: Most bytes that a request reads. Without a limit, our replies could fill the memory.
_BYTES_MAX = 32 * 1024


class Response(NamedTuple):
    fields: dict[bytes, bytes]  # the headers, with `:status`, and the trailers
    body: bytes


async def ping(reader: asyncio.StreamReader, writer: asyncio.Transport) -> None:
    """Send a PING frame, and wait for its acknowledgement. Raises `OSError` or `ValueError`."""
    connection = _new_connection()
    connection.ping(_PING)

    def is_acknowledgement(event: Event) -> bool:
        return isinstance(event, PingAckReceived) and event.ping_data == _PING

    await _exchange(connection, reader, writer, is_acknowledgement)


async def request(
    reader: asyncio.StreamReader, writer: asyncio.Transport, headers: Mapping[str, str], body: bytes
) -> Response:
    """Send a request with a small body, and read its response. Raises `OSError` or `ValueError`."""
    connection = _new_connection()
    try:
        connection.send_headers(_STREAM, list(headers.items()))
        connection.send_data(_STREAM, body, end_stream=True)
    except ProtocolError as error:
        raise ValueError(f"the request is not valid in HTTP/2: {error}") from error
    fields: dict[bytes, bytes] = {}
    chunks: list[bytes] = []

    def receive(event: Event) -> bool:
        match event:
            case ResponseReceived() | TrailersReceived():
                fields.update(event.headers)
            case DataReceived():
                chunks.append(event.data)
            case StreamReset():
                raise ValueError("the server reset the stream")
        return isinstance(event, StreamEnded)

    await _exchange(connection, reader, writer, receive)
    return Response(fields, b"".join(chunks))


def _new_connection() -> H2Connection:
    connection = H2Connection()
    connection.initiate_connection()
    return connection


async def _exchange(
    connection: H2Connection,
    reader: asyncio.StreamReader,
    writer: asyncio.Transport,
    receive: Callable[[Event], bool],
) -> None:
    """Send the connection's frames, and pass the server's events on until `receive` is true."""
    writer.write(connection.data_to_send())
    read_bytes = 0
    while data := await reader.read(4096):
        # The length of a first frame begins with 0. h2 would take "HTTP/1.1" for a long frame.
        if not read_bytes and data[0]:
            raise ValueError("the server does not speak HTTP/2")
        if (read_bytes := read_bytes + len(data)) > _BYTES_MAX:
            raise ValueError("the server sends frames, but no response")
        try:
            events = connection.receive_data(data)
        except ProtocolError as error:
            raise ValueError(f"the server does not speak HTTP/2: {error}") from error
        writer.write(connection.data_to_send())
        if any(map(receive, events)):
            return
        if any(isinstance(event, ConnectionTerminated) for event in events):
            break
    raise ValueError("the server closed the connection")

"""Reads the message on a stream: finds its end, and decodes it.

A plain message does not start with its length:

    encrypted   0a, length (4), payload
    compressed  09, map
    push/pull   06, header map, node maps and tail (the header has their number and length)
    others      type, map

Decoding a long push/pull may take seconds. It changes no state of the core, so the shell may
do it in a thread.

Source: gossip.md, sections 2.6, 2.7 and 7.
"""

from collections.abc import Callable, Generator, Iterator
from typing import Any, TypeAlias

from registry.errors import RemoteProtocolError
from registry.membership.fields import Incomplete, ValueReader, unpack_complete
from registry.membership.swim.packets import GossipEnvelope
from registry.membership.swim.wire import (
    STREAM_BYTES_MAX,
    KnownNode,
    MessageType,
    StreamMessage,
    decode_stream_message,
    push_pull_header,
)

_ENCRYPT_HEADER_BYTES = 5
_SINGLE_MAP = (MessageType.PING, MessageType.ACK, MessageType.COMPRESS, MessageType.ERROR)
_PLAIN_TYPES = (*_SINGLE_MAP, MessageType.PUSH_PULL)


class StreamBuffer:
    """Collects the chunks of one message until it is complete."""

    def __init__(self, bytes_max: int = STREAM_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._data = bytearray()
        self._values = ValueReader(bytes_max=bytes_max)
        # Yields None while more bytes are needed, and at the end the length of the message.
        self._steps = _measure(self._data, self._values, bytes_max)
        self._length: int | None = None

    def feed(self, chunk: bytes) -> bytes | None:
        """Add received bytes. Returns the message once it is complete; later bytes are ignored.

        Raises `RemoteProtocolError` if the data is not the start of a message, or is too long.
        """
        self._data += chunk
        if len(self._data) > self._bytes_max + _ENCRYPT_HEADER_BYTES:
            raise RemoteProtocolError(f"a message of more than {self._bytes_max} bytes")
        if not chunk:
            return None
        if self._data[0] != MessageType.ENCRYPT:
            # The type byte is not part of the msgpack values.
            begins = len(self._data) == len(chunk)
            self._values.feed(chunk[1:] if begins else chunk)
        if self._length is None:
            self._length = next(self._steps)
        if self._length is None or len(self._data) < self._length:
            return None
        with memoryview(self._data) as view:
            return bytes(view[: self._length])


def _measure(data: bytearray, values: ValueReader, bytes_max: int) -> Iterator[int | None]:
    """Yield None while more bytes are needed, and then the message's length.

    This is not a method of `StreamBuffer`, because the generator would then form a reference cycle
    with the buffer and keep megabytes alive.
    """
    message_type = data[0]
    if message_type == MessageType.ENCRYPT:
        yield from _measure_encrypted(data, bytes_max)
        return
    if message_type not in _PLAIN_TYPES:
        raise RemoteProtocolError(f"message type {message_type} in a stream")
    (end,) = yield from _when_complete(lambda: values.ends(1))
    tail_bytes = 0
    if message_type == MessageType.PUSH_PULL:
        header = push_pull_header(unpack_complete(bytes(data[1 : 1 + end])))
        tail_bytes = header.user_state_len
        yield from _when_complete(lambda: values.ends(header.nodes))
    length = 1 + values.position + tail_bytes
    if length > bytes_max:
        raise RemoteProtocolError(f"a message of {length} bytes")
    yield length


def _measure_encrypted(data: bytearray, bytes_max: int) -> Iterator[int | None]:
    while len(data) < _ENCRYPT_HEADER_BYTES:
        yield None
    length = int.from_bytes(data[1:_ENCRYPT_HEADER_BYTES], "big")
    if length > bytes_max:
        raise RemoteProtocolError(f"an encrypted message of {length} bytes")
    yield _ENCRYPT_HEADER_BYTES + length


def _when_complete(read: Callable[[], Any]) -> Generator[None, None, Any]:
    """Return the result of `read`. Yields each time that it needs more bytes."""
    while True:
        try:
            return read()
        except Incomplete:
            yield


class NoReply(RemoteProtocolError):
    """The stream failed, or the other node closed it without a reply."""


class LongMessage(RemoteProtocolError):
    """The message was not decoded, because it is over the given limit once it is decompressed."""


#: The message on a stream, or the error that explains why there is none.
StreamResult: TypeAlias = StreamMessage | RemoteProtocolError


def read_stream(
    envelope: GossipEnvelope,
    data: bytes | None,
    known: KnownNode = lambda _: None,
    bytes_max: int = STREAM_BYTES_MAX,
) -> StreamResult:
    """Decode `data`, which is b"" if no message came and None if the stream failed."""
    if data is None:
        return NoReply("no connection, or no answer in time")
    if not data:
        return NoReply("the peer closed without an answer; is that its port serf_lan or serf_wan?")
    try:
        if len(message := envelope.decode_stream(data)) > bytes_max:
            return LongMessage(f"a message of {len(message)} bytes")
        return decode_stream_message(message, known)
    except RemoteProtocolError as error:
        # A traceback would keep the decompressed message in memory while the request waits.
        return type(error)(str(error))

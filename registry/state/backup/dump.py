"""The whole state as a stream of bytes, for Raft snapshots and operators' backups.

A dump is a magic line followed by frames: length and CRC-32 of the payload, then the payload. A
payload is a MessagePack list in which keys and values alternate, in key order. The payload of the
last frame is the SHA-256 of all bytes before that frame. The same state always gives the same
bytes.
"""

import hashlib
import re
import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from zlib import crc32

import msgspec

from registry.errors import Corrupt
from registry.storage.keys import STATE
from registry.storage.store import Reader, prefix_stop
from registry.values.wire.format import FORMAT, format_error

STATE_STOP = prefix_stop(STATE) or b""

_MAGIC = b"registry-state-%d\n" % FORMAT
_ANY_MAGIC = re.compile(rb"registry-state-([0-9])\n")
_FRAME = struct.Struct(">II")
_FRAME_BYTES = 256 * 1024  # about one chunk of a snapshot transfer
_FRAME_BYTES_MAX = 64 * 1024 * 1024  # guards against a corrupt length field

_encode_pairs = msgspec.msgpack.Encoder().encode
_decode_pairs = msgspec.msgpack.Decoder(list[bytes]).decode

Pair = tuple[bytes, bytes]


class BadDump(Corrupt):
    """The bytes are not a valid dump. All servers that read them raise the same error."""


class StaleSource(msgspec.Struct, frozen=True, array_like=True):
    """The server that has dumped its own state, because it reached no leader."""

    node: str
    last_contact_ms: int


@dataclass(slots=True)
class StateDump:
    """The replicated state at one moment. `index` is the index that clients see.

    `chunks` can be read once, in any thread. Close the dump afterwards (it is a context manager),
    so that the store can release its snapshot.
    """

    index: int
    term: int
    chunks: Iterator[bytes]
    close: Callable[[], None]
    stale: StaleSource | None = None  # None = the leader's state

    def __enter__(self) -> StateDump:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()


def write_dump(reader: Reader, without: tuple[bytes, ...] = ()) -> Iterator[bytes]:
    """Serialize the state, `without` the keys with these prefixes, in chunks of about 256 KiB."""
    digest = hashlib.sha256(_MAGIC)
    yield _MAGIC
    for payload in _payloads(reader, without):
        frame = _FRAME.pack(len(payload), crc32(payload)) + payload
        digest.update(frame)
        yield frame
    checksum = digest.digest()
    yield _FRAME.pack(len(checksum), crc32(checksum)) + checksum


def _payloads(reader: Reader, without: tuple[bytes, ...]) -> Iterator[bytes]:
    pairs: list[bytes] = []
    size = 0
    for key, value in reader.scan(STATE, STATE_STOP):
        if key.startswith(without):
            continue
        pairs += (key, value)
        size += len(key) + len(value)
        if size >= _FRAME_BYTES:
            yield _encode_pairs(pairs)
            pairs = []
            size = 0
    if pairs:
        yield _encode_pairs(pairs)


def read_dump(chunks: Iterable[bytes]) -> Iterator[Pair]:
    """The key/value pairs of a dump, in key order. The chunks may be split anywhere.

    Raises `BadDump` if the dump is damaged or incomplete, at the latest at its end.
    """
    digest = hashlib.sha256(_MAGIC)
    previous: bytes | None = None
    last_key = b""
    for frame in _frames(chunks):
        if previous is not None:
            digest.update(previous)
            for pair in _pairs(previous):
                if pair[0] <= last_key:
                    raise BadDump("the keys of the state dump are not in order")
                last_key = pair[0]
                yield pair
        previous = frame
    if previous is None or previous[_FRAME.size :] != digest.digest():
        raise BadDump("the state dump is incomplete or corrupt")


def _pairs(frame: bytes) -> Iterator[Pair]:
    try:
        pairs = _decode_pairs(memoryview(frame)[_FRAME.size :])
    except msgspec.MsgspecError as error:
        raise BadDump(f"the state dump has a frame that cannot be decoded: {error}") from error
    if len(pairs) % 2 or not all(key.startswith(STATE) for key in pairs[::2]):
        raise BadDump("the state dump has keys that do not belong to the state")
    return zip(pairs[::2], pairs[1::2], strict=True)


def _frames(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield whole frames with their headers. The chunks may be split anywhere."""
    source = iter(chunks)
    rest = bytearray()

    def has(size: int) -> bool:
        while len(rest) < size and (chunk := next(source, None)) is not None:
            rest.extend(chunk)
        return len(rest) >= size

    def take(size: int) -> bytes:
        if not has(size):
            raise BadDump("the state dump ends in the middle of a frame")
        taken = bytes(memoryview(rest)[:size])
        del rest[:size]
        return taken

    if (magic := _ANY_MAGIC.fullmatch(take(len(_MAGIC)))) is None:
        raise BadDump("not a state dump")
    if error := format_error(int(magic[1])):
        raise BadDump(f"the snapshot {error}")
    while has(1):
        header = take(_FRAME.size)
        length, checksum = _FRAME.unpack(header)
        if length > _FRAME_BYTES_MAX:
            raise BadDump(f"the state dump has a frame of {length} bytes, which is too long")
        payload = take(length)
        if crc32(payload) != checksum:
            raise BadDump("a frame of the state dump has a wrong checksum")
        yield header + payload

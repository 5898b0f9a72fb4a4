"""Splits Consul's `state.bin` into records.

The file is a MessagePack map with `LastIndex`, and then a type and a value for each record. A type
is one byte. Texts and bytes are both "raw", so all are read as bytes.
"""

from collections.abc import Sized
from typing import IO, Any, Final

import msgpack  # type: ignore[import-untyped]

from registry.errors import Corrupt
from registry.values.sizes.value_room import LARGEST

#: Bounds of one record. They limit the memory that a hostile file can take.
RECORD_BYTES_MAX: Final = 2 * LARGEST.value_bytes
RECORD_VALUES_MAX: Final = 1 << 17
_ITEMS_MAX: Final = 1 << 13  # items in one list or map

_CHUNK_BYTES: Final = 64 << 10


class BadRecord(Corrupt):
    """A record is undecodable or has a wrong type. The message never quotes stored values."""


class RecordStream:
    """Reads a file from its current position. All methods raise `BadRecord`."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._bytes_left = RECORD_BYTES_MAX
        self._values_left = RECORD_VALUES_MAX
        self._unpacker = msgpack.Unpacker(
            self,
            read_size=_CHUNK_BYTES,
            raw=True,
            max_buffer_size=RECORD_BYTES_MAX,
            max_array_len=_ITEMS_MAX,
            max_map_len=_ITEMS_MAX,
            list_hook=self._counted,
            object_hook=self._counted,
        )

    @property
    def position(self) -> int:
        """The number of bytes that were decoded."""
        return int(self._unpacker.tell())

    def next_type(self) -> int | None:
        """The type of the next record, or None at the end of the file."""
        self._bytes_left = RECORD_BYTES_MAX
        self._values_left = RECORD_VALUES_MAX
        found: bytes = self._unpacker.read_bytes(1)
        return found[0] if found else None

    def value(self) -> Any:
        try:
            return self._unpacker.unpack()
        except _DECODING_ERRORS as error:
            raise _undecodable(error) from None

    def skip(self) -> None:
        """Pass over a value without decoding it."""
        try:
            self._unpacker.skip()
        except _DECODING_ERRORS as error:
            raise _undecodable(error) from None

    def read(self, size: int) -> bytes:
        """Feed the unpacker from the file, and stop it if a record exceeds the size limit."""
        if self._bytes_left < 0:
            raise msgpack.BufferFull
        chunk = self._file.read(size)
        self._bytes_left -= len(chunk)
        return chunk

    def _counted[Collection: Sized](self, collection: Collection) -> Collection:
        self._values_left -= len(collection) + 1
        if self._values_left < 0:
            raise BadRecord(f"it has more than {RECORD_VALUES_MAX} values")
        return collection


_DECODING_ERRORS: Final = (msgpack.UnpackException, ValueError, OverflowError)


def _undecodable(error: Exception) -> BadRecord:
    if isinstance(error, msgpack.OutOfData):
        return BadRecord("the data ends in the middle of it")
    if isinstance(error, msgpack.BufferFull):
        return BadRecord(f"it has more than {RECORD_BYTES_MAX} bytes")
    return BadRecord("it is not valid MessagePack, is nested too deeply, or has too long a list")

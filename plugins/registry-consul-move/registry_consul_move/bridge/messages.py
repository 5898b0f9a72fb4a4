"""Parses and builds msgpack-rpc messages: a header, followed by the arguments or the result.

No length precedes these values, so their ends must be found by scanning them.
"""

from typing import Final, NamedTuple

import msgpack  # type: ignore[import-untyped]
import msgspec

from registry.errors import RemoteProtocolError

#: The estimated memory use of a `msgpack.Unpacker`, most of which is its stack.
_SCANNER_BYTES: Final = 48 << 10

_EMPTY_STRUCT: Final = b"\x80"

#: A client agent looks for these texts in errors. `NO_LEADER` makes it retry the call on another
#: server, even a write. `RATE_LIMITED` makes it respond with 429.
NO_LEADER: Final = "No cluster leader"
RATE_LIMITED: Final = "RPC rate limit exceeded"


class Values:
    """Splits a stream of bytes into encoded values. Its methods raise `RemoteProtocolError`."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        #: The received bytes that are not yet part of a returned value.
        self.rest = bytearray()
        self._scanner: msgpack.Unpacker | None = None  # None while `rest` is empty
        self._taken_bytes = self._most_bytes = 0

    @property
    def held_bytes(self) -> int:
        """The memory in use. The scanner's buffer never shrinks, so its peak size counts."""
        return len(self.rest) + _SCANNER_BYTES + self._most_bytes if self.rest else 0

    def add(self, data: bytes) -> None:
        if len(self.rest) + len(data) > self._bytes_max:
            raise RemoteProtocolError(
                f"it sent a request of more than {self._bytes_max} bytes; limits.kv_max_value_size"
                " and limits.txn_max_req_len must be as high here as on the client"
            )
        if self._scanner is None:
            self._scanner = msgpack.Unpacker(read_size=1024, max_buffer_size=self._bytes_max)
            self._taken_bytes = self._most_bytes = 0
        self._scanner.feed(data)
        self.rest += data
        self._most_bytes = max(self._most_bytes, len(self.rest))

    def take(self) -> bytes | None:
        """Return the next value, or None until all of it has arrived."""
        if self._scanner is None:
            return None
        try:
            self._scanner.skip()  # resumes where the previous attempt ran out of data
        except msgpack.OutOfData:
            return None
        except ValueError as error:
            raise RemoteProtocolError("it sent invalid MessagePack") from error
        size = self._scanner.tell() - self._taken_bytes
        value = bytes(self.rest[:size])
        del self.rest[:size]
        self._taken_bytes += size
        if not self.rest:
            self._scanner = None
        return value


class Head(msgspec.Struct, frozen=True):
    method: str = msgspec.field(name="ServiceMethod")
    sequence: int = msgspec.field(name="Seq")


class _QueryOptions(msgspec.Struct, frozen=True):
    min_index: int = msgspec.field(name="MinQueryIndex", default=0)
    wait_ns: int = msgspec.field(name="MaxQueryTime", default=0)


_DECODING_ERRORS: Final = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
_heads: Final = msgspec.msgpack.Decoder(Head)
_options: Final = msgspec.msgpack.Decoder(_QueryOptions)


class Request(NamedTuple):
    head: Head
    arguments: bytes

    def blocks(self) -> bool:
        """Return whether it is a blocking query, or the first call of a watch."""
        try:
            options = _options.decode(self.arguments)
        except _DECODING_ERRORS:
            return False  # the method reports invalid arguments
        return options.min_index > 0 or options.wait_ns > 0

    def reply(self, value: bytes = _EMPTY_STRUCT, *, error: str = "") -> bytes:
        head = {"ServiceMethod": self.head.method, "Seq": self.head.sequence, "Error": error}
        encoded: bytes = msgpack.packb(head, use_bin_type=False, unicode_errors="replace")
        return encoded + value


class Requests:
    """Splits a stream of bytes into requests. Its methods raise `RemoteProtocolError`."""

    def __init__(self, bytes_max: int) -> None:
        self._values = Values(bytes_max)
        self._head: Head | None = None

    @property
    def held_bytes(self) -> int:
        """The memory used by buffered requests. It is 0 only if nothing is buffered."""
        return self._values.held_bytes + (1 + len(self._head.method) if self._head else 0)

    def add(self, data: bytes) -> None:
        self._values.add(data)

    def take(self) -> Request | None:
        """Return the next request, or None until all of it has arrived."""
        if self._head is None and (head := self._values.take()):
            try:
                self._head = _heads.decode(head)
            except _DECODING_ERRORS as error:
                raise RemoteProtocolError("it sent a request without a valid head") from error
        if self._head is None or (arguments := self._values.take()) is None:
            return None
        request = Request(self._head, arguments)
        self._head = None
        return request

"""The msgpack dialect of the gossip protocol, and the codec that derives maps from structs.

The protocol is older than msgpack's distinction between text and bytes, and sends both as "raw". So
values are decoded to bytes, and become text only in fields that are known to hold text.

A message is a struct, and its annotations are its only description:

    class Nack(msgspec.Struct, frozen=True):
        seq_no: Uint32                              # {"SeqNo": 7}

The key of a field is its name in PascalCase, unless `msgspec.field(name=…)` gives another. Its type
selects a `WireType`. The order of the fields matters, because some senders encode a struct as an
array. Received values are not trusted: a wrong type, range or length raises `RemoteProtocolError`.
Missing fields are zero, unknown ones ignored. Map keys must be text, because a sender could choose
numbers whose hashes collide.

Source: gossip.md, section 3.
"""

from collections.abc import Callable, Collection, Generator, Sequence, Sized
from functools import cache
from typing import Annotated, Any, NoReturn, TypeAlias

import msgpack  # type: ignore[import-untyped]  # no stubs are published
import msgspec

from registry.errors import RemoteProtocolError

#: The size limit of any message. Push/pull messages are the largest kind.
MESSAGE_BYTES_MAX = 10 << 20

#: The size limit of one value, such as a message or a node. Serf's largest event has 9 KiB.
#: Members store these values and pass them on, so this limit bounds their tables and queues too.
VALUE_BYTES_MAX = 10 << 10

#: The most lists and maps in one value. An empty list takes one byte on the wire, and 64 in memory.
#: Serf's state has the most: a map for each of up to 131,072 recent events.
_CONTAINERS_MAX = 150_000

#: The most items in all lists and maps of one value. In Serf's state, an event counts three times
#: and a member up to twice.
_ITEMS_MAX = 450_000

#: The decoder copies its input, so it is fed this many bytes at a time.
_PIECE_BYTES = 64 << 10


def pack(value: Any) -> bytes:
    """Encode `value`: text and bytes both as raw, never as bin or str8."""
    packed: bytes = msgpack.packb(value, use_bin_type=False)
    return packed


class Incomplete(RemoteProtocolError):
    """The bytes end before the value does."""


class ValueReader:
    """Finds the ends of values in data that may still be arriving, without building the values.

    It does not start again when a value was incomplete.
    """

    def __init__(self, data: bytes | memoryview = b"", bytes_max: int = MESSAGE_BYTES_MAX) -> None:
        bound = min(bytes_max, MESSAGE_BYTES_MAX)
        self._unpacker = msgpack.Unpacker(
            read_size=min(bound + 1, 4096),  # the initial size of the buffer
            max_buffer_size=bound + 1,
            max_str_len=bound,
            max_bin_len=bound,
            max_array_len=bound,
            max_map_len=bound,
        )
        # The initial data that `_read` has not yet fed to the unpacker.
        self._rest = memoryview(data)[: bound + 1]
        self._ends: list[int] = []

    @property
    def position(self) -> int:
        """The number of bytes consumed by the values read so far."""
        position: int = self._unpacker.tell()
        return position

    def feed(self, data: bytes | memoryview) -> None:
        """Add more data. Raises `RemoteProtocolError` if it exceeds the limit."""
        try:
            self._unpacker.feed(data)
        except msgpack.BufferFull as error:
            raise RemoteProtocolError("the message is too long") from error

    def ends(self, count: int) -> list[int]:
        """Skip `count` values, and return the position after each.

        Raises `RemoteProtocolError` if a value is invalid. After `Incomplete`, feed more data and
        repeat the call. It resumes where it stopped.
        """
        ends = self._ends
        skip = self._unpacker.skip
        tell = self._unpacker.tell

        def skip_rest() -> None:
            for _ in range(count - len(ends)):
                skip()
                ends.append(tell())

        self._read(skip_rest)
        self._ends = []
        return ends

    def _read(self, read: Callable[[], Any]) -> Any:
        try:
            while True:
                try:
                    return read()
                except msgpack.OutOfData:
                    if not self._rest:
                        raise
                    self.feed(self._rest[:_PIECE_BYTES])
                    self._rest = self._rest[_PIECE_BYTES:]
        except msgpack.OutOfData as error:
            raise Incomplete("not readable as msgpack: the value is incomplete") from error
        except (msgpack.UnpackException, ValueError, TypeError) as error:
            raise RemoteProtocolError(f"not readable as msgpack: {error}") from error


def unpack_prefix(
    data: bytes,
    bytes_max: int = VALUE_BYTES_MAX,
    raw_bytes_max: int = VALUE_BYTES_MAX,
    items_max: int = _ITEMS_MAX,
) -> tuple[Any, int]:
    """Return the first value in `data` and its length in bytes. Raw values are bytes.

    Raises `RemoteProtocolError` if the value is incomplete, invalid or longer than `bytes_max`, or
    if it contains a raw value longer than `raw_bytes_max` or more than `items_max` items.
    """
    # Find the end first. The decoder allocates a list as soon as it reads the list's length, so
    # nested lists without their items would cost thousands of times their size.
    view = memoryview(data)[:bytes_max]
    (end,) = ValueReader(view, len(view)).ends(1)
    return unpack_complete(view[:end], bytes_max, raw_bytes_max, items_max), end


def unpack_complete(
    data: bytes | memoryview,
    bytes_max: int = VALUE_BYTES_MAX,
    raw_bytes_max: int = VALUE_BYTES_MAX,
    items_max: int = _ITEMS_MAX,
) -> Any:
    """Like `unpack_prefix`, for exactly one value whose end a `ValueReader` has found."""
    if len(data) > bytes_max:
        raise RemoteProtocolError(f"a value of {len(data)} bytes")
    hook = _counter(items_max) if len(data) > items_max or len(data) > _CONTAINERS_MAX else None
    try:
        return msgpack.unpackb(
            data,
            raw=True,
            max_array_len=items_max,
            max_map_len=items_max,
            max_str_len=raw_bytes_max,
            max_bin_len=raw_bytes_max,
            max_ext_len=0,
            ext_hook=_refuse_extension,
            list_hook=hook,
            object_hook=hook,
        )
    except (msgpack.UnpackException, ValueError, TypeError) as error:
        raise RemoteProtocolError(f"not readable as msgpack: {error}") from error


def unpack_in_steps(data: bytes) -> Generator[None, None, Any]:
    """Return the first value in a long message, and yield after each piece of it.

    Raises `RemoteProtocolError`, like `unpack_prefix`.
    """
    if len(data) <= _PIECE_BYTES:
        return unpack_prefix(data, _PIECE_BYTES)[0]
    (end,) = ValueReader(data).ends(1)
    hook = _counter(_ITEMS_MAX)
    unpacker = msgpack.Unpacker(
        raw=True,
        max_str_len=VALUE_BYTES_MAX,
        max_bin_len=VALUE_BYTES_MAX,
        max_array_len=_ITEMS_MAX,
        max_map_len=_ITEMS_MAX,
        max_ext_len=0,
        ext_hook=_refuse_extension,
        list_hook=hook,
        object_hook=hook,
    )
    for start in range(0, end, _PIECE_BYTES):
        unpacker.feed(data[start : start + _PIECE_BYTES])
        try:
            return unpacker.unpack()
        except msgpack.OutOfData:
            yield
        except (msgpack.UnpackException, ValueError, TypeError) as error:
            raise RemoteProtocolError(f"not readable as msgpack: {error}") from error
    raise AssertionError("unreachable: the value is complete")


def _counter(items_max: int) -> Callable[[Sized], Sized]:
    """Return a decoder's hook that raises `ValueError` after too many containers or items."""
    containers = items = 0

    def counted(container: Sized) -> Sized:
        nonlocal containers, items
        containers += 1
        items += len(container)
        if containers > _CONTAINERS_MAX or items > items_max:
            raise ValueError("too many lists, maps or items")
        return container

    return counted


def _refuse_extension(code: int, data: bytes) -> NoReturn:
    raise ValueError("the protocol has no extension types")


class WireType(msgspec.Struct, frozen=True):
    """The functions that decode and encode one field of a gossip message."""

    #: `read(key, value)` validates and converts a received value. A missing value is None.
    read: Callable[..., Any]
    write: Callable[[Any], Any] | None = None
    #: An address is sent as two map entries, IP and port. This is the key of the port, whose value
    #: `read` gets as its third argument.
    port_key: bytes = b""
    omits_empty: bool = False


class MapCodec[T: msgspec.Struct]:
    """Converts a struct to a msgpack map and back. `given` sets the `WireType` of some fields."""

    def __init__(self, kind: type[T], **given: WireType) -> None:
        self._kind = kind
        self._fields: list[tuple[str, str, bytes, WireType]] = []
        self._order: list[bytes] = []
        for each in msgspec.structs.fields(kind):
            # A field that is `Annotated[…, None]` is not in the map.
            if wire := given.get(each.name) or _PLAIN.get(each.type) or each.type.__metadata__[0]:
                name = "".join(word[0].upper() + word[1:] for word in each.encode_name.split("_"))
                key = name.encode()
                self._fields.append((each.name, name, key, wire))
                self._order += [key, wire.port_key] if wire.port_key else [key]
        self._sorted: dict[bytes, Any] = dict.fromkeys(sorted(self._order))

    def read(self, value: Any) -> T:
        get = read_map(value, self._order).get
        values = [
            wire.read(name, get(key), get(wire.port_key))
            if wire.port_key
            else wire.read(name, get(key))
            for _, name, key, wire in self._fields
        ]
        return self._kind(*values)

    def write(self, struct: T) -> dict[bytes, Any]:
        """Return the struct as a map, with the keys sorted as Consul sends them."""
        entries = self._sorted.copy()
        for attribute, _, key, wire in self._fields:
            value = getattr(struct, attribute)
            if wire.omits_empty and not value:
                del entries[key]
                entries.pop(wire.port_key, None)
                continue
            if wire.port_key:
                value, entries[wire.port_key] = value
            entries[key] = wire.write(value) if wire.write else value
        return entries


_codec_of: Callable[[Any], MapCodec[Any]] = cache(MapCodec)


def from_map[T: msgspec.Struct](kind: type[T], value: Any) -> T:
    """Convert a received msgpack map to a `kind`. Raises `RemoteProtocolError`."""
    struct: T = _codec_of(kind).read(value)
    return struct


def to_map(struct: msgspec.Struct) -> dict[bytes, Any]:
    return _codec_of(type(struct)).write(struct)


def read_map(value: Any, order: Sequence[bytes] = ()) -> dict[bytes, Any]:
    """Return a received struct as a dict. If it was sent as an array, `order` names its items."""
    if isinstance(value, dict):
        return value
    if value is None or (isinstance(value, list) and len(value) <= len(order)):
        return dict(zip(order, value or (), strict=False))
    raise RemoteProtocolError(f"a map was expected, not {type(value).__name__}")


def read_flag(name: str, value: Any) -> bool:
    if value is not None and not isinstance(value, bool):
        raise _type_error(name, "a boolean")
    return bool(value)


def read_bytes(name: str, value: Any) -> bytes:
    if value is not None and not isinstance(value, bytes):
        raise _type_error(name, "bytes")
    return value or b""


def read_text(name: str, value: Any) -> str:
    try:
        return read_bytes(name, value).decode()
    except UnicodeDecodeError as error:
        raise RemoteProtocolError(f"{name} is not text: {error}") from error


def read_number(name: str, value: Any) -> float:
    if type(value) not in (int, float):
        raise _type_error(name, "a number")
    return float(value)


def read_list(name: str, value: Any, most: int) -> list[Any]:
    if value is not None and not (isinstance(value, list) and len(value) <= most):
        raise _type_error(name, f"a list of at most {most}")
    return value or []


def integer(least: int, most: int) -> WireType:
    def read(name: str, value: Any) -> int:
        if value is not None and not (type(value) is int and least <= value <= most):
            raise _type_error(name, f"an integer of {least} to {most}")
        return value or 0

    return WireType(read)


def text_list(most: int) -> WireType:
    def read(name: str, value: Any) -> tuple[str, ...]:
        return tuple(_read_texts(name, read_list(name, value, most), "a list of bytes"))

    return WireType(read)


def read_bytes_list(name: str, value: Any, most: int) -> tuple[bytes, ...]:
    items = read_list(name, value, most)
    if not all(isinstance(item, bytes) for item in items):
        raise _type_error(name, "a list of bytes")
    return tuple(items)


def struct_list(kind: type[msgspec.Struct], most: int, *, skips_nil: bool = False) -> WireType:
    def read(name: str, value: Any) -> tuple[Any, ...]:
        items = read_list(name, value, most)
        return tuple(from_map(kind, item) for item in items if item is not None or not skips_nil)

    return WireType(read, lambda structs: [to_map(struct) for struct in structs])


# These maps may have an entry for each member of the pool, so for speed the functions below avoid
# Python loops.


def read_texts_by_name(name: str, value: Any, most: int) -> dict[str, str]:
    names, items = _read_by_name(name, value, most)
    return dict(zip(names, _read_texts(name, items, "a map of texts"), strict=True))


def read_times_by_name(name: str, value: Any, most: int) -> dict[str, int]:
    names, times = _read_by_name(name, value, most)
    # No upper bound is needed: msgpack integers are below 2^64.
    if times and (set(map(type, times)) != {int} or min(times) < 0):
        raise _type_error(name, "a map of times")
    return dict(zip(names, times, strict=True))


def _read_by_name(name: str, value: Any, most: int) -> tuple[list[str], Collection[Any]]:
    if value is None:
        return [], ()
    if not isinstance(value, dict) or len(value) > most:
        raise _type_error(name, f"a map of at most {most}")
    return _read_texts(name, value, "a map with names as keys"), value.values()


def _read_texts(name: str, values: Collection[Any], wanted: str) -> list[str]:
    try:
        return list(map(bytes.decode, values))
    except TypeError as error:
        raise _type_error(name, wanted) from error
    except UnicodeDecodeError as error:
        raise RemoteProtocolError(f"{name} is not text: {error}") from error


def _type_error(name: str, wanted: str) -> RemoteProtocolError:
    return RemoteProtocolError(f"{name} must be {wanted}")


def nil_if_empty(value: Any) -> Any:
    return value or None


UINT8, UINT16, UINT32, UINT64 = (integer(0, (1 << bits) - 1) for bits in (8, 16, 32, 64))
Uint8: TypeAlias = Annotated[int, UINT8]
Uint16: TypeAlias = Annotated[int, UINT16]
Uint32: TypeAlias = Annotated[int, UINT32]
Int64: TypeAlias = Annotated[int, integer(-(1 << 63), (1 << 63) - 1)]

#: The wire types of fields that are not `Annotated`.
_PLAIN: dict[Any, WireType] = {
    int: UINT64,
    bool: WireType(read_flag),
    str: WireType(read_text),
    bytes: WireType(read_bytes),
    bytes | None: WireType(lambda name, value: None if value is None else read_bytes(name, value)),
    float: WireType(lambda name, value: 0.0 if value is None else read_number(name, value), float),
}

"""Messages of the Serf layer: a type byte and a map. The SWIM layer carries them as user messages.

`encode` and `decode` are inverse for all messages that a pool sends. `registry.membership.fields`
derives both from the structs.

Source: gossip.md, sections 3 and 8.
"""

from collections.abc import Generator
from functools import partial
from typing import Annotated, Any, TypeAlias, get_args

import msgspec

from registry.errors import RemoteProtocolError
from registry.membership.fields import (
    UINT8,
    UINT16,
    VALUE_BYTES_MAX,
    Int64,
    MapCodec,
    Uint8,
    Uint16,
    Uint32,
    WireType,
    from_map,
    nil_if_empty,
    pack,
    read_bytes,
    read_bytes_list,
    read_list,
    read_map,
    read_number,
    read_texts_by_name,
    read_times_by_name,
    struct_list,
    text_list,
    to_map,
    unpack_in_steps,
    unpack_prefix,
)
from registry.membership.swim.wire import Versions
from registry.values.coordinates import Coordinate
from registry.values.members import Member, MemberStatus

#: Limits for the lists in one message, far above any pool that this protocol can support.
MEMBERS_MAX = 100_000
EVENT_SLOTS_MAX = 4096
EVENTS_PER_SLOT_MAX = 4096
FILTERS_MAX = 64
KEYS_MAX = 1024

#: The members or events of a state that are handled in one step, which takes a few milliseconds.
ITEMS_PER_STEP = 512

_COORDINATE_VERSION = 1
_TAGS_MAGIC = 0xFF

_TIMES = WireType(partial(read_times_by_name, most=MEMBERS_MAX))
_FILTERS = WireType(partial(read_bytes_list, most=FILTERS_MAX), nil_if_empty)
_TARGET = WireType(lambda key, value: from_map(RelayTarget, value), to_map)


class LeaveIntent(msgspec.Struct, frozen=True):
    l_time: int
    node: str
    prune: bool = False


class JoinIntent(msgspec.Struct, frozen=True):
    l_time: int
    node: str


class BufferedEvent(msgspec.Struct, frozen=True):
    name: str
    payload: bytes | None = None


class EventSlot(msgspec.Struct, frozen=True):
    """All events of one Lamport time."""

    l_time: int
    events: Annotated[tuple[BufferedEvent, ...], struct_list(BufferedEvent, EVENTS_PER_SLOT_MAX)]


class State(msgspec.Struct, frozen=True):
    """Serf's data in a state exchange: its clocks, the members' statuses, and recent events."""

    l_time: int
    status_times: Annotated[dict[str, int], _TIMES] = msgspec.field(name="StatusLTimes")
    left_members: Annotated[tuple[str, ...], text_list(MEMBERS_MAX)]
    event_l_time: int
    #: The sender's recent user events. Empty slots of its ring buffer arrive as nil.
    events: Annotated[
        tuple[EventSlot, ...], struct_list(EventSlot, EVENT_SLOTS_MAX, skips_nil=True)
    ]
    query_l_time: int


class UserEventMessage(msgspec.Struct, frozen=True):
    l_time: int
    name: str
    payload: bytes | None = None
    coalesce: bool = msgspec.field(default=False, name="CC")


class QueryMessage(msgspec.Struct, frozen=True):
    l_time: int
    query_id: Uint32 = msgspec.field(name="ID")
    address: bytes = msgspec.field(name="Addr")
    port: Uint16
    source: str = msgspec.field(name="SourceNode")
    filters: Annotated[tuple[bytes, ...], _FILTERS] = ()
    flags: Uint32 = 0
    relay_factor: Uint8 = 0
    timeout_ns: Int64 = msgspec.field(default=0, name="Timeout")
    name: str = ""
    payload: bytes | None = None


class QueryResponse(msgspec.Struct, frozen=True):
    l_time: int
    query_id: Uint32 = msgspec.field(name="ID")
    node: str = msgspec.field(name="From")
    flags: Uint32 = 0
    payload: bytes | None = None


class ConflictResponse(msgspec.Struct, frozen=True):
    """A node's record of the member whose name is disputed, sent inside a query response."""

    member: Member
    address: bytes


class KeyRequest(msgspec.Struct, frozen=True):
    """The payload of a query that lists, installs, uses or removes a gossip key."""

    key: bytes = b""


class KeyResponse(msgspec.Struct, frozen=True):
    """A member's answer to a `KeyRequest`, sent as the payload of a query response."""

    result: bool
    message: str = ""
    keys: Annotated[tuple[str, ...] | None, text_list(KEYS_MAX)] = None
    primary_key: str = ""


class RelayTarget(msgspec.Struct, frozen=True):
    ip: bytes = msgspec.field(name="IP")
    port: Uint16
    zone: str = ""


class RelayMessage(msgspec.Struct, frozen=True):
    """Asks the receiver to forward `inner`, a complete message, to another member."""

    dest_addr: Annotated[RelayTarget, _TARGET]
    dest_name: str
    inner: Annotated[bytes, None] = b""  # sent after the map, not inside it


#: The order is part of the protocol: the position of a message is its type byte.
SerfMessage: TypeAlias = (
    LeaveIntent
    | JoinIntent
    | State
    | UserEventMessage
    | QueryMessage
    | QueryResponse
    | ConflictResponse
    | KeyRequest
    | KeyResponse
    | RelayMessage
)
_KINDS: tuple[type[Any], ...] = get_args(SerfMessage)


def _read_status(key: str, value: Any) -> MemberStatus:
    number = UINT8.read(key, value)
    return MemberStatus(number) if number <= MemberStatus.FAILED else MemberStatus.NONE


def _read_vector(key: str, value: Any) -> tuple[float, ...]:
    return tuple(read_number(key, item) for item in read_list(key, value, 64))


_COORDINATE = MapCodec(Coordinate, vec=WireType(_read_vector, lambda vec: list(map(float, vec))))
#: Leaves the slots of events undecoded.
_STATE_OUTLINE = MapCodec(State, events=WireType(partial(read_list, most=EVENT_SLOTS_MAX)))
_MEMBER = MapCodec(
    Member,
    # Not read here: `ConflictResponse.address` keeps the raw bytes.
    address=WireType(lambda key, value: ""),
    port=UINT16,
    tags=WireType(partial(read_texts_by_name, most=256)),
    status=WireType(_read_status, int),
    **dict.fromkeys(Versions.__struct_fields__, UINT8),
)


def encode(message: SerfMessage) -> bytes:
    """Return the message in wire form, with its type byte in front."""
    if isinstance(message, ConflictResponse):
        entries = _MEMBER.write(message.member) | {b"Addr": message.address}
    else:
        entries = to_map(message)
    encoded = bytes([_KINDS.index(type(message))]) + pack(entries)
    return encoded + message.inner if isinstance(message, RelayMessage) else encoded


def encode_unknown_member() -> bytes:
    """Return the conflict response of a node that does not know the name."""
    return bytes([_KINDS.index(ConflictResponse)]) + pack(None)


def decode(data: bytes) -> SerfMessage:
    """Decode a short Serf message. Raises `RemoteProtocolError` if it is invalid."""
    if not data or data[0] >= len(_KINDS):
        raise RemoteProtocolError(f"no such type of message: {data[:1].hex() or 'empty'}")
    if len(data) > VALUE_BYTES_MAX:  # bytes after the map count too, because they are gossiped on
        raise RemoteProtocolError(f"a message of {len(data)} bytes")
    value, used = unpack_prefix(data[1:])
    if _KINDS[data[0]] is ConflictResponse:
        entries = read_map(value)
        return ConflictResponse(_MEMBER.read(entries), read_bytes("Addr", entries.get(b"Addr")))
    message: SerfMessage = from_map(_KINDS[data[0]], value)
    if isinstance(message, RelayMessage):
        return msgspec.structs.replace(message, inner=data[1 + used :])
    return message


def decode_state(data: bytes) -> Generator[None, None, State]:
    """Decode a state step by step, as it may have megabytes. Raises `RemoteProtocolError`."""
    if not data or data[0] != _KINDS.index(State):
        raise RemoteProtocolError("the Serf part of the push/pull is not a state")
    outline = _STATE_OUTLINE.read((yield from unpack_in_steps(data[1:])))
    slots = []
    items = 0
    for slot in outline.events:
        if slot is not None:
            slots.append(from_map(EventSlot, slot))
            items += 1 + len(slots[-1].events)
            if items > ITEMS_PER_STEP:
                items = 0
                yield
    return msgspec.structs.replace(outline, events=tuple(slots))


# Serf's data inside SWIM messages: tags and coordinates.


def encode_tags(tags: dict[str, str]) -> bytes:
    """Encode the tags for the `meta` field of a SWIM node."""
    return bytes([_TAGS_MAGIC]) + pack(tags)


def decode_tags(meta: bytes) -> dict[str, str]:
    """Decode a node's tags, or raise `RemoteProtocolError`.

    Metadata without the magic byte is taken as the value of the tag `role`.
    """
    if not meta or meta[0] != _TAGS_MAGIC:
        return {"role": meta.decode(errors="replace")}
    value, _ = unpack_prefix(meta[1:])
    return read_texts_by_name("tags", value, 512)


def encode_coordinate(coordinate: Coordinate) -> bytes:
    """Return the coordinate as the payload of an ack."""
    return bytes([_COORDINATE_VERSION]) + pack(_COORDINATE.write(coordinate))


def decode_coordinate(payload: bytes) -> Coordinate | None:
    """Decode the coordinate in an ack, or raise `RemoteProtocolError`.

    Returns None if the ack has no coordinate, or one of an unknown version.
    """
    if not payload or payload[0] != _COORDINATE_VERSION:
        return None
    value, _ = unpack_prefix(payload[1:])
    return _COORDINATE.read(value)

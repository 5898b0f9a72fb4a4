"""Messages of the SWIM layer: a type byte and a map each.

`encode` and `decode` are inverse for all messages that a pool sends. `registry.membership.fields`
derives both from the structs. Nil and empty bytes mean the same here, and are sent as nil.

Source: gossip.md, sections 2.1, 3 and 4.
"""

import enum
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Annotated, Any, TypeAlias

import msgspec

from registry.errors import RemoteProtocolError
from registry.membership.addresses import Address, pack_ip, unpack_ip
from registry.membership.fields import (
    UINT16,
    UINT64,
    Uint32,
    ValueReader,
    WireType,
    from_map,
    nil_if_empty,
    pack,
    read_bytes,
    read_text,
    to_map,
    unpack_complete,
    unpack_prefix,
)

#: The limits of one push/pull: its nodes, and its length without the outer layers. This is several
#: times the largest real pools, whose nodes take about 450 bytes each.
NODES_MAX = 20_000
STREAM_BYTES_MAX = 10 << 20


#: The size limit of a node's metadata, which holds its tags (gossip.md, 2.8).
META_BYTES_MAX = 512


class MessageType(enum.IntEnum):
    PING = 0
    INDIRECT_PING = 1
    ACK = 2
    SUSPECT = 3
    ALIVE = 4
    DEAD = 5
    PUSH_PULL = 6
    COMPOUND = 7
    USER = 8
    COMPRESS = 9
    ENCRYPT = 10
    NACK = 11
    CRC = 12
    ERROR = 13


class NodeState(enum.IntEnum):
    """The states of a node in the SWIM layer. Push/pull sends these numbers."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


class Versions(msgspec.Struct, frozen=True, gc=False):
    """The lowest, highest and current version of SWIM (`protocol`) and of Serf (`delegate`)."""

    protocol_min: int = 1
    protocol_max: int = 5
    protocol_current: int = 2
    delegate_min: int = 2
    delegate_max: int = 5
    delegate_current: int = 4

    def pack(self) -> bytes:
        return bytes(msgspec.structs.astuple(self))


# The types of fields.


def _read_name(key: str, value: Any) -> str:
    if not (name := read_text(key, value)):
        raise RemoteProtocolError("a node without a name")
    return name


def _read_address(key: str, ip: Any, port: Any) -> Address:
    return unpack_ip(read_bytes(key, ip)), UINT16.read("Port", port)


def _read_source(key: str, ip: Any, port: Any) -> Address | None:
    ip = read_bytes(key, ip)
    port = UINT16.read("SourcePort", port)
    return (unpack_ip(ip), port) if ip and port else None


def _read_meta(key: str, value: Any) -> bytes:
    if len(meta := read_bytes(key, value)) > META_BYTES_MAX:
        raise RemoteProtocolError(f"Meta of {len(meta)} bytes")
    return meta


def _read_state(key: str, value: Any) -> NodeState:
    if (number := UINT64.read(key, value)) > NodeState.LEFT:
        raise RemoteProtocolError(f"unknown node state {number}")
    return NodeState(number)


def _read_versions(key: str, value: Any) -> Versions:
    return _versions(read_bytes(key, value))


def _read_listed_versions(key: str, value: Any) -> Versions:
    # A node too old to send versions gets zeros, so the version check refuses the merge.
    return _versions(read_bytes(key, value) or bytes(6))


@lru_cache(maxsize=256)
def _versions(raw: bytes) -> Versions:
    # Reject any other length. If we gossiped fewer than 6 bytes on, Consul's agents would crash.
    if len(raw) != 6:
        raise RemoteProtocolError(f"Vsn of {len(raw)} bytes")
    return Versions(*raw)


_Name: TypeAlias = Annotated[str, WireType(_read_name)]
_Address: TypeAlias = Annotated[Address, WireType(_read_address, pack_ip, b"Port")]
_Meta: TypeAlias = Annotated[bytes, WireType(_read_meta, nil_if_empty)]
_Versions: TypeAlias = Annotated[Versions, WireType(_read_versions, Versions.pack)]
_ListedVersions: TypeAlias = Annotated[Versions, WireType(_read_listed_versions, Versions.pack)]
# The sender's address and name in a ping. They are omitted if empty, as old agents lack them.
_Source: TypeAlias = Annotated[
    Address | None, WireType(_read_source, pack_ip, b"SourcePort", omits_empty=True)
]
_SourceNode: TypeAlias = Annotated[str, WireType(read_text, omits_empty=True)]


# The messages.


class Ping(msgspec.Struct, frozen=True):
    """Asks `node` for an ack, sent to `source`, or to the packet's sender if there is no source."""

    seq_no: Uint32
    node: str
    source: _Source = msgspec.field(default=None, name="SourceAddr")
    source_node: _SourceNode = ""


class IndirectPing(msgspec.Struct, frozen=True):
    """Asks the receiver to ping `node`, and with `wants_nack` to report if it does not answer."""

    seq_no: Uint32
    target: _Address
    node: str
    wants_nack: bool = msgspec.field(default=False, name="Nack")
    source: _Source = msgspec.field(default=None, name="SourceAddr")
    source_node: _SourceNode = ""


class Ack(msgspec.Struct, frozen=True):
    seq_no: Uint32
    payload: Annotated[bytes, WireType(read_bytes, nil_if_empty)] = b""


class Nack(msgspec.Struct, frozen=True):
    seq_no: Uint32


class Suspect(msgspec.Struct, frozen=True):
    incarnation: Uint32
    node: str
    accuser: str = msgspec.field(name="From")


class Alive(msgspec.Struct, frozen=True):
    incarnation: Uint32
    node: _Name
    address: _Address = msgspec.field(name="Addr")
    meta: _Meta
    versions: _Versions = msgspec.field(name="Vsn")


class Dead(msgspec.Struct, frozen=True):
    """Announces that `node` is dead. If `accuser` is the node itself, it left on purpose."""

    incarnation: Uint32
    node: str
    accuser: str = msgspec.field(name="From")


class ErrorReply(msgspec.Struct, frozen=True):
    """An error text in reply to a TCP message, such as one that could not be decrypted."""

    error: str


class UserMessage(msgspec.Struct, frozen=True):
    """A message of the Serf layer, which SWIM carries as opaque bytes."""

    data: bytes


class SwimNode(msgspec.Struct, frozen=True, gc=False):
    """A node as the SWIM layer knows it at one moment. `meta` holds Serf's tags, encoded."""

    name: _Name
    address: _Address = msgspec.field(name="Addr")
    meta: _Meta = b""
    incarnation: Uint32 = 0
    state: Annotated[NodeState, WireType(_read_state, int)] = NodeState.ALIVE
    versions: _ListedVersions = msgspec.field(default=Versions(), name="Vsn")


class PushPull(msgspec.Struct, frozen=True):
    """Everything that a node knows about the pool. `user_state` is the Serf layer's part."""

    join: bool
    nodes: Sequence[SwimNode]
    user_state: bytes = b""


class PushPullHeader(msgspec.Struct, frozen=True):
    """The start of a push/pull. One map per node follows, and then the Serf layer's part."""

    nodes: int
    user_state_len: int
    join: bool


#: The messages that are a type byte and one map.
_TYPES: dict[type[Any], int] = {
    Ping: MessageType.PING,
    IndirectPing: MessageType.INDIRECT_PING,
    Ack: MessageType.ACK,
    Suspect: MessageType.SUSPECT,
    Alive: MessageType.ALIVE,
    Dead: MessageType.DEAD,
    Nack: MessageType.NACK,
    ErrorReply: MessageType.ERROR,
}
_IN_PACKETS = {number: kind for kind, number in _TYPES.items() if kind is not ErrorReply}
_IN_STREAMS: dict[int, type[Any]] = {_TYPES[kind]: kind for kind in (Ping, Ack, ErrorReply)}

_CACHED_TYPES = frozenset((MessageType.SUSPECT, MessageType.ALIVE, MessageType.DEAD))

#: Longer messages are not cached, so that attackers cannot fill the memory.
_CACHED_BYTES_MAX = 2048

PacketMessage: TypeAlias = Ping | IndirectPing | Ack | Nack | Suspect | Alive | Dead | UserMessage
StreamMessage: TypeAlias = Ping | Ack | ErrorReply | PushPull
Encodable: TypeAlias = Ping | IndirectPing | Ack | Nack | Suspect | Alive | Dead | ErrorReply

#: Looks up an already known node by its encoded bytes. Returns None for unknown bytes.
KnownNode: TypeAlias = Callable[[bytes], SwimNode | None]


def encode(message: Encodable) -> bytes:
    """Encode a message as its type byte and a map with sorted keys."""
    return bytes([_TYPES[type(message)]]) + pack(to_map(message))


def encode_user(data: bytes) -> bytes:
    """Wrap a Serf message for a packet, by putting the type byte `USER` in front."""
    return bytes([MessageType.USER]) + data


def encode_node(node: SwimNode) -> bytes:
    return pack(to_map(node))


def encode_push_pull(message: PushPull) -> bytes:
    nodes = list(map(encode_node, message.nodes))
    return assemble_push_pull(nodes, message.user_state, join=message.join)


def assemble_push_pull(nodes: Sequence[bytes], user_state: bytes, *, join: bool) -> bytes:
    """Build the message of a state exchange from nodes that are already encoded."""
    header = pack(to_map(PushPullHeader(len(nodes), len(user_state), join)))
    return b"".join([bytes([MessageType.PUSH_PULL]), header, *nodes, user_state])


def decode_packet_message(data: bytes) -> PacketMessage:
    """Decode one decrypted and unpacked UDP message. Raises `RemoteProtocolError`."""
    if not data:
        raise RemoteProtocolError("empty message")
    if data[0] == MessageType.USER:
        return UserMessage(data[1:])
    if data[0] in _CACHED_TYPES and len(data) <= _CACHED_BYTES_MAX:
        return _decode_cached(data)
    return _decode_map(data)


def _decode_map(data: bytes) -> PacketMessage:
    if data[0] not in _IN_PACKETS:
        raise RemoteProtocolError(f"message type {data[0]} in a packet")
    message: PacketMessage = from_map(_IN_PACKETS[data[0]], unpack_prefix(data[1:])[0])
    return message


#: Decodes with a cache, because gossip delivers the same message many times.
_decode_cached = lru_cache(maxsize=1024)(_decode_map)


def decode_stream_message(data: bytes, known: KnownNode = lambda _: None) -> StreamMessage:
    """Decode one decrypted and decompressed TCP message. Raises `RemoteProtocolError`."""
    if not data:
        raise RemoteProtocolError("empty message")
    if data[0] == MessageType.PUSH_PULL:
        return _decode_push_pull(data, known)
    if data[0] not in _IN_STREAMS:
        raise RemoteProtocolError(f"message type {data[0]} in a stream")
    message: StreamMessage = from_map(_IN_STREAMS[data[0]], unpack_prefix(data[1:])[0])
    return message


def _decode_push_pull(data: bytes, known: KnownNode) -> PushPull:
    values = ValueReader(memoryview(data)[1:])
    tail = 1 + values.ends(1)[0]
    header = push_pull_header(unpack_complete(data[1:tail]))
    nodes = []
    for end in values.ends(header.nodes):
        raw = data[tail : 1 + end]
        tail = 1 + end
        if (node := known(raw)) is None:
            node = from_map(SwimNode, unpack_complete(raw))
        nodes.append(node)
    if len(data) - tail < header.user_state_len:
        raise RemoteProtocolError("the tail of a push/pull is cut off")
    return PushPull(header.join, nodes, data[tail : tail + header.user_state_len])


def push_pull_header(value: Any) -> PushPullHeader:
    header = from_map(PushPullHeader, value)
    nodes = header.nodes
    state_length = header.user_state_len
    if nodes > NODES_MAX or state_length > STREAM_BYTES_MAX:
        raise RemoteProtocolError(f"a push/pull of {nodes} nodes and {state_length} bytes")
    return header

"""The layers around messages, in packets and on streams.

    packet:  encrypt( crc( compress( compound( message, message, … ) ) ) )
    stream:  encrypt( compress( message ) )

Each layer is optional, the order is fixed. `GossipEnvelope` adds and removes the layers. Depth and
size are limited, so that a small packet cannot expand without end.

Source: gossip.md, sections 2.2 to 2.6.
"""

import struct
import zlib
from collections.abc import Iterator, Sequence

import msgspec

from registry.errors import RemoteProtocolError
from registry.membership.fields import from_map, unpack_prefix
from registry.membership.swim import crypto, lzw
from registry.membership.swim.crypto import Keyring
from registry.membership.swim.wire import STREAM_BYTES_MAX, MessageType

#: The most messages in one packet. Consul computes a size in 8 bits, which overflows at 128.
COMPOUND_PARTS_MAX = 127

COMPOUND_HEADER_BYTES = 2
COMPOUND_ENTRY_BYTES = 2

_NESTING_MAX = 4
_PACKET_DECODED_BYTES_MAX = 64 << 10
#: The limit on the bytes produced while unpacking one packet, summed over all nested layers.
_PACKET_WORK_BYTES_MAX = _NESTING_MAX * _PACKET_DECODED_BYTES_MAX

#: What each part of a compound message costs of that limit, besides its length. A tiny message
#: takes time too, and a compressed packet could hold 30,000. Real packets have at most 255.
_PART_COST_BYTES = 256

#: The largest accepted compression ratio. Normal data shrinks to a quarter, a list of identical
#: nodes to a thirtieth; anything beyond this is an attack.
_RATIO_MAX = 100
#: The limit on compressed input. It fits the state of 40,000 nodes, and decompresses in a second.
_COMPRESSED_BYTES_MAX = 4 << 20
#: The map around compressed data has two fields. This leaves room for unknown fields.
_COMPRESSED_ITEMS_MAX = 16

PLAIN_REFUSED = "Encryption is configured but remote state is not encrypted"
ENCRYPTED_REFUSED = "Remote state is encrypted and encryption is not configured"


class _Compressed(msgspec.Struct, frozen=True):
    algo: int  # the algorithm; always 0, which is LZW
    buf: bytes


def compound(parts: Sequence[bytes]) -> bytes:
    """Pack several messages into one."""
    assert 0 < len(parts) <= COMPOUND_PARTS_MAX, "more parts are unreadable for peers"
    lengths = struct.pack(f">{len(parts)}H", *map(len, parts))
    return b"".join((bytes((MessageType.COMPOUND, len(parts))), lengths, *parts))


def add_crc(message: bytes) -> bytes:
    return struct.pack(">BI", MessageType.CRC, zlib.crc32(message)) + message


def encrypt_stream(
    message: bytes, keyring: Keyring, *, version: int = crypto.PLAIN, nonce: bytes | None = None
) -> bytes:
    """Encrypt a message for a stream. The header, which has the length, is authenticated too."""
    length = crypto.encrypted_length(len(message), version)
    header = struct.pack(">BI", MessageType.ENCRYPT, length)
    return header + keyring.encrypt(message, associated=header, version=version, nonce=nonce)


class OuterLayerError(RemoteProtocolError):
    """A stream could not be decrypted or decompressed. The sender gets this text as the reply."""


class GossipEnvelope(msgspec.Struct, frozen=True):
    """Wraps and unwraps messages: encryption, checksum, compression and packing into one packet.

    It reads compressed messages, but compresses none: LZW in Python costs more than all other work
    on a packet.

    To encrypt a running pool, first give all nodes keys with both flags off. Then turn on
    `encrypts_outgoing` everywhere, and finally `verifies_incoming` (gossip.md, 2.6).
    """

    keyring: Keyring | None = None
    verifies_incoming: bool = True
    encrypts_outgoing: bool = True

    @property
    def overhead_bytes(self) -> int:
        """Number of bytes that encryption adds to a packet."""
        return crypto.OVERHEAD_BYTES if self.keyring and self.encrypts_outgoing else 0

    # Packets.

    def encode_packet(self, messages: Sequence[bytes], *, with_crc: bool) -> bytes:
        data = messages[0] if len(messages) == 1 else compound(messages)
        if with_crc:
            data = add_crc(data)
        if self.keyring and self.encrypts_outgoing:
            data = self.keyring.encrypt(data)
        return data

    def decode_packet(self, data: bytes) -> Iterator[bytes]:
        """Return the messages of a datagram. Reading them may raise `RemoteProtocolError`."""
        data = self._decrypt_packet(data)
        if data[:1] == bytes([MessageType.CRC]):
            data = _remove_crc(data)
        return _unwrap(data, _NESTING_MAX, _ByteBudget(_PACKET_WORK_BYTES_MAX))

    def _decrypt_packet(self, data: bytes) -> bytes:
        if self.keyring is None:
            return data
        try:
            return self.keyring.decrypt(data)
        except RemoteProtocolError:
            if self.verifies_incoming:
                raise
            return data

    # Streams.

    def encode_stream(self, message: bytes) -> bytes:
        """Encrypt a stream's message if so configured."""
        if self.keyring and self.encrypts_outgoing:
            message = encrypt_stream(message, self.keyring)
        return message

    def refuses_stream(self, data: bytes) -> bool:
        """Whether to refuse a TCP message by its first byte: it is encrypted and we have no key, or
        it is plain and we require encryption."""
        is_encrypted = data[:1] == bytes([MessageType.ENCRYPT])
        if self.keyring is None:
            return is_encrypted
        return self.verifies_incoming and not is_encrypted

    def decode_stream(self, data: bytes) -> bytes:
        """Decrypt and decompress a TCP message. Raises `OuterLayerError`."""
        if self.refuses_stream(data):
            raise OuterLayerError(PLAIN_REFUSED if self.keyring else ENCRYPTED_REFUSED)
        try:
            if self.keyring and data[:1] == bytes([MessageType.ENCRYPT]):
                data = self.keyring.decrypt(data[5:], associated=data[:5])
            if data[:1] == bytes([MessageType.COMPRESS]):
                data = _decompress(data, STREAM_BYTES_MAX)
        except RemoteProtocolError as error:
            raise OuterLayerError(str(error)) from error
        return data


class _ByteBudget:
    """Limits the number of bytes to which one packet may expand."""

    def __init__(self, byte_count: int) -> None:
        self._left = byte_count

    def spend(self, byte_count: int) -> None:
        self._left -= byte_count
        if self._left < 0:
            raise RemoteProtocolError("the packet expands to too many bytes")


def _unwrap(data: bytes, depth: int, budget: _ByteBudget) -> Iterator[bytes]:
    kind = data[0] if data else -1
    if kind not in (MessageType.COMPOUND, MessageType.COMPRESS):
        yield data
        return
    if depth == 0:
        raise RemoteProtocolError(f"layers nested deeper than {_NESTING_MAX}")
    if kind == MessageType.COMPRESS:
        inner = _decompress(data, _PACKET_DECODED_BYTES_MAX)
        budget.spend(len(inner))
        yield from _unwrap(inner, depth - 1, budget)
        return
    for part in _parts(data):
        # Charge the parts too: with nested messages, the same bytes are processed repeatedly.
        budget.spend(len(part) + _PART_COST_BYTES)
        yield from _unwrap(part, depth - 1, budget)


def _parts(data: bytes) -> Iterator[bytes]:
    """Yield the parts of a compound message. Raises `RemoteProtocolError` if one is cut off."""
    if len(data) < COMPOUND_HEADER_BYTES:
        raise RemoteProtocolError("a compound message without a count")
    count = data[1]
    position = COMPOUND_HEADER_BYTES + COMPOUND_ENTRY_BYTES * count
    if len(data) < position:
        raise RemoteProtocolError("the length table of a compound message is cut off")
    for length in struct.unpack_from(f">{count}H", data, COMPOUND_HEADER_BYTES):
        if position + length > len(data):
            raise RemoteProtocolError("a compound message is cut off")
        yield data[position : position + length]
        position += length


def _decompress(data: bytes, bytes_max: int) -> bytes:
    value, _ = unpack_prefix(data[1:], STREAM_BYTES_MAX, STREAM_BYTES_MAX, _COMPRESSED_ITEMS_MAX)
    compressed = from_map(_Compressed, value)
    if compressed.algo != 0:
        raise RemoteProtocolError("unknown compression")
    packed = compressed.buf
    if len(packed) > _COMPRESSED_BYTES_MAX:
        raise RemoteProtocolError(f"compressed data of {len(packed)} bytes")
    return lzw.decode(packed, min(bytes_max, _RATIO_MAX * len(packed) + _PACKET_DECODED_BYTES_MAX))


def _remove_crc(data: bytes) -> bytes:
    if len(data) < 5 or struct.unpack_from(">I", data, 1)[0] != zlib.crc32(data[5:]):
        raise RemoteProtocolError("checksum mismatch")
    return data[5:]

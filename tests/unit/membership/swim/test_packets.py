"""The layers around messages: order, limits, and refused encryption."""

import msgpack  # type: ignore[import-untyped]  # no stubs are published
import pytest

from registry.errors import RemoteProtocolError
from registry.membership.swim import packets
from registry.membership.swim.crypto import Keyring
from registry.membership.swim.packets import GossipEnvelope, OuterLayerError
from registry.membership.swim.wire import ErrorReply, Nack, decode_stream_message, encode
from support.gossip.compression import compress

KEY = bytes(16)
OTHER_KEY = bytes(32)
NACK = encode(Nack(7))
LONG = b"\x08" + b"gossip " * 50


def envelope(key: bytes | None = None, **switches: bool) -> GossipEnvelope:
    return GossipEnvelope(keyring=Keyring([key]) if key is not None else None, **switches)


def decoded(data: bytes, by: GossipEnvelope | None = None) -> list[bytes]:
    return list((by or envelope()).decode_packet(data))


@pytest.mark.parametrize("key", [None, KEY], ids=["plain", "encrypted"])
@pytest.mark.parametrize("with_crc", [False, True], ids=["bare", "crc"])
@pytest.mark.parametrize("messages", [[NACK], [NACK, LONG, NACK]], ids=["one", "several"])
def test_a_packet_opens_to_its_original_messages(
    key: bytes | None, with_crc: bool, messages: list[bytes]
) -> None:
    both = envelope(key)
    assert decoded(both.encode_packet(messages, with_crc=with_crc), both) == messages


def test_a_packet_is_sent_uncompressed_and_may_arrive_compressed() -> None:
    assert envelope().encode_packet([LONG], with_crc=False) == LONG
    assert decoded(compress(LONG)) == [LONG]


def test_a_stream_is_sent_uncompressed_and_may_arrive_compressed() -> None:
    assert envelope().encode_stream(LONG) == LONG
    assert envelope().decode_stream(compress(NACK)) == NACK


@pytest.mark.parametrize(
    "wrap",
    [
        pytest.param(lambda data: packets.compound([compress(data)]), id="compress-inside"),
        pytest.param(lambda data: compress(packets.compound([data])), id="compound-inside"),
        pytest.param(
            lambda data: packets.compound([packets.compound([data])]), id="compound-in-compound"
        ),
    ],
)
def test_compound_and_compress_may_nest(wrap: object) -> None:
    assert callable(wrap)
    assert decoded(wrap(NACK)) == [NACK]


def test_the_depth_of_nesting_is_limited() -> None:
    data = NACK
    for _ in range(5):
        data = packets.compound([data])
    with pytest.raises(RemoteProtocolError, match="nested deeper"):
        decoded(data)


def test_all_nested_layers_share_one_limit() -> None:
    """Bytes that several layers contain are counted for each layer."""
    data = compress(b"\x08" + bytes(60_000))
    bomb = packets.compound([data] * 100)
    with pytest.raises(RemoteProtocolError, match="expands to too many bytes"):
        decoded(bomb)


def test_a_packet_cannot_expand_beyond_the_size_of_a_datagram() -> None:
    with pytest.raises(RemoteProtocolError, match="longer than 65536"):
        decoded(compress(bytes(100_000)))


def test_an_incomplete_part_is_dropped_with_all_later_parts() -> None:
    whole = packets.compound([NACK, LONG, NACK])
    messages = envelope().decode_packet(whole[:-20])
    assert next(messages) == NACK
    with pytest.raises(RemoteProtocolError, match="cut off"):
        next(messages)


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"\x07", id="no-count"),
        pytest.param(b"\x07\x02\x00", id="table-cut-off"),
        pytest.param(b"\x0c\x00", id="crc-cut-off"),
        pytest.param(b"\x0c\x00\x00\x00\x00" + NACK, id="crc-wrong"),
        pytest.param(b"\x09\xc0", id="compress-without-buffer"),
        pytest.param(b"\x09" + msgpack.packb({"Algo": 1, "Buf": b""}), id="unknown-compression"),
    ],
)
def test_a_damaged_packet_is_rejected(data: bytes) -> None:
    with pytest.raises(RemoteProtocolError):
        decoded(data)


def test_255_parts_can_be_read_but_only_127_can_be_sent() -> None:
    lengths = len(NACK).to_bytes(2, "big") * 255
    assert decoded(b"\x07\xff" + lengths + NACK * 255) == [NACK] * 255
    with pytest.raises(AssertionError):
        packets.compound([NACK] * 128)


def test_a_checksum_inside_a_compound_is_not_removed() -> None:
    inner = packets.add_crc(NACK)
    assert decoded(packets.compound([inner])) == [inner]


# Which nodes understand each other while encryption is turned on step by step.


@pytest.mark.parametrize(
    ("sender", "receiver", "arrives"),
    [
        pytest.param(envelope(), envelope(), True, id="both-plain"),
        pytest.param(envelope(KEY), envelope(KEY), True, id="both-encrypted"),
        pytest.param(envelope(), envelope(KEY), False, id="plain-to-strict"),
        pytest.param(
            envelope(), envelope(KEY, verifies_incoming=False), True, id="plain-to-lenient"
        ),
        pytest.param(
            envelope(KEY, encrypts_outgoing=False), envelope(), True, id="key-but-sends-plain"
        ),
        pytest.param(envelope(KEY), envelope(KEY, encrypts_outgoing=False), True, id="one-way"),
        pytest.param(envelope(KEY), envelope(OTHER_KEY), False, id="other-key"),
    ],
)
def test_which_encryption_settings_understand_each_other(
    sender: GossipEnvelope, receiver: GossipEnvelope, arrives: bool
) -> None:
    packet = sender.encode_packet([NACK], with_crc=True)
    stream = sender.encode_stream(NACK)
    if arrives:
        assert decoded(packet, receiver) == [NACK]
        assert receiver.decode_stream(stream) == NACK
    else:
        with pytest.raises(RemoteProtocolError):
            decoded(packet, receiver)
        with pytest.raises(OuterLayerError):
            receiver.decode_stream(stream)


@pytest.mark.parametrize(
    ("data", "receiver", "text"),
    [
        pytest.param(
            envelope().encode_stream(NACK),
            envelope(KEY),
            "Encryption is configured but remote state is not encrypted",
            id="plain",
        ),
        pytest.param(
            envelope(KEY).encode_stream(NACK),
            envelope(),
            "Remote state is encrypted and encryption is not configured",
            id="encrypted",
        ),
    ],
)
def test_the_reply_to_a_refused_stream_says_why(
    data: bytes, receiver: GossipEnvelope, text: str
) -> None:
    with pytest.raises(OuterLayerError, match=text):
        receiver.decode_stream(data)
    told = decode_stream_message(
        receiver.decode_stream(receiver.encode_stream(encode(ErrorReply(text))))
    )
    assert told == ErrorReply(text)


def test_the_length_of_an_encrypted_stream_is_authenticated() -> None:
    encoded = bytearray(envelope(KEY).encode_stream(NACK))
    encoded[1] ^= 1
    with pytest.raises(OuterLayerError):
        envelope(KEY).decode_stream(bytes(encoded))


def test_the_overhead_of_encryption() -> None:
    assert envelope().overhead_bytes == 0
    assert envelope(KEY).overhead_bytes == 29
    assert envelope(KEY, encrypts_outgoing=False).overhead_bytes == 0

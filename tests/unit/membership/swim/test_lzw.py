"""LZW compression: round trips, known streams, and the limits of the decoder."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.errors import RemoteProtocolError
from registry.membership.swim import lzw
from support.gossip.compression import lzw_encode

MIB = 1 << 20


def codes(*values: int, width: int = 9) -> bytes:
    """Codes of one width, packed as the stream packs them."""
    bits = sum(value << (index * width) for index, value in enumerate(values))
    return bits.to_bytes((len(values) * width + 7) // 8, "little")


CLEAR = 256
END = 257


@pytest.mark.parametrize(
    ("data", "stream"),
    [
        pytest.param(b"", codes(CLEAR, END), id="nothing"),
        pytest.param(b"a", codes(CLEAR, 97, END), id="one-byte"),
        pytest.param(b"ababab", codes(CLEAR, 97, 98, 258, 258, END), id="repeats"),
        pytest.param(b"aaa", codes(CLEAR, 97, 258, END), id="a-code-used-as-it-is-entered"),
    ],
)
def test_known_streams(data: bytes, stream: bytes) -> None:
    assert lzw_encode(data) == stream
    assert lzw.decode(stream, MIB) == data


@pytest.mark.parametrize("data", [b"a", b"ababab"], ids=["one-byte", "repeats"])
def test_the_leading_clear_code_is_optional(data: bytes) -> None:
    assert lzw.decode(lzw_encode(data, leading_clear=False), MIB) == data


@given(st.binary(max_size=3000), st.integers(1, 40))
def test_encoded_data_decodes(data: bytes, repeats: int) -> None:
    assert lzw.decode(lzw_encode(data * repeats), len(data) * repeats) == data * repeats


def incompressible(length: int) -> bytes:
    """No pair of bytes occurs twice, so each byte is one code and adds another to the table."""
    data = bytearray([0])
    while len(data) < length:
        step = 2 * (len(data) // 256) + 1
        data.append((data[-1] + step) % 256)
    return bytes(data[:length])


@pytest.mark.parametrize("length", [*range(253, 258), *range(3835, 3842)])
def test_data_decodes_around_each_change_of_the_code_width(length: int) -> None:
    """Also if the last code is the one that increases the width, or clears the table."""
    data = incompressible(length)
    assert lzw.decode(lzw_encode(data), length) == data


def test_a_full_table_does_not_change() -> None:
    """If a stream never clears the table, it has no codes beyond 4095, and all stay valid."""
    stream = 0
    width = 9
    top = 257
    position = 0
    literals = [value % 251 for value in range(5000)]
    for value in literals:
        stream |= value << position
        position += width
        top += 1
        if top >= 1 << width and width < 12:
            width += 1
    stream |= END << position
    data = stream.to_bytes((position + width + 7) // 8, "little")
    assert lzw.decode(data, MIB) == bytes(literals)


@pytest.mark.parametrize(
    "stream",
    [
        pytest.param(b"", id="empty"),
        pytest.param(codes(CLEAR, 97), id="no-end"),
        pytest.param(codes(CLEAR, 97, 300, END), id="unknown-code"),
        pytest.param(codes(CLEAR, 258, END), id="first-code-unknown"),
        pytest.param(codes(CLEAR, 97, 259, END), id="one-beyond-the-next-code"),
        pytest.param(codes(*[CLEAR, 97] * 500, END), id="a-table-for-each-byte"),
    ],
)
def test_a_damaged_stream_is_rejected(stream: bytes) -> None:
    with pytest.raises(RemoteProtocolError):
        lzw.decode(stream, MIB)


def test_a_small_stream_cannot_expand_without_limit() -> None:
    stream = lzw_encode(b"a" * 1_000_000)
    assert len(stream) < 3000
    with pytest.raises(RemoteProtocolError, match="longer than 65536 bytes"):
        lzw.decode(stream, 65536)


@given(st.binary(max_size=500))
def test_random_bytes_decode_or_are_rejected(stream: bytes) -> None:
    try:
        data = lzw.decode(stream, 10_000)
    except RemoteProtocolError:
        return
    assert len(data) <= 10_000

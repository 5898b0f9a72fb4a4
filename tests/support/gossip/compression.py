"""Compresses gossip to the same bytes as Consul. The registry itself only decompresses."""

from registry.membership.fields import pack
from registry.membership.swim.wire import MessageType

_CLEAR = 256
_END = 257
_WIDTH_MIN = 9
_TABLE_FULL = 4095


def compress(message: bytes, *, leading_clear: bool = True) -> bytes:
    code = lzw_encode(message, leading_clear=leading_clear)
    return bytes([MessageType.COMPRESS]) + pack({"Algo": 0, "Buf": code})


def lzw_encode(data: bytes, *, leading_clear: bool = True) -> bytes:
    """Compress `data`. Consul always sends the leading clear code, but does not require it."""
    out = bytearray()
    table: dict[int, int] = {}  # (prefix code << 8 | next byte) -> code of the longer string
    width = _WIDTH_MIN
    top = _END
    overflow = 1 << _WIDTH_MIN
    bits = 0
    bit_count = 0
    if leading_clear or not data:
        bits = _CLEAR
        bit_count = width
    rest = iter(data)
    code = next(rest, -1)
    for byte in rest:
        key = code << 8 | byte
        longer = table.get(key)
        if longer is not None:
            code = longer
            continue
        bits |= code << bit_count
        bit_count += width
        code = byte
        top += 1
        if top == overflow:
            width += 1
            overflow <<= 1
        if top == _TABLE_FULL:
            bits |= _CLEAR << bit_count
            bit_count += width
            width = _WIDTH_MIN
            top = _END
            overflow = 1 << _WIDTH_MIN
            table.clear()
        else:
            table[key] = top
        if bit_count >= 64:
            out += (bits & 0xFFFF_FFFF_FFFF_FFFF).to_bytes(8, "little")
            bits >>= 64
            bit_count -= 64
    if code >= 0:
        bits |= code << bit_count
        bit_count += width
        top += 1
        if top == overflow:
            width += 1
        if top == _TABLE_FULL:
            bits |= _CLEAR << bit_count
            bit_count += width
            width = _WIDTH_MIN
    bits |= _END << bit_count
    bit_count += width
    return bytes(out) + bits.to_bytes((bit_count + 7) // 8, "little")

"""LZW compression as in GIF: codes of 9 to 12 bits, low bits first, with a clear and an end code.

    clear | code code code … | clear | code code … | end     width grows 9 -> 12 as the table fills

The encoder produces the same bytes as the real agents, so tests can encode recorded packets again.
It clears the table one code before the table would be full (at 4095), and so does not depend on how
a decoder treats a full table. The decoder does support full tables, as other encoders may use them.

Both loops are written for speed (one dict look-up per byte, one append per code), because every
packet passes through them.

Source: gossip.md, section 2.4.
"""

from __future__ import annotations

from registry.errors import RemoteProtocolError

_CLEAR = 256
_END = 257
_FIRST_FREE = 258
_WIDTH_MIN = 9
_WIDTH_MAX = 12
_TABLE_FULL = (1 << _WIDTH_MAX) - 1

#: The decoder reads this many codes into one integer.
_CODES_AT_ONCE = 32

_LITERALS = [bytes([value]) for value in range(256)] + [b"", b""]


def encode(data: bytes, *, leading_clear: bool = True) -> bytes:
    """Compress `data`. Other agents accept a missing leading clear code, but never omit it."""
    out = bytearray()
    table: dict[int, int] = {}  # (code << 8 | next byte) -> code of both together
    width, top, overflow = _WIDTH_MIN, _END, 1 << _WIDTH_MIN
    bits, bit_count = 0, 0
    if leading_clear or not data:
        bits, bit_count = _CLEAR, width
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
            width, top, overflow = _WIDTH_MIN, _END, 1 << _WIDTH_MIN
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


def decode(data: bytes, bytes_max: int) -> bytes:
    """Decompress `data`. Raises `RemoteProtocolError` if invalid, or longer than `bytes_max`."""
    out = bytearray()
    table = list(_LITERALS)  # grows by one entry per code; index is the code
    previous, position = b"", 0  # in bits
    while True:
        width = min(len(table).bit_length(), _WIDTH_MAX)
        mask = (1 << width) - 1
        until_wider = _CODES_AT_ONCE if width == _WIDTH_MAX else mask + 1 - len(table)
        count = min(_CODES_AT_ONCE, until_wider, (8 * len(data) - position) // width)
        if not count:
            raise RemoteProtocolError("compressed data is cut off")
        start, skipped = divmod(position, 8)
        bits = int.from_bytes(data[start : start + count * width // 8 + 2], "little") >> skipped
        for shift in range(0, count * width, width):
            code = bits >> shift & mask
            try:
                entry = table[code]
            except IndexError:
                entry = _next_entry(code, len(table), previous)
            if not entry:  # clear, or end
                del table[_FIRST_FREE:]
                previous = b""
                break
            if previous:
                table.append(previous + _LITERALS[entry[0]])
            out += entry
            previous = entry
        position += shift + width
        del table[_TABLE_FULL + 1 :]  # a full table stays as it is until a clear code
        if len(out) > bytes_max:
            raise RemoteProtocolError(f"compressed data is longer than {bytes_max} bytes")
        if code == _END:
            return bytes(out)


def _next_entry(code: int, next_code: int, previous: bytes) -> bytes:
    """Return the entry of a code that is not in the table yet, which only the next one may be."""
    if code != next_code or not previous:
        raise RemoteProtocolError(f"compressed data is damaged: unknown code {code}")
    return previous + previous[:1]

"""Decodes LZW as in GIF: codes of 9 to 12 bits, low bits first, with a clear and an end code.

    clear | code code code … | clear | code code … | end     width grows 9 -> 12 as the table fills

Consul clears its table one code before the table is full (at 4095). The decoder also supports full
tables, which other encoders may use.

The decoder is written for speed: Consul compresses what it sends, and a push/pull of 5,000 members
has 300,000 codes. So the decoder unpacks hundreds of codes with a few operations on one integer.

Source: gossip.md, section 2.4.
"""

import struct
from collections.abc import Sequence
from functools import cache

from registry.errors import RemoteProtocolError

_CLEAR = 256
_END = 257
_WIDTH_MIN = 9
_WIDTH_MAX = 12
_TABLE_FULL = (1 << _WIDTH_MAX) - 1

#: The decoder reads this many codes into one integer. It must be a power of two.
_CODES_AT_ONCE = 512

#: Limits how often an input may clear the LZW table, which is costly. It may use two tables, plus
#: one per 256 input bytes. Only attackers reach this: real encoders clear after about 5 KB.
_TABLES_MIN, _TABLE_BYTES_MIN = 2, 256

_LITERALS = [bytes([value]) for value in range(256)] + [b"", b""]


def decode(data: bytes, bytes_max: int) -> bytes:
    """Decompress `data`. Raises `RemoteProtocolError` if invalid, or longer than `bytes_max`."""
    out = bytearray()
    position = _WIDTH_MIN if int.from_bytes(data[:2], "little") % (1 << _WIDTH_MIN) == _CLEAR else 0
    for _ in range(_TABLES_MIN + len(data) // _TABLE_BYTES_MIN):
        table = _Table()
        stop = None
        while stop is None:
            width, count = table.next_run()
            codes, stop = _read_codes(data, position, width, count)
            position += width * (len(codes) + (stop is not None))
            out += table.expand(codes)
            if len(out) > bytes_max:
                raise RemoteProtocolError(f"compressed data is longer than {bytes_max} bytes")
        if stop == _END:
            return bytes(out)
    raise RemoteProtocolError("compressed data has too many clear codes")


class _Table:
    """The decoder's dictionary.

    Each code that is read adds an entry: that code's bytes plus the first byte of the next code.
    """

    def __init__(self) -> None:
        self._entries = list(_LITERALS)
        #: The first byte of each entry, including the entry that the next code will complete.
        self._firsts = list(_LITERALS)
        self._previous = b""

    def next_run(self) -> tuple[int, int]:
        """Return the bit width of the next codes, and how many to read at that width."""
        top = len(self._firsts) - 1
        if (width := top.bit_length()) >= _WIDTH_MAX:
            return _WIDTH_MAX, _CODES_AT_ONCE
        return width, min(_CODES_AT_ONCE, (1 << width) - top)

    def expand(self, codes: Sequence[int]) -> bytes:
        entries = self._entries
        firsts = self._firsts
        previous = self._previous
        parts = []
        try:
            for code in codes:
                first = firsts[code]
                firsts.append(first)
                if previous:
                    entries.append(previous + first)
                previous = entries[code]
                parts.append(previous)
        except IndexError:
            raise RemoteProtocolError(f"compressed data is corrupt: unknown code {code}") from None
        self._previous = previous
        del entries[_TABLE_FULL + 1 :], firsts[_TABLE_FULL + 1 :]  # the table's size is capped
        return b"".join(parts)


def _read_codes(
    data: bytes, position: int, width: int, count: int
) -> tuple[Sequence[int], int | None]:
    """Read up to `count` codes, starting at bit `position`.

    Stops at a clear or end code, which is returned as the second value.
    """
    if not (count := min(count, (8 * len(data) - position) // width)):
        raise RemoteProtocolError("compressed data is cut off")
    start, skipped = divmod(position, 8)
    bits = int.from_bytes(data[start : start + count * width // 8 + 2], "little") >> skipped
    bits &= (1 << count * width) - 1
    for mask, shift in _spreading_steps(width):
        moved = bits & mask
        bits = bits ^ moved | moved << shift
    words = bits.to_bytes(2 * count, "little")
    text, stop = words.decode("utf-16-le"), None  # `str.find` is much faster than a tuple search
    for code in (_CLEAR, _END):
        if (index := text.find(chr(code), 0, count)) >= 0:
            count = index
            stop = code
    return struct.unpack_from(f"<{count}H", words), stop


@cache
def _spreading_steps(width: int) -> list[tuple[int, int]]:
    """Return the masks and shifts that spread an integer's packed codes to 16 bits each.

    The first step moves the upper half of the codes, the second the upper half of each half, and so
    on.
    """
    steps = []
    half = _CODES_AT_ONCE
    while half := half // 2:
        upper = (1 << half * width) - 1 << half * width
        mask = sum(upper << 16 * first for first in range(0, _CODES_AT_ONCE, 2 * half))
        steps.append((mask, half * (16 - width)))
    return steps

"""Holds the input of a connection, and hands it to the parser in pieces.

The parser cannot be stopped in the middle of a packet, and one packet may hold thousands of
requests. So a piece ends where a request probably ends, and the connection checks its limits
between pieces. Only the parser decides where a request really ends.
"""

import re
from typing import Final

#: The longest piece outside a body of known length. It takes about a millisecond to parse at worst.
_PIECE_BYTES_MAX: Final = 4096

_NON_ASCII: Final = re.compile(rb"[\x80-\xff]+")


class Unparsed(bytearray):
    """The bytes that a client has sent, and that the parser has not seen yet."""

    __slots__ = ("_is_in_request_line",)

    def __init__(self) -> None:
        self._is_in_request_line = False

    def take(self, size: int) -> bytearray:
        """Remove and return up to `size` bytes."""
        piece = self[:size]
        del self[:size]
        return piece

    def take_lines(self, *, is_between_requests: bool) -> bytes | bytearray:
        """Remove and return the input up to the next empty line, or a first part of it.

        Non-ASCII bytes in a request line are percent-encoded. curl sends them as they were typed
        and Consul accepts them, but the parser does not.
        """
        end = self.find(b"\r\n\r\n", 0, _PIECE_BYTES_MAX)
        piece = self.take(_PIECE_BYTES_MAX if end < 0 else end + 4)
        if end >= 0 and piece.isascii():
            self._is_in_request_line = False
            return piece
        if not (is_between_requests or self._is_in_request_line):
            return piece
        start = len(piece) - len(piece.lstrip(b"\r\n")) if is_between_requests else 0
        end = piece.find(b"\n", start)
        self._is_in_request_line = end < 0
        end = len(piece) if end < 0 else end
        return _NON_ASCII.sub(_escaped, bytes(piece[:end])) + piece[end:]


def _escaped(found: re.Match[bytes]) -> bytes:
    return b"%" + found[0].hex("%").upper().encode()

"""The key space of a node's store: the prefix of each layer, and the encoding of composite keys.

    m...   meta      format version, node facts             (storage)
    r...   raft      hard state, log entries, snapshot meta (raft)
    s...   state     replicated tables and applied index    (state)
    a...   agent     local data of one agent                (agent)

A composite key is the sequence of its parts. Each part but the last ends with `00 00`, and a `00`
inside a part is written as `00 01`. So keys sort by their parts in order, and no part can be
confused with the beginning of the next.
"""

import struct
from collections.abc import Callable

META = b"m"
RAFT = b"r"
STATE = b"s"
AGENT = b"a"

#: Ends every part but the last; never occurs inside a part.
SEPARATOR = b"\x00\x00"


def encode_part(part: str | bytes) -> bytes:
    raw = part.encode() if isinstance(part, str) else part
    return raw.replace(b"\x00", b"\x00\x01") + SEPARATOR


def decode_part(encoded: bytes) -> bytes:
    """The inverse of `encode_part`."""
    return encoded.removesuffix(SEPARATOR).replace(b"\x00\x01", b"\x00")


def encode_parts(*parts: str | bytes) -> bytes:
    """Encode parts, each followed by a separator. The result also works as a scan prefix."""
    return b"".join(map(encode_part, parts))


def table_of(key: bytes) -> bytes:
    """Return the start of a key up to its first separator, which names its table."""
    return key.partition(SEPARATOR)[0]


#: Encodes a number as eight big-endian bytes, so that keys sort by number.
encode_u64: Callable[[int], bytes] = struct.Struct(">Q").pack
decode_u64: Callable[[bytes], int] = int.from_bytes

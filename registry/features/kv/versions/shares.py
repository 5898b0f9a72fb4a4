"""The size of the replaced versions by folder, and the key that loses one when they are too large.

Shares form a tree: all keys, their folders, the remaining keys of each folder as one group, and
single keys. The way to the loser takes the largest member at each level. So a team gains nothing
from many keys or subfolders. A hyphen groups like a slash: a team may own all of `shop-`.

    versions-shares         name                  -> Share
    versions-share-members  name, rank, position  -> the name of a member

Nothing is scanned, since a scan would pass all deleted rows. All of this is a part of `apply`.
"""

from __future__ import annotations

import re
from itertools import islice
from typing import Annotated, Final

import msgspec

from registry.features.kv.versions.storage import GROUPED_BYTES_MAX, encode
from registry.state.base import Transaction
from registry.state.tables import PlainRows
from registry.storage.keys import STATE, encode_parts, encode_u64
from registry.storage.store import Reader

SHARES: Final = STATE + encode_parts("versions-shares")
MEMBERS: Final = STATE + encode_parts("versions-share-members")

#: The first byte of a name is its kind. `_FOLDER` alone is the root.
_FOLDER, _GROUP, _KEY = b"f", b"g", b"k"

_SEPARATOR: Final = re.compile(rb"[/-]")
_DEPTH_MAX: Final = 8

_Natural = Annotated[int, msgspec.Meta(ge=0)]


class Share(msgspec.Struct, array_like=True):
    size: _Natural = 0
    position: _Natural = 0  # among the members of its parent that have the same rank
    counts: dict[_Natural, _Natural] = {}  # of its own members, by rank


_decode = msgspec.msgpack.Decoder(Share).decode


def _read_share(key: bytes, value: bytes) -> int:
    _decode(value)
    return 0


def _read_member(key: bytes, value: bytes) -> int:
    if not value.startswith((_FOLDER, _GROUP, _KEY)):
        raise ValueError("it is not the name of a share")
    return 0


PLAIN_ROWS: Final = PlainRows({SHARES: _read_share, MEMBERS: _read_member})


def total(reader: Reader) -> int:
    return _get(reader, _FOLDER).size


def largest_key(reader: Reader) -> bytes:
    """The key that has to lose a version. `total` must not be 0."""
    name = _FOLDER
    for _ in range(_DEPTH_MAX + 2):
        if counts := _get(reader, name).counts:
            name = reader.get(_member_row(name, max(counts), 0)) or b""
        else:
            break
    return name[1:]


def add(tx: Transaction, key: bytes, size: int) -> None:
    """Add to the share of a key, and to those that contain it. `size` may be negative."""
    parent_name, parent = _FOLDER, _get(tx, _FOLDER)
    parent.size += size
    for name in _names(key):
        share = _get(tx, name)
        old, new = _rank(share.size), _rank(share.size + size)
        share.size += size
        if old and old != new:
            _remove_member(tx, parent_name, parent, old, share.position)
        if new and old != new:
            share.position = parent.counts.get(new, 0)
            parent.counts[new] = share.position + 1
            tx.put(_member_row(parent_name, new, share.position), name)
        _put(tx, parent_name, parent)
        parent_name, parent = name, share
    _put(tx, parent_name, parent)


def _remove_member(tx: Transaction, name: bytes, share: Share, rank: int, position: int) -> None:
    """The last member of the rank takes the free position."""
    if last := share.counts.pop(rank, 1) - 1:
        share.counts[rank] = last
    if last != position and (moved := tx.get(_member_row(name, rank, last))):
        tx.put(_member_row(name, rank, position), moved)
        _put(tx, moved, msgspec.structs.replace(_get(tx, moved), position=position))
    tx.delete(_member_row(name, rank, last))


def _names(key: bytes) -> list[bytes]:
    """The shares of a key below the root, from the widest to its own."""
    separators = islice(_SEPARATOR.finditer(key, 0, GROUPED_BYTES_MAX), _DEPTH_MAX)
    folders = [key[: each.end()] for each in separators]
    return [*(_FOLDER + each for each in folders), _GROUP + b"".join(folders[-1:]), _KEY + key]


def _rank(size: int) -> int:
    """The size, rounded down to three binary digits. So most writes move no member."""
    cut = max(size.bit_length() - 3, 0)
    return max(size, 0) >> cut << cut


def _member_row(name: bytes, rank: int, position: int) -> bytes:
    return MEMBERS + name + encode_u64(rank) + encode_u64(position)


def _get(reader: Reader, name: bytes) -> Share:
    raw = reader.get(SHARES + name)
    return Share() if raw is None else _decode(raw)


def _put(tx: Transaction, name: bytes, share: Share) -> None:
    tx.put(SHARES + name, encode(share) if share.size > 0 else None)

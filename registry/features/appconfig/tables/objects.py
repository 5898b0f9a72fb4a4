"""Reference-counted storage for the files, documents, revisions, trees and secrets of releases.

    config-objects  id -> Stored    never changes, except that a secret may be encrypted again
    config-uses     id -> Uses

A file or a parsed document is compressed, and its id is its digest. So are revisions and trees,
whose ids have a prefix. A secret has a random id, since a digest would confirm a guess of it.
"""

import zlib
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

import msgspec

from registry.appconfig.files.profile_selection import digest_of
from registry.appconfig.files.tree import Tree
from registry.appconfig.revisions.revision import EMPTY, Revision
from registry.state.base import Transaction
from registry.state.secret_rows import SECRETS_INDEX, SecretRows
from registry.state.tables import Table
from registry.storage.keys import decode_part
from registry.storage.store import Reader

#: The prefixes that show an object's type in its id. Files and documents have none.
REVISION, TREE, SECRET = "revision-", "tree-", "secret-"

#: How many decoded trees a server caches. Each read for an application without its own revision
#: needs its repository's tree.
_TREES_KEPT: Final = 16


class Stored(msgspec.Struct, frozen=True, array_like=True, gc=False):
    packed: bytes
    # For a secret: the key name on which a reader needs `read-secret`. The ciphertext is bound to
    # this name.
    key: bytes = b""


class Uses(msgspec.Struct, frozen=True, array_like=True, gc=False):
    count: int = 0


OBJECTS: Final = Table("config-objects", Stored)
USES: Final = Table("config-uses", Uses)
SECRET_ROWS: Final = SecretRows(
    "releases",
    OBJECTS.prefix + SECRET.encode(),
    sealed=lambda raw: OBJECTS.decode(raw).packed,
    key=lambda row, raw: OBJECTS.decode(raw).key,
    reseal=lambda tx, row, raw, sealed: OBJECTS.put(
        tx,
        Stored(sealed, OBJECTS.decode(raw).key),
        decode_part(row[len(OBJECTS.prefix) :]).decode(),
    ),
)

_decode_revision = msgspec.msgpack.Decoder(Revision).decode


def packed_object(reader: Reader, object_id: str) -> bytes:
    """The compressed bytes of a file or a document; empty if it is not stored."""
    stored = OBJECTS.get(reader, object_id)
    return b"" if stored is None else stored.packed


def is_stored(reader: Reader, object_id: str) -> bool:
    return USES.get(reader, object_id) is not None


def get_revision(reader: Reader, revision_id: str) -> Revision:
    """The stored revision; `EMPTY` for the id "", which a purged release has too.

    Raises `LookupError` if it is missing, so that a bug never serves an empty configuration.
    """
    if not revision_id:
        return EMPTY
    if not (packed := packed_object(reader, revision_id)):
        raise LookupError("a revision of a configuration is missing from the state")
    return _decode_revision(zlib.decompress(packed))


def get_tree(reader: Reader, tree_id: str) -> Tree:
    """The stored tree; an empty one for the id ""."""
    if not (tree_id and is_stored(reader, tree_id)):
        return Tree()
    if not (kept := _kept_tree(tree_id)):
        packed = packed_object(reader, tree_id)
        kept[:] = [msgspec.msgpack.decode(zlib.decompress(packed), type=Tree)]
    return kept[0]


@lru_cache(_TREES_KEPT)
def _kept_tree(tree_id: str) -> list[Tree]:
    """The place for a decoded tree. Its id is its digest, so its bytes need not be read again."""
    return []


def encode_object(value: Revision | Tree) -> tuple[str, bytes]:
    """Return an object's id and uncompressed bytes. `EMPTY` has the id "" and is never stored."""
    raw = msgspec.msgpack.encode(value)
    prefix = TREE if isinstance(value, Tree) else REVISION
    return ("", b"") if value == EMPTY else (prefix + digest_of(raw), raw)


def retain(tx: Transaction, object_id: str, new: Mapping[str, Stored]) -> bool:
    """Add a reference to an object. If it is not stored yet, store it from `new`.

    Returns False if the object, or an object that it refers to, is neither stored nor in `new`.
    """
    if not object_id:
        return True
    count = (USES.get(tx, object_id) or Uses()).count
    USES.put(tx, Uses(count + 1), object_id)
    if count or object_id not in new:
        return count > 0
    OBJECTS.put(tx, new[object_id], object_id)
    if object_id.startswith(SECRET):
        tx.mark_changed(SECRETS_INDEX)
    return all(retain(tx, part, new) for part in parts_of(tx, object_id))


def discard(tx: Transaction, object_id: str) -> int:
    """Drop one use of an object, and delete it when no use is left. Return the bytes freed."""
    if (uses := USES.get(tx, object_id)) is None:
        return 0
    if uses.count > 1:
        USES.put(tx, Uses(uses.count - 1), object_id)
        return 0
    freed_bytes = len(tx.get(OBJECTS.key(object_id)) or b"")
    for part in parts_of(tx, object_id):
        freed_bytes += discard(tx, part)
    USES.delete(tx, object_id)
    OBJECTS.delete(tx, object_id)
    return freed_bytes


def parts_of(reader: Reader, object_id: str) -> list[str]:
    """The ids of the objects to which a stored object refers."""
    if object_id.startswith(TREE):
        return sorted(get_tree(reader, object_id).parts)
    return get_revision(reader, object_id).parts if object_id.startswith(REVISION) else []

"""The key-value store: entries, tombstones of deleted keys, and the indexes of reads.

Keys are bytes: a path in a request need not be UTF-8, and a prefix can end anywhere. The
`modify_index` of an entry is the log index of its last change. Writing the same value again is not
a change.

The index of a listing is the highest `modify_index` under its prefix. It must also rise when a key
is deleted. So a deletion leaves a *tombstone* with its own index, which is removed after 15
minutes:

    kv            key                 -> KvEntry
    kv-tombstones key or tree prefix  -> Tombstone   read by listings of this key or a prefix of it
    kv-trees      tree prefix         -> Tombstone   read by listings below this prefix

Deleting a tree leaves one tombstone at its prefix, as in Consul, not one per key. In Consul a
listing of a longer prefix does not see that tombstone. Its index can then fall, and a blocked
client waits until its timeout. `kv-trees` prevents this.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, override

import msgspec

from registry.characters import fold
from registry.enums import Verb
from registry.state import locks
from registry.state.acl.declarations import (
    needs,
    servers_only,
    unfiltered,
)
from registry.state.base import (
    CachePolicy,
    Command,
    Query,
    ReadResult,
    Transaction,
    max_index,
)
from registry.state.indexes import last_indexes
from registry.state.kv_expiry import (
    DELAY_DUE,
    DELAYED_DUE,
    EXPIRY,
    TOMBSTONE_DUE,
    TOMBSTONE_TTL_MS,
    TREE_DUE,
    purge_later,
)
from registry.state.level import state_level
from registry.state.tables import (
    PlainRows,
    prefixes_of,
    rows_under,
    validate_index,
)
from registry.state.topics import Topic, kv_topic, kv_tree_topic, table_topic
from registry.storage.keys import STATE, encode_parts, encode_u64
from registry.storage.store import Reader, prefix_stop
from registry.values.fields.bounds import Unsigned

#: The feature level from which a check-and-set accepts the raised index of a read (`is_current`).
_FLOOR_CAS_LEVEL: Final = 3


#: The most rows that one `KvPurge` removes, so that other commands do not wait long.
PURGE_MAX: Final = 1024

#: A tree with more keys than this is deleted as one range, which takes the same time for any size.
#: Smaller trees are deleted key by key, because many deleted ranges make a store slow to read. Both
#: ways lead to the same state. The limit applies to all trees of one transaction together.
TREE_KEYS_MAX: Final = 512


_INDEX = "kvs"
#: The name under which the highest index of any expired tombstone is stored.
_PURGED_INDEX = "kvs-reaped"

ENTRIES = STATE + encode_parts("kv")
_TOMBSTONES = STATE + encode_parts("kv-tombstones")
_TREES = STATE + encode_parts("kv-trees")


#: Touched when tombstones are removed, which can lower the index of any listing.
PURGED_TOPIC: Final = table_topic("kv-tombstones")


class KvEntry(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The stored entry of a key. `modify_index` comes first, so that it can be decoded alone."""

    modify_index: int
    create_index: int
    flags: int
    lock_index: int  # how often the lock was acquired
    session: str  # the session that holds the lock, or ""
    value: bytes


class Tombstone(msgspec.Struct, frozen=True, array_like=True):
    """Records that a key or tree was deleted at `index`. The tombstone expires at `due_ms`."""

    index: int
    due_ms: int


KvPair = tuple[bytes, KvEntry]

_encode = msgspec.msgpack.Encoder().encode
decode_entry = msgspec.msgpack.Decoder(KvEntry).decode
_decode_tombstone = msgspec.msgpack.Decoder(Tombstone).decode


def _read_tombstone(key: bytes, value: bytes) -> int:
    return _decode_tombstone(value).index


def _read_entry(key: bytes, value: bytes) -> int:
    entry = decode_entry(value)
    validate_index(entry.create_index)
    return entry.modify_index


PLAIN_ROWS: Final = PlainRows(
    {ENTRIES: _read_entry, _TOMBSTONES: _read_tombstone, _TREES: _read_tombstone}
)


# Reading


def get_entry(reader: Reader, key: bytes) -> KvEntry | None:
    raw = reader.get(ENTRIES + key)
    return None if raw is None else decode_entry(raw)


def list_entries(reader: Reader, prefix: bytes) -> Iterator[KvPair]:
    cut = len(ENTRIES)
    for stored, raw in reader.scan(ENTRIES + prefix, prefix_stop(ENTRIES + prefix)):
        yield stored[cut:], decode_entry(raw)


def table_index(reader: Reader) -> int:
    """The index of the last change of any key, or 0."""
    return max_index(reader, _INDEX)


def prefix_index(reader: Reader, prefix: bytes, highest_entry: int) -> int:
    """The index of a listing of `prefix`.

    `highest_entry` is the highest modify index of its entries.
    """
    if not prefix:
        return table_index(reader)
    highest = highest_entry
    for _, raw in rows_under(reader, _TOMBSTONES, prefix):
        highest = max(highest, _decode_tombstone(raw).index)
    return max(highest or _unknown_index(reader), _trees_index(reader, prefix))


def last_change_index(reader: Reader, key: bytes) -> int:
    """The index of the key's entry or else of its tombstone; 0 if it has neither."""
    if (entry := get_entry(reader, key)) is not None:
        return entry.modify_index
    raw = reader.get(_TOMBSTONES + key)
    return 0 if raw is None else _decode_tombstone(raw).index


def _missing_index(reader: Reader, key: bytes) -> int:
    """Return the index to report for a missing key: at least that of its last deletion."""
    raw = reader.get(_TOMBSTONES + key)
    deleted = _unknown_index(reader) if raw is None else _decode_tombstone(raw).index
    return max(deleted, _trees_index(reader, key))


def _unknown_index(reader: Reader) -> int:
    """The index to report for a key or prefix that has neither an entry nor a tombstone.

    It is the index of the newest expired tombstone, so it is at least as high as any forgotten
    deletion.
    """
    return max_index(reader, _PURGED_INDEX)


def _trees_index(reader: Reader, key: bytes) -> int:
    """The index of the last deletion of a tree that contains the key, or 0."""
    trees = prefixes_of(reader, _TREES, key)
    return max((_decode_tombstone(raw).index for raw in trees), default=0)


# Writing: functions for the commands of this and other families. They raise the indexes and touch
# the topics.


def set_key(tx: Transaction, key: bytes, value: bytes, flags: int) -> KvEntry:
    """Set a key's value. As in Consul, a locked key stays locked but its `lock_index` is reset."""
    existing = entry_to_change(tx, key)
    return put_entry(tx, key, existing, value, flags, 0, existing.session if existing else "")


def is_current(reader: Reader, entry: KvEntry, index: int) -> bool:
    """Whether `index` is the entry's modify index, or the index that a read of the entry has.

    The two differ after a restore or a move from Consul (`registry.state.indexes`), until the key
    changes. In Consul they are equal, so clients such as libkv send the read's index as `?cas=`.
    Like any index above a snapshot's, it may by chance equal one from a lost state.
    """
    return index == entry.modify_index or (
        entry.modify_index < index == last_indexes(reader).floor
        and state_level(reader) >= _FLOOR_CAS_LEVEL
    )


def cas_key(tx: Transaction, key: bytes, value: bytes, flags: int, index: int) -> KvEntry | None:
    """Check-and-set: write the key only if `index` is current (0: the key does not exist).

    Returns the new entry, or None if nothing was written.
    """
    existing = entry_to_change(tx, key)
    if not (index == 0 if existing is None else is_current(tx, existing, index)):
        return None
    return put_entry(tx, key, existing, value, flags, 0, existing.session if existing else "")


def put_entry(
    tx: Transaction,
    key: bytes,
    existing: KvEntry | None,
    value: bytes,
    flags: int,
    lock_index: int,
    session: str,
) -> KvEntry:
    """Write a key whose current entry is `existing`, and return the new entry.

    If all fields are unchanged, nothing is written.
    """
    if (
        existing is not None
        and existing.value == value
        and existing.flags == flags
        and existing.lock_index == lock_index
        and existing.session == session
    ):
        return existing
    create_index = existing.create_index if existing is not None else tx.index
    entry = KvEntry(tx.index, create_index, flags, lock_index, session, value)
    tx.put(ENTRIES + key, _encode(entry))
    tx.key_changes.append((key, existing, entry))
    if (holder := existing.session if existing is not None else "") != session:
        locks.move_lock(tx, key, holder, session)
    tx.mark_changed(_INDEX, kv_topic(key))
    return entry


def add_entry(tx: Transaction, key: bytes, entry: KvEntry) -> None:
    """Store the entry of a new key, keeping the entry's own indexes."""
    tx.put(ENTRIES + key, _encode(entry))
    locks.move_lock(tx, key, "", entry.session)
    tx.mark_changed(_INDEX, kv_topic(key))


def delete_key(tx: Transaction, key: bytes) -> None:
    """Delete the entry if it exists, and leave a tombstone."""
    existing = entry_to_change(tx, key)
    if existing is not None:
        _delete_entry(tx, key, existing)


def _delete_entry(tx: Transaction, key: bytes, existing: KvEntry) -> None:
    _remove(tx, key, existing)
    tx.key_changes.append((key, existing, None))
    _put_tombstone(tx, _TOMBSTONES, TOMBSTONE_DUE, key)


def delete_key_cas(tx: Transaction, key: bytes, index: int) -> bool:
    """Delete the entry if `index` is current. Returns True also for a missing key."""
    existing = entry_to_change(tx, key)
    if existing is None:
        return True
    if not is_current(tx, existing, index):
        return False
    _delete_entry(tx, key, existing)
    return True


def delete_tree(tx: Transaction, prefix: bytes) -> None:
    """Delete all keys that start with `prefix`, and leave one tombstone for all of them."""
    room = max(0, TREE_KEYS_MAX - tx.trees_deleted)
    entries = list(islice(list_entries(tx, prefix), room + 1))
    if not entries:
        return
    tx.trees_deleted += len(entries)
    tx.key_changes.append((prefix, None, None))
    if len(entries) > room:
        _remove_range(tx, prefix)
    else:
        for key, _ in entries:
            if (entry := entry_to_change(tx, key)) is not None:
                _remove(tx, key, entry)
    if prefix:  # no tombstone for the root: a full listing uses the table's index anyway
        _put_tombstone(tx, _TOMBSTONES, TOMBSTONE_DUE, prefix)
    _put_tombstone(tx, _TREES, TREE_DUE, prefix)


def _remove_range(tx: Transaction, prefix: bytes) -> None:
    start = ENTRIES + prefix
    tx.delete_range(start, prefix_stop(start) or b"")
    locks.drop_tree(tx, prefix)
    tx.mark_changed(_INDEX, kv_tree_topic(prefix))


def _remove(tx: Transaction, key: bytes, existing: KvEntry) -> None:
    tx.delete(ENTRIES + key)
    locks.move_lock(tx, key, existing.session, "")
    tx.mark_changed(_INDEX, kv_topic(key))


def _put_tombstone(tx: Transaction, table: bytes, kind: bytes, key: bytes) -> None:
    due_ms = tx.now_ms + TOMBSTONE_TTL_MS
    tx.put(table + key, _encode(Tombstone(tx.index, due_ms)))
    purge_later(tx, due_ms, kind, key)


# Entries whose session has ended


def release_keys(tx: Transaction, session: str, *, deletes: bool, delay_ms: int) -> None:
    """Release or delete the keys of a session that has just ended, and start their lock delay.

    If there are many, `KvRelease` releases them in pieces. Until then the entries still show the
    session, and `entry_to_change` releases an entry before a command changes it. So no command sees
    a lock of an ended session, and no lock delay is lost.
    """
    room = locks.RELEASED_MAX - tx.released
    keys = locks.held_keys(tx, session, room + 1)
    holder = fold(session).encode()
    until_ms = locks.start_delay(tx, holder, delay_ms) if keys and delay_ms > 0 else 0
    release = locks.LockRelease(deletes, until_ms)
    if len(keys) > room:
        locks.defer_release(tx, holder, release)
        return
    tx.released += len(keys)
    for key in keys:
        release_entry(tx, key, get_entry(tx, key), holder, release)


def release_entry(
    tx: Transaction, key: bytes, entry: KvEntry | None, session: bytes, release: locks.LockRelease
) -> None:
    if entry is not None and release.deletes:
        _delete_entry(tx, key, entry)
    elif entry is not None:
        put_entry(tx, key, entry, entry.value, entry.flags, entry.lock_index, session="")
    locks.delay_key(tx, key, session, release)


def entry_to_change(tx: Transaction, key: bytes) -> KvEntry | None:
    """Return a key's entry to a command, first releasing a lock whose session has ended.

    Such a lock remains only until `KvRelease` reaches it, and no command may see it.
    """
    if (raw := tx.get(ENTRIES + key)) is None:
        return None
    entry = decode_entry(raw)
    if not entry.session:
        return entry
    session = fold(entry.session).encode()
    release = locks.pending_release(tx, session)
    if release is None:
        return entry
    release_entry(tx, key, entry, session, release)
    return get_entry(tx, key)


# Commands


class KeyWrite(msgspec.Struct, frozen=True, gc=False):
    """One write of a key. `verb` is named as in the transaction API, such as "set" or "cas"."""

    verb: Verb
    key: bytes  # for "delete-tree", the prefix
    value: bytes | None = None  # None deletes
    flags: int = 0
    session: str = ""  # only for "lock" and "unlock"


class KeyCommand[T = object](Command[T], frozen=True, kw_only=True):
    """Base class of clients' KV writes. Validators and guards inspect its `key_writes`."""

    def key_writes(self) -> Sequence[KeyWrite]:
        """The writes that the command would make if all its conditions (CAS, locks) held."""
        raise NotImplementedError


class KvSet(KeyCommand[bool], tag="kv-set", frozen=True, kw_only=True):
    """Write a value. Returns True."""

    key: bytes
    value: bytes = b""
    flags: Unsigned = 0

    rpc_name = "KVS.Apply"
    timer = "kvs.apply"
    has_dry_run = True
    authorize = needs("key", "write", "key")

    @override
    def key_writes(self) -> Sequence[KeyWrite]:
        return (KeyWrite("set", self.key, self.value, self.flags),)

    @override
    def apply(self, tx: Transaction) -> bool:
        set_key(tx, self.key, self.value, self.flags)
        return True


class KvCas(KeyCommand[bool], tag="kv-cas", frozen=True, kw_only=True):
    """Write if the modify index is `index`; 0 requires that the key does not exist.

    Returns whether the value was written.
    """

    key: bytes
    value: bytes = b""
    flags: Unsigned = 0
    index: Unsigned

    rpc_name = "KVS.Apply"
    timer = "kvs.apply"
    authorize = needs("key", "write", "key")

    @override
    def key_writes(self) -> Sequence[KeyWrite]:
        return (KeyWrite("cas", self.key, self.value, self.flags),)

    @override
    def apply(self, tx: Transaction) -> bool:
        return cas_key(tx, self.key, self.value, self.flags, self.index) is not None


class KvDelete(KeyCommand[bool], tag="kv-delete", frozen=True, kw_only=True):
    """Delete one key. Returns True, also if it does not exist."""

    key: bytes

    rpc_name = "KVS.Apply"
    timer = "kvs.apply"
    has_size_limits = False
    authorize = needs("key", "write", "key")

    @override
    def key_writes(self) -> Sequence[KeyWrite]:
        return (KeyWrite("delete", self.key),)

    @override
    def apply(self, tx: Transaction) -> bool:
        delete_key(tx, self.key)
        return True


class KvDeleteCas(KeyCommand[bool], tag="kv-delete-cas", frozen=True, kw_only=True):
    """Delete one key if `index` is current. Returns False if the index differs."""

    key: bytes
    index: Unsigned

    rpc_name = "KVS.Apply"
    timer = "kvs.apply"
    has_size_limits = False
    authorize = needs("key", "write", "key")

    @override
    def key_writes(self) -> Sequence[KeyWrite]:
        return (KeyWrite("delete-cas", self.key),)

    @override
    def apply(self, tx: Transaction) -> bool:
        return delete_key_cas(tx, self.key, self.index)


class KvDeleteTree(KeyCommand[bool], tag="kv-delete-tree", frozen=True, kw_only=True):
    """Delete all keys that start with `prefix`. Returns True."""

    prefix: bytes = b""

    rpc_name = "KVS.Apply"
    timer = "kvs.apply"
    has_size_limits = False
    authorize = needs("key", "write-tree", "prefix")

    @override
    def key_writes(self) -> Sequence[KeyWrite]:
        return (KeyWrite("delete-tree", self.prefix),)

    @override
    def apply(self, tx: Transaction) -> bool:
        delete_tree(tx, self.prefix)
        return True


class KvPurge(Command[int], tag="kv-reap", frozen=True, kw_only=True):
    """Remove expired tombstones and lock delays. Returns their number, at most `PURGE_MAX`.

    This can lower the index of a listing, which clients must handle. It wakes no readers.
    Giving every listing at least `_unknown_index` would prevent the fall. But then a deletion
    anywhere would change every index, and Spring Cloud Consul reloads at each new index.
    """

    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> int:
        stop = EXPIRY + encode_u64(self.now_ms + 1)
        rows = [key for key, _ in tx.scan(EXPIRY, stop, limit=PURGE_MAX)]
        for row in rows:
            tx.delete(row)
            _purge(tx, row[len(EXPIRY) + 8 :], self.now_ms)
        return len(rows)


def _purge(tx: Transaction, kind_and_key: bytes, now_ms: int) -> None:
    # Check the due time again: the key may have got a newer tombstone or lock delay since.
    kind = kind_and_key[:1]
    key = kind_and_key[1:]
    if kind in (DELAY_DUE, DELAYED_DUE):
        locks.purge_delay(tx, kind, key, now_ms)
        return
    table = _TREES if kind == TREE_DUE else _TOMBSTONES
    raw = tx.get(table + key)
    if raw is not None and (tombstone := _decode_tombstone(raw)).due_ms <= now_ms:
        tx.delete(table + key)
        tx.raise_index(_PURGED_INDEX, tombstone.index)
        tx.touch(PURGED_TOPIC)


# Queries


class KvGet(Query[KvEntry | None], tag="kv-get", frozen=True, kw_only=True):
    """One entry, or None. The answer's index is that of the key's last change or deletion."""

    key: bytes

    rpc_name = "KVS.Get"
    cache_policy = CachePolicy()
    authorize = needs("key", "read", "key")
    visible = unfiltered

    @override
    def run(self, reader: Reader) -> tuple[int, KvEntry | None]:
        entry = get_entry(reader, self.key)
        return (_missing_index(reader, self.key) if entry is None else entry.modify_index), entry

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (kv_topic(self.key),)


def known_index(result: ReadResult, sent: int) -> int:
    """Return the index up to which a caller that has `sent` an index knows the result's value.

    A caller that sends a key's `modify_index` has that entry, even if a restore has raised the
    result's index since. Patroni sends it with each read, and would otherwise never wait. If
    its index is from a lost state and equal by chance, it gets the value at the end of its wait.
    """
    entry = result.value
    return result.index if type(entry) is KvEntry and entry.modify_index == sent else sent

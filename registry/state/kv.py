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
    kv-delays     key                 -> u64         below level 4: no lock before this date (ms)
    kv-timers     session             -> u64         the length (ms) of a lock delay that still runs
    kv-delayed    key                 -> session     no lock while that session is in `kv-timers`
    kv-expiry     u64 ms, kind, key   -> nothing     tombstones and delays by the time they expire
    kv-locks      session, key        -> nothing     the keys that a session holds
    kv-releases   session             -> LockRelease ended sessions whose keys are being released

Deleting a tree leaves one tombstone at its prefix, as in Consul, not one per key. In Consul a
listing of a longer prefix does not see that tombstone. Its index can then fall, and a blocked
client waits until its timeout. `kv-trees` prevents this.

From feature level 4, a lock delay has no date. The leader times it (`registry.server.lock_delays`),
and `KvEndDelay` ends it for all keys of the session at once. Their rows in `kv-delayed` then mean
nothing, and are removed with the tombstones.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, override

import msgspec

from registry.characters import fold
from registry.enums import Verb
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
from registry.state.level import LEVEL_TOPIC, state_level
from registry.state.tables import (
    PlainRows,
    any_row,
    prefixes_of,
    rows_under,
    u64_row,
    validate_index,
)
from registry.state.topics import Topic, kv_topic, kv_tree_topic, table_topic
from registry.storage.keys import SEPARATOR, STATE, decode_u64, encode_parts, encode_u64
from registry.storage.store import Reader, prefix_stop
from registry.values.fields.bounds import Unsigned

#: How long a deleted key's tombstone is kept. Meanwhile it counts for the index of listings.
TOMBSTONE_TTL_MS: Final = 15 * 60 * 1000

#: The feature level from which a check-and-set accepts the raised index of a read (`is_current`).
_FLOOR_CAS_LEVEL: Final = 3

#: The feature level from which the leader times lock delays.
TIMED_DELAYS_LEVEL: Final = 4

#: Used in place of a session's id, for all delays that got a date below `TIMED_DELAYS_LEVEL`.
DATED_DELAYS: Final = ""

#: The longest lock delay. A longer delay is accepted, but cut to this when the session ends.
LOCK_DELAY_MAX_MS: Final = 60 * 1000

#: The most rows that one `KvPurge` removes, so that other commands do not wait long.
PURGE_MAX: Final = 1024

#: A tree with more keys than this is deleted as one range, which takes the same time for any size.
#: Smaller trees are deleted key by key, because many deleted ranges make a store slow to read. Both
#: ways lead to the same state. The limit applies to all trees of one transaction together.
TREE_KEYS_MAX: Final = 512

#: When sessions end, one command releases at most this many of their locks. That takes 5 ms.
RELEASED_MAX: Final = 128

#: When `_locks_under` has read this many irrelevant locks of one session, it seeks past the rest.
_SKIP_AFTER: Final = 16

_INDEX = "kvs"
#: The name under which the highest index of any expired tombstone is stored.
_PURGED_INDEX = "kvs-reaped"

ENTRIES = STATE + encode_parts("kv")
_TOMBSTONES = STATE + encode_parts("kv-tombstones")
_TREES = STATE + encode_parts("kv-trees")
_DELAYS = STATE + encode_parts("kv-delays")
_TIMERS = STATE + encode_parts("kv-timers")
_DELAYED = STATE + encode_parts("kv-delayed")
_EXPIRY = STATE + encode_parts("kv-expiry")
_LOCKS = STATE + encode_parts("kv-locks")
_LOCKS_STOP = prefix_stop(_LOCKS) or b""
_RELEASES = STATE + encode_parts("kv-releases")

#: Touched when any key is locked or released.
LOCKS_TOPIC: Final = table_topic("kv-locks")

#: Touched when a session ends with too many locks to release at once. `KvRelease` does the rest.
RELEASES_TOPIC: Final = table_topic("kv-releases")

#: Touched when tombstones are removed, which can lower the index of any listing.
PURGED_TOPIC: Final = table_topic("kv-tombstones")

#: Touched when a lock delay starts, together with `(*_DELAYS_TOPIC, session)`.
_DELAYS_TOPIC: Final[Topic] = ("lock-delay",)

_TOMBSTONE_DUE = b"t"
_TREE_DUE = b"p"
_DELAY_DUE = b"d"
_DELAYED_DUE = b"k"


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


class LockRelease(msgspec.Struct, frozen=True, array_like=True):
    """How to release the keys of a session that has ended."""

    deletes: bool  # delete the keys; otherwise they stay without a holder
    delayed_until_ms: int  # end of the lock delay; 0 = no delay, or one that the leader times


KvPair = tuple[bytes, KvEntry]

_encode = msgspec.msgpack.Encoder().encode
decode_entry = msgspec.msgpack.Decoder(KvEntry).decode
_decode_tombstone = msgspec.msgpack.Decoder(Tombstone).decode
_decode_release = msgspec.msgpack.Decoder(LockRelease).decode


def _read_tombstone(key: bytes, value: bytes) -> int:
    return _decode_tombstone(value).index


def _read_entry(key: bytes, value: bytes) -> int:
    entry = decode_entry(value)
    validate_index(entry.create_index)
    return entry.modify_index


def _read_due(key: bytes, value: bytes) -> int:
    if key[8:9] not in (_TOMBSTONE_DUE, _TREE_DUE, _DELAY_DUE, _DELAYED_DUE):
        raise ValueError("neither a tombstone nor a lock delay")
    return 0


def _read_release(key: bytes, value: bytes) -> int:
    key.decode()
    _decode_release(value)
    return 0


def _read_timer(key: bytes, value: bytes) -> int:
    u64_row(key, value)
    if not key.decode() or decode_u64(value) > LOCK_DELAY_MAX_MS:
        raise ValueError("not a session's lock delay")
    return 0


def _read_delayed(key: bytes, value: bytes) -> int:
    value.decode()
    return 0


PLAIN_ROWS: Final = PlainRows(
    {
        ENTRIES: _read_entry,
        _TOMBSTONES: _read_tombstone,
        _TREES: _read_tombstone,
        _DELAYS: u64_row,
        _TIMERS: _read_timer,
        _DELAYED: _read_delayed,
        _EXPIRY: _read_due,
        _LOCKS: any_row,
        _RELEASES: _read_release,
    }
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
        _move_lock(tx, key, holder, session)
    tx.mark_changed(_INDEX, kv_topic(key))
    return entry


def add_entry(tx: Transaction, key: bytes, entry: KvEntry) -> None:
    """Store the entry of a new key, keeping the entry's own indexes."""
    tx.put(ENTRIES + key, _encode(entry))
    _move_lock(tx, key, "", entry.session)
    tx.mark_changed(_INDEX, kv_topic(key))


def delete_key(tx: Transaction, key: bytes) -> None:
    """Delete the entry if it exists, and leave a tombstone."""
    existing = entry_to_change(tx, key)
    if existing is not None:
        _delete_entry(tx, key, existing)


def _delete_entry(tx: Transaction, key: bytes, existing: KvEntry) -> None:
    _remove(tx, key, existing)
    tx.key_changes.append((key, existing, None))
    _put_tombstone(tx, _TOMBSTONES, _TOMBSTONE_DUE, key)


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
        _put_tombstone(tx, _TOMBSTONES, _TOMBSTONE_DUE, prefix)
    _put_tombstone(tx, _TREES, _TREE_DUE, prefix)


def _remove_range(tx: Transaction, prefix: bytes) -> None:
    start = ENTRIES + prefix
    tx.delete_range(start, prefix_stop(start) or b"")
    for session, key in list(_locks_under(tx, prefix)):
        tx.delete(_LOCKS + session + SEPARATOR + key)
        _touch_locks(tx, session.decode())
        if (release := _pending_release(tx, session)) is not None:
            _delay_key(tx, key, session, release)
    tx.mark_changed(_INDEX, kv_tree_topic(prefix))


def _locks_under(reader: Reader, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Session and key of each lock on a key that starts with `prefix`.

    The rows are ordered by session. Most sessions hold few locks, which are read one by one. If a
    session holds many locks, the scan jumps over those outside the prefix.
    """
    start: bytes | None = _LOCKS
    while start is not None:
        rows = reader.scan(start, _LOCKS_STOP)
        start = None
        last = b""
        others = 0
        for row, _ in rows:
            end = row.index(SEPARATOR, len(_LOCKS))
            session = row[len(_LOCKS) : end]
            key = row[end + len(SEPARATOR) :]
            if key.startswith(prefix):
                yield session, key
                continue
            others = others + 1 if session == last else 0
            last = session
            if others >= _SKIP_AFTER:
                table = row[: end + len(SEPARATOR)]
                start = table + prefix if key < prefix else prefix_stop(table)
                break


def _remove(tx: Transaction, key: bytes, existing: KvEntry) -> None:
    tx.delete(ENTRIES + key)
    _move_lock(tx, key, existing.session, "")
    tx.mark_changed(_INDEX, kv_topic(key))


def _put_tombstone(tx: Transaction, table: bytes, kind: bytes, key: bytes) -> None:
    due_ms = tx.now_ms + TOMBSTONE_TTL_MS
    tx.put(table + key, _encode(Tombstone(tx.index, due_ms)))
    tx.put(_EXPIRY + encode_u64(due_ms) + kind + key, b"")


def _move_lock(tx: Transaction, key: bytes, old: str, new: str) -> None:
    if old == new:
        return
    if old:
        tx.delete(_lock_row(old, key))
        _touch_locks(tx, old)
    if new:
        tx.put(_lock_row(new, key), b"")
        _touch_locks(tx, new)


def _touch_locks(tx: Transaction, session: str) -> None:
    tx.touch(session_locks_topic(session), LOCKS_TOPIC)


# The rows of locks. `locks` and `sessions` have the commands.


def _lock_row(session: str, key: bytes) -> bytes:
    # Clients may write the same session id in upper case.
    return _LOCKS + encode_parts(fold(session)) + key


def session_locks_topic(session: str) -> Topic:
    """Touched when the session acquires or releases a lock."""
    return ("session-locks", fold(session))


def all_locks(reader: Reader) -> Iterator[tuple[str, bytes]]:
    """Session and key of each lock, ordered by session."""
    return ((session.decode(), key) for session, key in _locks_under(reader, b""))


def scan_held_keys(reader: Reader, session: str, limit: int | None = None) -> Iterator[bytes]:
    """The keys that the session has locked, in key order; at most `limit`."""
    return (key for key, _ in rows_under(reader, _lock_row(session, b""), limit=limit))


def held_keys(reader: Reader, session: str, limit: int | None = None) -> list[bytes]:
    return list(scan_held_keys(reader, session, limit))


def release_keys(tx: Transaction, session: str, *, deletes: bool, delay_ms: int) -> None:
    """Release or delete the keys of a session that has just ended, and start their lock delay.

    If there are many, `KvRelease` releases them in pieces. Until then the entries still show the
    session, and `entry_to_change` releases an entry before a command changes it. So no command sees
    a lock of an ended session, and no lock delay is lost.
    """
    room = RELEASED_MAX - tx.released
    keys = held_keys(tx, session, room + 1)
    holder = fold(session).encode()
    until_ms = _start_delay(tx, holder, delay_ms) if keys and delay_ms > 0 else 0
    release = LockRelease(deletes, until_ms)
    if len(keys) > room:
        tx.put(_RELEASES + holder, _encode(release))
        tx.decoded.pop(_RELEASES, None)  # see `has_ended_locks`
        tx.touch(RELEASES_TOPIC)
        return
    tx.released += len(keys)
    for key in keys:
        _release(tx, key, get_entry(tx, key), holder, release)


def _start_delay(tx: Transaction, session: bytes, delay_ms: int) -> int:
    """Start a session's lock delay. Returns the date of its end, or 0 if the leader times it."""
    delay_ms = min(delay_ms, LOCK_DELAY_MAX_MS)
    if state_level(tx) < TIMED_DELAYS_LEVEL:
        return tx.now_ms + delay_ms
    tx.put(_TIMERS + session, encode_u64(delay_ms))
    tx.touch(_DELAYS_TOPIC, (*_DELAYS_TOPIC, session.decode()))
    return 0


def _release(
    tx: Transaction, key: bytes, entry: KvEntry | None, session: bytes, release: LockRelease
) -> None:
    if entry is not None and release.deletes:
        _delete_entry(tx, key, entry)
    elif entry is not None:
        put_entry(tx, key, entry, entry.value, entry.flags, entry.lock_index, session="")
    _delay_key(tx, key, session, release)


def _delay_key(tx: Transaction, key: bytes, session: bytes, release: LockRelease) -> None:
    """Let a released key share the rest of its session's lock delay."""
    if release.delayed_until_ms > tx.now_ms:
        delay_lock(tx, key, release.delayed_until_ms)
    elif tx.get(_TIMERS + session) is not None:
        tx.put(_DELAYED + key, session)
        _purge_delayed_later(tx, key)


def _purge_delayed_later(tx: Transaction, key: bytes) -> None:
    tx.put(_EXPIRY + encode_u64(tx.now_ms + TOMBSTONE_TTL_MS) + _DELAYED_DUE + key, b"")


def _pending_release(reader: Reader, session: bytes) -> LockRelease | None:
    """Return how to release an ended session's remaining locks, or None if it has none left."""
    raw = reader.get(_RELEASES + session)
    return None if raw is None else _decode_release(raw)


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
    release = _pending_release(tx, session)
    if release is None:
        return entry
    _release(tx, key, entry, session, release)
    return get_entry(tx, key)


def is_release_due(reader: Reader) -> bool:
    """Whether any ended session still has locks, which `KvRelease` must release."""
    return any(rows_under(reader, _RELEASES, limit=1))


def has_ended_locks(tx: Transaction) -> bool:
    """Like `is_release_due`, for commands. To save them the scan, the answer False is cached."""
    if tx.decoded.get(_RELEASES) is not False:
        tx.decoded[_RELEASES] = is_release_due(tx)
    return bool(tx.decoded[_RELEASES])


def delay_lock(tx: Transaction, key: bytes, until_ms: int) -> None:
    """Prevent all sessions from locking the key before `until_ms`."""
    tx.put(_DELAYS + key, encode_u64(until_ms))
    tx.put(_EXPIRY + encode_u64(until_ms) + _DELAY_DUE + key, b"")
    tx.touch(_DELAYS_TOPIC, (*_DELAYS_TOPIC, DATED_DELAYS))


def delayed_keys(reader: Reader, now_ms: int) -> Iterator[bytes]:
    """Yield the keys that cannot be locked, because of a lock delay."""
    yield from (key for key, raw in rows_under(reader, _DELAYS) if decode_u64(raw) > now_ms)
    yield from (key for key, _ in rows_under(reader, _DELAYED) if _has_timed_delay(reader, key))


def is_lock_delayed(reader: Reader, key: bytes, now_ms: int) -> bool:
    return _has_dated_delay(reader, key, now_ms) or _has_timed_delay(reader, key)


def _has_dated_delay(reader: Reader, key: bytes, now_ms: int) -> bool:
    raw = reader.get(_DELAYS + key)
    return raw is not None and decode_u64(raw) > now_ms


def _has_timed_delay(reader: Reader, key: bytes) -> bool:
    session = reader.get(_DELAYED + key)
    return session is not None and reader.get(_TIMERS + session) is not None


def running_delays(reader: Reader) -> dict[str, int]:
    """The length in ms of each lock delay that the leader must end, by session."""
    timed = {row.decode(): decode_u64(raw) for row, raw in rows_under(reader, _TIMERS)}
    return timed | _dated_delays(reader)


def started_delays(reader: Reader, topics: frozenset[Topic]) -> dict[str, int]:
    """Like `running_delays`, but only those that the batch with these topics has started."""
    if _DELAYS_TOPIC not in topics and LEVEL_TOPIC not in topics:
        return {}
    sessions = sorted(str(topic[1]) for topic in topics if topic[:-1] == _DELAYS_TOPIC)
    rows = ((session, reader.get(_TIMERS + session.encode())) for session in sessions)
    timed = {session: decode_u64(raw) for session, raw in rows if raw is not None}
    has_dated = LEVEL_TOPIC in topics or DATED_DELAYS in sessions
    return timed | _dated_delays(reader) if has_dated else timed


def _dated_delays(reader: Reader) -> dict[str, int]:
    """A date may come from a wrong clock, so the leader ends all dated delays after the longest
    possible delay. It waits for the level from which sessions get no more dates."""
    is_due = state_level(reader) >= TIMED_DELAYS_LEVEL and any(rows_under(reader, _DELAYS, limit=1))
    return {DATED_DELAYS: LOCK_DELAY_MAX_MS} if is_due else {}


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


class KvRelease(Command[int], tag="kv-release", frozen=True, kw_only=True):
    """Release keys of sessions that ended with many locks.

    Returns their number, at most `RELEASED_MAX`. The leader proposes it again while
    `is_release_due` returns True.
    """

    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> int:
        room = RELEASED_MAX
        for row, raw in list(rows_under(tx, _RELEASES, limit=RELEASED_MAX)):
            session = row.decode("utf-8", "surrogateescape")
            keys = held_keys(tx, session, room)
            for key in keys:
                _release(tx, key, get_entry(tx, key), row, _decode_release(raw))
                tx.delete(_lock_row(session, key))  # a restored lock may lack its key
            room -= len(keys)
            if not room:
                break
            tx.delete(_RELEASES + row)
        return RELEASED_MAX - room


class KvEndDelay(Command[None], tag="kv-end-delay", frozen=True, kw_only=True):
    """End the lock delay of an ended session, or with `DATED_DELAYS` all delays with a date."""

    session: str

    level = TIMED_DELAYS_LEVEL
    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> None:
        if self.session == DATED_DELAYS:
            tx.delete_range(_DELAYS, prefix_stop(_DELAYS) or b"")
        else:
            tx.delete(_TIMERS + self.session.encode())


class KvPurge(Command[int], tag="kv-reap", frozen=True, kw_only=True):
    """Remove expired tombstones and lock delays. Returns their number, at most `PURGE_MAX`.

    This can lower the index of a listing, which clients must handle. It wakes no readers.
    Giving every listing at least `_unknown_index` would prevent the fall. But then a deletion
    anywhere would change every index, and Spring Cloud Consul reloads at each new index.
    """

    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> int:
        stop = _EXPIRY + encode_u64(self.now_ms + 1)
        rows = [key for key, _ in tx.scan(_EXPIRY, stop, limit=PURGE_MAX)]
        for row in rows:
            tx.delete(row)
            _purge(tx, row[len(_EXPIRY) + 8 :], self.now_ms)
        return len(rows)


def _purge(tx: Transaction, kind_and_key: bytes, now_ms: int) -> None:
    # Check the due time again: the key may have got a newer tombstone or lock delay since.
    kind = kind_and_key[:1]
    key = kind_and_key[1:]
    if kind == _DELAY_DUE:
        if not _has_dated_delay(tx, key, now_ms):
            tx.delete(_DELAYS + key)
        return
    if kind == _DELAYED_DUE:
        if _has_timed_delay(tx, key):
            _purge_delayed_later(tx, key)
        else:
            tx.delete(_DELAYED + key)
        return
    table = _TREES if kind == _TREE_DUE else _TOMBSTONES
    raw = tx.get(table + key)
    if raw is not None and (tombstone := _decode_tombstone(raw)).due_ms <= now_ms:
        tx.delete(table + key)
        tx.raise_index(_PURGED_INDEX, tombstone.index)
        tx.touch(PURGED_TOPIC)


def next_purge_ms(reader: Reader) -> int | None:
    """When the next tombstone or lock delay expires, in ms since 1970, or None."""
    for row, _ in rows_under(reader, _EXPIRY, limit=1):
        return decode_u64(row[:8])
    return None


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

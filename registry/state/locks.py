"""Which session holds which key, and the lock delays. `lock_commands` has the commands.

    kv-locks      session, key        -> nothing     the keys that a session holds
    kv-releases   session             -> LockRelease ended sessions whose keys are being released
    kv-timers     session             -> u64         the length (ms) of a lock delay that still runs
    kv-delayed    key                 -> session     no lock while that session is in `kv-timers`
    kv-delays     key                 -> u64         below level 4: no lock before this date (ms)

From feature level 4, a lock delay has no date. The leader times it (`registry.server.lock_delays`),
and `KvEndDelay` ends it for all keys of the session at once. Their rows in `kv-delayed` then mean
nothing, and are removed with the tombstones.
"""

from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from registry.characters import fold
from registry.state.base import (
    Transaction,
)
from registry.state.kv_expiry import (
    DELAY_DUE,
    DELAYED_DUE,
    TOMBSTONE_TTL_MS,
    purge_later,
)
from registry.state.level import LEVEL_TOPIC, state_level
from registry.state.tables import (
    PlainRows,
    any_row,
    rows_under,
    u64_row,
)
from registry.state.topics import Topic, table_topic
from registry.storage.keys import SEPARATOR, STATE, decode_u64, encode_parts, encode_u64
from registry.storage.store import Reader, prefix_stop

#: The feature level from which the leader times lock delays.
TIMED_DELAYS_LEVEL: Final = 4

#: Used in place of a session's id, for all delays that got a date below `TIMED_DELAYS_LEVEL`.
DATED_DELAYS: Final = ""

#: The longest lock delay. A longer delay is accepted, but cut to this when the session ends.
LOCK_DELAY_MAX_MS: Final = 60 * 1000

#: When sessions end, one command releases at most this many of their locks. That takes 5 ms.
RELEASED_MAX: Final = 128

#: When `_locks_under` has read this many irrelevant locks of one session, it seeks past the rest.
_SKIP_AFTER: Final = 16
_DELAYS = STATE + encode_parts("kv-delays")
_TIMERS = STATE + encode_parts("kv-timers")
_DELAYED = STATE + encode_parts("kv-delayed")
_LOCKS = STATE + encode_parts("kv-locks")
_LOCKS_STOP = prefix_stop(_LOCKS) or b""
_RELEASES = STATE + encode_parts("kv-releases")

#: Touched when any key is locked or released.
LOCKS_TOPIC: Final = table_topic("kv-locks")

#: Touched when a session ends with too many locks to release at once. `KvRelease` does the rest.
RELEASES_TOPIC: Final = table_topic("kv-releases")

#: Touched when a lock delay starts, together with `(*_DELAYS_TOPIC, session)`.
_DELAYS_TOPIC: Final[Topic] = ("lock-delay",)


class LockRelease(msgspec.Struct, frozen=True, array_like=True):
    """How to release the keys of a session that has ended."""

    deletes: bool  # delete the keys; otherwise they stay without a holder
    delayed_until_ms: int  # end of the lock delay; 0 = no delay, or one that the leader times


_decode_release = msgspec.msgpack.Decoder(LockRelease).decode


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
        _DELAYS: u64_row,
        _TIMERS: _read_timer,
        _DELAYED: _read_delayed,
        _LOCKS: any_row,
        _RELEASES: _read_release,
    }
)


def drop_tree(tx: Transaction, prefix: bytes) -> None:
    """Remove the locks of the keys that start with `prefix`, which were deleted as one range."""
    for session, key in list(_locks_under(tx, prefix)):
        tx.delete(_LOCKS + session + SEPARATOR + key)
        _touch_locks(tx, session.decode())
        if (release := pending_release(tx, session)) is not None:
            delay_key(tx, key, session, release)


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


def move_lock(tx: Transaction, key: bytes, old: str, new: str) -> None:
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


def start_delay(tx: Transaction, session: bytes, delay_ms: int) -> int:
    """Start a session's lock delay. Returns the date of its end, or 0 if the leader times it."""
    delay_ms = min(delay_ms, LOCK_DELAY_MAX_MS)
    if state_level(tx) < TIMED_DELAYS_LEVEL:
        return tx.now_ms + delay_ms
    tx.put(_TIMERS + session, encode_u64(delay_ms))
    tx.touch(_DELAYS_TOPIC, (*_DELAYS_TOPIC, session.decode()))
    return 0


def delay_key(tx: Transaction, key: bytes, session: bytes, release: LockRelease) -> None:
    """Let a released key share the rest of its session's lock delay."""
    if release.delayed_until_ms > tx.now_ms:
        delay_lock(tx, key, release.delayed_until_ms)
    elif tx.get(_TIMERS + session) is not None:
        tx.put(_DELAYED + key, session)
        _purge_delayed_later(tx, key)


def _purge_delayed_later(tx: Transaction, key: bytes) -> None:
    purge_later(tx, tx.now_ms + TOMBSTONE_TTL_MS, DELAYED_DUE, key)


def defer_release(tx: Transaction, session: bytes, release: LockRelease) -> None:
    """Leave the keys of an ended session to `KvRelease`."""
    tx.put(_RELEASES + session, msgspec.msgpack.encode(release))
    tx.decoded.pop(_RELEASES, None)  # see `has_ended_locks`
    tx.touch(RELEASES_TOPIC)


def release_some(tx: Transaction, release_key: Callable[[bytes, bytes, LockRelease], None]) -> int:
    """Call `release_key(key, session, release)` for up to `RELEASED_MAX` keys of ended sessions.

    Returns their number.
    """
    room = RELEASED_MAX
    for row, raw in list(rows_under(tx, _RELEASES, limit=RELEASED_MAX)):
        session = row.decode("utf-8", "surrogateescape")
        keys = held_keys(tx, session, room)
        for key in keys:
            release_key(key, row, _decode_release(raw))
            tx.delete(_lock_row(session, key))  # a restored lock may lack its key
        room -= len(keys)
        if not room:
            break
        tx.delete(_RELEASES + row)
    return RELEASED_MAX - room


def pending_release(reader: Reader, session: bytes) -> LockRelease | None:
    """Return how to release an ended session's remaining locks, or None if it has none left."""
    raw = reader.get(_RELEASES + session)
    return None if raw is None else _decode_release(raw)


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
    purge_later(tx, until_ms, DELAY_DUE, key)
    tx.touch(_DELAYS_TOPIC, (*_DELAYS_TOPIC, DATED_DELAYS))


def end_delay(tx: Transaction, session: str) -> None:
    if session == DATED_DELAYS:
        tx.delete_range(_DELAYS, prefix_stop(_DELAYS) or b"")
    else:
        tx.delete(_TIMERS + session.encode())


def purge_delay(tx: Transaction, kind: bytes, key: bytes, now_ms: int) -> None:
    """Remove the row of a key's lock delay, unless the key has got a newer delay."""
    if kind == DELAY_DUE:
        if not _has_dated_delay(tx, key, now_ms):
            tx.delete(_DELAYS + key)
    elif _has_timed_delay(tx, key):
        _purge_delayed_later(tx, key)
    else:
        tx.delete(_DELAYED + key)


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

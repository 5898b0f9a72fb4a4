"""Locks on keys, held by sessions. They are advisory: a plain write succeeds without the lock.

`lock_index` counts how often the lock was acquired, so it identifies one period of holding. After a
session ends, its keys cannot be locked during its lock delay (`sessions`). An explicit release
causes no delay.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby, islice
from typing import Final, override

import msgspec

from registry.acl.permissions import Permissions
from registry.characters import fold
from registry.state import kv, locks
from registry.state.acl.declarations import (
    any_token,
    needs,
    servers_only,
    unfiltered,
)
from registry.state.base import Command, Query, Refused, Transaction
from registry.state.kv import KeyCommand, KeyWrite, KvEntry
from registry.state.level import state_level
from registry.state.sessions import find_session
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.fields.bounds import Unsigned
from registry.values.session import Session
from registry.values.text.quote import quote

#: `HeldLocks` names at most this number of keys for each session, and counts the others.
KEYS_NAMED_MAX: Final = 100


def lock_key(
    tx: Transaction, key: bytes, existing: KvEntry | None, value: bytes, flags: int, session_id: str
) -> KvEntry | Refused | None:
    """Write the value and lock the key. `existing` must come from `kv.entry_to_change`.

    Returns None if another session holds the lock. The current holder may lock again: this writes
    the value and keeps the lock index.
    """
    session = find_session(tx, session_id) if session_id else Refused("missing session")
    if isinstance(session, Session) and _has_misplaced_hyphens(tx, session_id, session):
        session = None
    if not isinstance(session, Session):
        return session or Refused(f"invalid session {quote(session_id)}")
    holder, lock_index = (existing.session, existing.lock_index) if existing else ("", 0)
    if not holder:
        lock_index += 1
    elif holder != session_id:
        return None
    return kv.put_entry(tx, key, existing, value, flags, lock_index, session_id)


def _has_misplaced_hyphens(tx: Transaction, given_id: str, session: Session) -> bool:
    """Such an id finds the session, but the session's end would not find the lock.

    Before feature level 3, these ids were accepted.
    """
    return fold(given_id) != fold(session.id) and state_level(tx) >= 3


def unlock_key(
    tx: Transaction, key: bytes, value: bytes, flags: int, session_id: str
) -> KvEntry | Refused | None:
    """Write the value and release the lock. Returns None if the session does not hold the lock."""
    if not session_id:
        return Refused("missing session")
    existing = kv.entry_to_change(tx, key)
    if existing is None or existing.session != session_id:
        return None
    return kv.put_entry(tx, key, existing, value, flags, existing.lock_index, session="")


class KvLock(KeyCommand[bool], tag="kv-lock", frozen=True, kw_only=True):
    """Acquire a lock.

    Returns whether the session now holds it. `Refused` if there is no such session.
    """

    key: bytes
    value: bytes = b""
    flags: Unsigned = 0
    session: str

    rpc_name = "KVS.Apply"
    timer = "kvs.apply"
    authorize = needs("key", "write", "key")

    @override
    def key_writes(self) -> Sequence[KeyWrite]:
        return (KeyWrite("lock", self.key, self.value, self.flags, self.session),)

    @override
    def apply(self, tx: Transaction) -> bool | Refused:
        existing = kv.entry_to_change(tx, self.key)  # may release a lock and start its delay
        if locks.is_lock_delayed(tx, self.key, tx.now_ms):
            return False
        entry = lock_key(tx, self.key, existing, self.value, self.flags, self.session)
        return entry if isinstance(entry, Refused) else entry is not None


class KvUnlock(KeyCommand[bool], tag="kv-unlock", frozen=True, kw_only=True):
    """Release a lock. Returns whether the session held it."""

    key: bytes
    value: bytes = b""
    flags: Unsigned = 0
    session: str

    rpc_name = "KVS.Apply"
    timer = "kvs.apply"
    has_size_limits = False
    authorize = needs("key", "write", "key")

    @override
    def key_writes(self) -> Sequence[KeyWrite]:
        return (KeyWrite("unlock", self.key, self.value, self.flags, self.session),)

    @override
    def apply(self, tx: Transaction) -> bool | Refused:
        entry = unlock_key(tx, self.key, self.value, self.flags, self.session)
        return entry if isinstance(entry, Refused) else entry is not None


class KvRelease(Command[int], tag="kv-release", frozen=True, kw_only=True):
    """Release keys of sessions that ended with many locks.

    Returns their number, at most `RELEASED_MAX`. The leader proposes it again while
    `is_release_due` returns True.
    """

    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> int:
        def release_key(key: bytes, session: bytes, release: locks.LockRelease) -> None:
            kv.release_entry(tx, key, kv.get_entry(tx, key), session, release)

        return locks.release_some(tx, release_key)


class KvEndDelay(Command[None], tag="kv-end-delay", frozen=True, kw_only=True):
    """End the lock delay of an ended session, or with `DATED_DELAYS` all delays with a date."""

    session: str

    level = locks.TIMED_DELAYS_LEVEL
    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> None:
        locks.end_delay(tx, self.session)


class Held(msgspec.Struct, frozen=True, array_like=True):
    """The locks of one session."""

    session: str
    count: int
    keys: tuple[bytes, ...]  # the first `KEYS_NAMED_MAX`


class HeldLocks(Query[list[Held]], tag="kv-held-locks", frozen=True, kw_only=True):
    """The keys that each session holds, or only those of `session` if it is not ""."""

    session: str = ""

    authorize = any_token
    visible = unfiltered

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[Held]]:
        held: Iterator[tuple[str, bytes]]
        if self.session:
            held = ((self.session, key) for key in locks.scan_held_keys(reader, self.session))
        else:
            held = locks.all_locks(reader)
        readable = (lock for lock in held if permissions.allows("key", lock[1], "read"))
        found = []
        for session, rows in groupby(readable, lambda lock: lock[0]):
            keys = tuple(key for _, key in islice(rows, KEYS_NAMED_MAX))
            found.append(Held(session, len(keys) + sum(1 for _ in rows), keys))
        return kv.table_index(reader), found

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (locks.session_locks_topic(self.session) if self.session else locks.LOCKS_TOPIC,)

"""Versions of keys in a SQLite file, recorded from the changes that the registry delivers.

A version is valid from its index until that of the next version of its key (`until_idx`), so the
state at an index needs one query. The history is limited, and a query outside its limits raises
`NotInHistory` instead of returning a guess:

    begun      the history begins here; older keys are known from their last write on
    horizon    versions up to here were deleted by age
    forgotten  per key: versions before this index were deleted by count
    gaps       ranges of indexes without changes, between losing the cursor and a "reset"

Changes arrive in order and at least once. Those up to the saved cursor are skipped. A batch and its
new cursor are written in one transaction, which is durable when `apply` returns.

After a "reset" the registry sends the whole state again, as changes with the same index. If a key
comes with its last known write, it is unchanged. With another write, it gets a new version whose
time, client and reason are unknown. Keys missing at the final "complete" were deleted at an unknown
time.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from registry.hooks import Change, CursorLost

FORMAT = 2

#: Maximum total size of the values in one page.
PAGE_BYTES_MAX = 8 * 1024 * 1024

#: Maximum size of each value in the list of the latest versions.
SHOWN_BYTES_MAX = 1024

_SCHEMA = """
CREATE TABLE versions (
    key BLOB NOT NULL, idx INTEGER NOT NULL, modify_idx INTEGER NOT NULL,
    time_ms INTEGER NOT NULL, witnessed INTEGER NOT NULL,
    until_idx INTEGER, until_ms INTEGER,
    flags INTEGER NOT NULL, session TEXT NOT NULL, client TEXT NOT NULL, reason TEXT NOT NULL,
    accessor TEXT NOT NULL DEFAULT '', identity TEXT NOT NULL DEFAULT '',
    secret INTEGER NOT NULL DEFAULT 0, value BLOB,
    UNIQUE (key, idx)
);
CREATE INDEX versions_by_index ON versions (idx);
CREATE INDEX versions_by_end ON versions (until_ms) WHERE until_ms IS NOT NULL;
CREATE TABLE forgotten (key BLOB PRIMARY KEY, since INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE gaps (after INTEGER NOT NULL, until INTEGER NOT NULL);
CREATE TABLE place (
    idx INTEGER NOT NULL, sequence INTEGER NOT NULL,
    complete INTEGER NOT NULL, lost_after INTEGER, begun INTEGER, horizon INTEGER NOT NULL
);
INSERT INTO place VALUES (0, -1, 0, NULL, NULL, 0);
"""

_COLUMNS = (
    "key, idx, modify_idx, time_ms, witnessed, flags, session, "
    "accessor, identity, client, reason, secret, value"
)


#: Whether the client may read a key. Other keys are treated as if they had never existed.
Shows = Callable[[bytes], bool]


def _every_key(key: bytes) -> bool:
    return True


class NotInHistory(Exception):
    """The history does not contain the requested data; the text says what it contains."""


class Version(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a key from `index` on.

    `value` is None for a deletion, `time_ms` is None if the write was not observed, and
    `modify_index` is that of the key's entry.
    """

    key: bytes
    index: int
    modify_index: int
    time_ms: int | None
    value: bytes | None
    flags: int = 0
    session: str = ""
    accessor: str = ""
    identity: str = ""
    client: str = ""
    reason: str = ""
    secret: bool = False  # the value is not kept, and `value` is empty

    @property
    def is_deletion(self) -> bool:
        return self.value is None


class Difference(msgspec.Struct, frozen=True, kw_only=True):
    """A key at two indexes; None where it did not exist."""

    key: bytes
    before: Version | None
    after: Version | None


class Page(msgspec.Struct, frozen=True):
    """Versions, newest first. `next_index` is the start of the next page, None at the end."""

    versions: list[Version]
    next_index: int | None


class DifferencePage(msgspec.Struct, frozen=True):
    """Differences by key. `next_key` is the start of the next page, None at the end."""

    differences: list[Difference]
    next_key: bytes | None


class Cursor(msgspec.Struct, frozen=True, array_like=True):
    """The position after the last recorded change; the fields are those of the table."""

    index: int
    sequence: int
    complete: bool
    lost_after: int | None
    begun: int | None
    horizon: int


class HistoryStore:
    """One history in one file. Use it only in the thread that created it."""

    def __init__(self, path: Path, *, versions_max: int, age_ms_max: int | None) -> None:
        self.versions_max, self.age_ms_max = versions_max, age_ms_max
        self._db = sqlite3.connect(path, isolation_level=None)
        try:
            self._prepare()
        except BaseException:
            self._db.close()
            raise
        #: Whether a "reset" has arrived but not yet its "complete". Not saved, because the registry
        #: sends the whole state again after a restart.
        self._is_resetting = False

    def _prepare(self) -> None:
        # FULL: changes must be durable when `apply` returns, since they are not sent again.
        for setting in ("journal_mode=WAL", "synchronous=FULL", "busy_timeout=5000"):
            self._db.execute(f"PRAGMA {setting}")
        (found,) = self._db.execute("PRAGMA user_version").fetchone()
        if found == 0:
            script = f"BEGIN; {_SCHEMA} PRAGMA user_version={FORMAT}; COMMIT"
            self._db.executescript(script)
        elif found != FORMAT:
            raise RuntimeError(f"the history is of format {found}, this plugin's is {FORMAT}")
        self._db.execute("CREATE TEMP TABLE reset_keys (key BLOB PRIMARY KEY) WITHOUT ROWID")

    def close(self) -> None:
        self._db.close()

    @property
    def cursor(self) -> Cursor:
        index, sequence, complete, *rest = self._db.execute("SELECT * FROM place").fetchone()
        return Cursor(index, sequence, bool(complete), *rest)

    # Recording changes

    def apply(self, changes: Sequence[Change]) -> None:
        """Record a batch. Raises `CursorLost` if the complete state before it is unknown."""
        with self._transaction():
            for change in changes:
                if change.kind == "reset":
                    self._reset(change.index)
                elif not (self._is_resetting or self.cursor.complete):
                    raise CursorLost("the history has not received the complete state")
                elif change.kind == "kv" and self._is_new(change):
                    self._record(change)
                elif change.kind == "complete" and self._is_resetting:
                    self._finish_reset(change)

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        was_resetting = self._is_resetting
        self._db.execute("BEGIN IMMEDIATE")
        try:
            yield
            self._db.execute("COMMIT")
        except BaseException:
            if self._db.in_transaction:
                self._db.execute("ROLLBACK")
            self._is_resetting = was_resetting
            raise

    def _is_new(self, change: Change) -> bool:
        cursor = self.cursor
        return (change.index, change.sequence) > (cursor.index, cursor.sequence)

    def _reset(self, index: int) -> None:
        """Prepare for the whole state, which follows.

        Delete everything after its index. Either those changes are sent again, because the server
        lost some in a crash, or they belong to a log that no longer exists.
        """
        cursor = self.cursor
        self._db.execute("DELETE FROM versions WHERE idx > ?", (index,))
        self._db.execute(
            "UPDATE versions SET until_idx = NULL, until_ms = NULL WHERE until_idx > ?", (index,)
        )
        self._db.execute("DELETE FROM reset_keys")
        lost_after = min(cursor.index, index) if cursor.complete else cursor.lost_after
        self._db.execute(
            "UPDATE place SET idx = ?, sequence = 0, complete = 0, lost_after = ?",
            (index, lost_after),
        )
        self._is_resetting = True

    def _record(self, change: Change) -> None:
        key = change.key.encode("utf-8", "surrogateescape")
        if self._is_resetting and change.value is not None:
            self._record_after_reset(key, change)
        else:
            self._insert(self._version(key, change.index, change), change.time_ms)
        self._save_cursor(change)

    def _save_cursor(self, change: Change) -> None:
        self._db.execute("UPDATE place SET idx = ?, sequence = ?", (change.index, change.sequence))

    def _version(self, key: bytes, index: int, change: Change) -> Version:
        value, origin = change.value, change.origin
        return Version(
            key=key,
            index=index,
            modify_index=value["ModifyIndex"] if value is not None else index,
            time_ms=None if self._is_resetting else change.time_ms,
            value=(value["Value"] or b"") if value is not None else None,
            secret=value is not None and "Secret" in value,
            flags=value["Flags"] if value is not None else 0,
            session=value["Session"] if value is not None else "",
            accessor=origin.accessor if origin is not None else "",
            identity=origin.identity.name if origin is not None and origin.identity else "",
            client=origin.client if origin is not None else "",
            reason=origin.reason if origin is not None else "",
        )

    def _record_after_reset(self, key: bytes, change: Change) -> None:
        self._db.execute("INSERT OR IGNORE INTO reset_keys VALUES (?)", (key,))
        latest = self._latest(key)
        modified: int = change.value["ModifyIndex"]
        known = (latest.modify_index, latest.value) if latest is not None else None
        if known == (modified, change.value["Value"] or b""):
            return
        # If this write may have been missed, use its own index. If it should have been observed, it
        # was undone and has returned, for example by restoring a snapshot: use the current index.
        seen = max(self.cursor.lost_after or -1, latest.index if latest is not None else -1)
        index = modified if seen < modified <= change.index else change.index
        self._insert(self._version(key, index, change), change.time_ms)

    def _finish_reset(self, change: Change) -> None:
        gone = self._db.execute(
            "SELECT key FROM versions WHERE until_idx IS NULL AND value IS NOT NULL"
            " AND key NOT IN (SELECT key FROM reset_keys)"
        ).fetchall()
        for (key,) in gone:
            self._insert(self._version(key, change.index, change), change.time_ms)
        self._db.execute("DELETE FROM reset_keys")
        lost_after = self.cursor.lost_after
        if lost_after is not None and change.index - lost_after > 1:
            self._db.execute("INSERT INTO gaps VALUES (?, ?)", (lost_after, change.index))
        self._db.execute(
            "UPDATE place SET complete = 1, lost_after = NULL, begun = COALESCE(begun, ?)",
            (change.index,),
        )
        self._save_cursor(change)
        self._is_resetting = False

    def _insert(self, version: Version, now_ms: int) -> None:
        """Insert the newest version of a key. A secret also hides the earlier values."""
        if version.secret:
            self._db.execute(
                "UPDATE versions SET secret = 1, value = x'' WHERE key = ? AND length(value) > 0",
                (version.key,),
            )
        self._db.execute(
            "UPDATE versions SET until_idx = ?, until_ms = ?"
            " WHERE rowid = (SELECT rowid FROM versions WHERE key = ? ORDER BY idx DESC LIMIT 1)",
            (version.index, now_ms, version.key),
        )
        # A deletion ends immediately, so it expires together with the version that it ended.
        ends = (version.index, now_ms) if version.is_deletion else (None, None)
        self._db.execute(
            f"INSERT OR REPLACE INTO versions ({_COLUMNS}, until_idx, until_ms)"
            " VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            (
                version.key,
                version.index,
                version.modify_index,
                now_ms,
                version.time_ms is not None,
                _signed(version.flags),
                version.session,
                version.accessor,
                version.identity,
                version.client,
                version.reason,
                version.secret,
                version.value,
                *ends,
            ),
        )
        self._forget_by_count(version.key)

    def _latest(self, key: bytes) -> Version | None:
        return self._one("key = ? ORDER BY idx DESC LIMIT 1", (key,))

    # Deleting old versions

    def prune(self, now_ms: int) -> None:
        """Delete versions beyond the limits."""
        with self._transaction():
            if self.age_ms_max is not None:
                self._forget_by_age(now_ms - self.age_ms_max)
            many = self._db.execute(
                "SELECT key FROM versions GROUP BY key HAVING count(*) > ?", (self.versions_max,)
            ).fetchall()
            for (key,) in many:
                self._forget_by_count(key)

    def _forget_by_age(self, cutoff_ms: int) -> None:
        (horizon,) = self._db.execute(
            "SELECT max(until_idx) FROM versions WHERE until_ms < ?", (cutoff_ms,)
        ).fetchone()
        if horizon is None:
            return
        self._db.execute("DELETE FROM versions WHERE until_ms < ?", (cutoff_ms,))
        self._db.execute("UPDATE place SET horizon = max(horizon, ?)", (horizon,))
        self._db.execute("DELETE FROM forgotten WHERE since <= ?", (horizon,))
        self._db.execute("DELETE FROM gaps WHERE until <= ?", (horizon,))

    def _forget_by_count(self, key: bytes) -> None:
        kept = self._db.execute(
            "SELECT idx FROM versions WHERE key = ? ORDER BY idx DESC LIMIT ?",
            (key, self.versions_max + 1),
        ).fetchall()
        if len(kept) <= self.versions_max:
            return
        since = kept[-2][0]
        self._db.execute("DELETE FROM versions WHERE key = ? AND idx < ?", (key, since))
        self._db.execute("INSERT OR REPLACE INTO forgotten VALUES (?, ?)", (key, since))

    # Reading

    def versions(
        self,
        key: bytes,
        *,
        from_index: int = 0,
        to_index: int | None = None,
        limit: int,
        bytes_max: int = PAGE_BYTES_MAX,
    ) -> Page:
        """Return the versions of a key from `from_index` to `to_index`, newest first."""
        found = self._many(
            "key = ? AND idx >= ? AND idx <= ? ORDER BY idx DESC LIMIT ?",
            (key, from_index, self.cursor.index if to_index is None else to_index, limit + 1),
        )
        kept: list[Version] = []
        room = bytes_max
        for version in found:
            room -= len(version.value or b"")
            if len(kept) == limit or (kept and room < 0):
                return Page(kept, version.index)
            kept.append(version)
        return Page(kept, None)

    def latest(self, limit: int) -> list[Version]:
        """Return the latest versions of all keys, newest first, with shortened values."""
        columns = _COLUMNS.removesuffix("value") + f"substr(value, 1, {SHOWN_BYTES_MAX})"
        rows = self._db.execute(
            f"SELECT {columns} FROM versions ORDER BY idx DESC, key LIMIT ?", (limit,)
        )
        return [_version(row) for row in rows]

    def at(self, key: bytes, index: int) -> Version | None:
        """Return the version valid at `index`, or None if the key did not exist.

        Raises `NotInHistory` if that is unknown.
        """
        cursor = self._cursor_reaching(index)
        found = self._one("key = ? AND idx <= ? ORDER BY idx DESC LIMIT 1", (key, index))
        if gap := self._gap(index):
            if found is None or found.index <= gap[0]:
                raise NotInHistory(_gap_text(index, gap))
        elif found is None:
            self._refuse_forgotten(key, key + b"\0", index, cursor)
        return found if found is not None and not found.is_deletion else None

    def tree_at(self, prefix: bytes, index: int) -> dict[bytes, Version]:
        """Return the keys below a prefix as of `index`. Raises `NotInHistory` like `at`."""
        start, stop = _range(prefix)
        self._refuse_unknown(start, stop, index)
        found = self._many(
            "key >= ? AND key < ? AND idx <= ? AND (until_idx IS NULL OR until_idx > ?)"
            " AND value IS NOT NULL ORDER BY key",
            (start, stop, index, index),
        )
        return {version.key: version for version in found}

    def difference(self, key: bytes, from_index: int, to_index: int) -> DifferencePage:
        """Return the difference of a key between two indexes, in either direction."""
        before, after = self.at(key, from_index), self.at(key, to_index)
        found = [] if _same(before, after) else [Difference(key=key, before=before, after=after)]
        return DifferencePage(found, None)

    def tree_difference(
        self,
        prefix: bytes,
        from_index: int,
        to_index: int,
        *,
        start_key: bytes = b"",
        shows: Shows = _every_key,
        limit: int,
        bytes_max: int = PAGE_BYTES_MAX,
    ) -> DifferencePage:
        """Return the differences of all keys below a prefix, beginning with `start_key`."""
        start, stop = _range(prefix)
        for index in (from_index, to_index):
            self._refuse_unknown(start, stop, index, shows)
        low, high = sorted((from_index, to_index))
        keys = self._db.execute(
            "SELECT DISTINCT key FROM versions WHERE key >= ? AND key < ? AND idx > ? AND idx <= ?"
            " ORDER BY key",
            (max(start, start_key), stop, low, high),
        )
        found: list[Difference] = []
        room = bytes_max
        for key in filter(shows, (row[0] for row in keys.fetchall())):
            before, after = self.at(key, from_index), self.at(key, to_index)
            if _same(before, after):
                continue
            room -= sum(len(each.value or b"") for each in (before, after) if each is not None)
            if len(found) == limit or (found and room < 0):
                return DifferencePage(found, key)
            found.append(Difference(key=key, before=before, after=after))
        return DifferencePage(found, None)

    # Limits of the history

    def _cursor_reaching(self, index: int) -> Cursor:
        """Return the cursor. Raises `NotInHistory` if the history does not extend to `index`."""
        cursor = self.cursor
        last = cursor.index if cursor.complete else cursor.lost_after
        if last is None:
            raise NotInHistory("the history is loading the state; try again in a moment")
        if index > last:
            raise NotInHistory(f"index {index} is beyond the history, whose last index is {last}")
        return cursor

    def _gap(self, index: int) -> tuple[int, int] | None:
        gap: tuple[int, int] | None = self._db.execute(
            "SELECT after, until FROM gaps WHERE after < ? AND until > ?", (index, index)
        ).fetchone()
        return gap

    def _refuse_unknown(
        self, start: bytes, stop: bytes, index: int, shows: Shows = _every_key
    ) -> None:
        cursor = self._cursor_reaching(index)
        if gap := self._gap(index):
            raise NotInHistory(_gap_text(index, gap))
        self._refuse_forgotten(start, stop, index, cursor, shows)

    def _refuse_forgotten(
        self, start: bytes, stop: bytes, index: int, cursor: Cursor, shows: Shows = _every_key
    ) -> None:
        first = max(cursor.begun or 0, cursor.horizon)
        if index < first:
            raise NotInHistory(f"index {index} is before the history, whose first index is {first}")
        rows = self._db.execute(
            "SELECT key, since FROM forgotten WHERE key >= ? AND key < ? AND since > ?",
            (start, stop, index),
        )
        forgotten = next((row for row in rows if shows(row[0])), None)
        rows.close()
        if forgotten is not None:
            key, since = forgotten
            name = key.decode("utf-8", "replace")
            raise NotInHistory(f"the versions of {name} before index {since} were forgotten")

    def _one(self, condition: str, arguments: tuple[Any, ...]) -> Version | None:
        return next(self._many(condition, arguments), None)

    def _many(self, condition: str, arguments: tuple[Any, ...]) -> Iterator[Version]:
        rows = self._db.execute(f"SELECT {_COLUMNS} FROM versions WHERE {condition}", arguments)
        return map(_version, rows)


def _version(row: tuple[Any, ...]) -> Version:
    key, index, modify_index, time_ms, witnessed, flags, session, *origin, secret, value = row
    accessor, identity, client, reason = origin
    return Version(
        key=key,
        index=index,
        modify_index=modify_index,
        time_ms=time_ms if witnessed else None,
        value=b"" if secret else value,
        flags=flags & _U64,
        session=session,
        accessor=accessor,
        identity=identity,
        client=client,
        reason=reason,
        secret=bool(secret),
    )


_U64 = (1 << 64) - 1

#: Greater than every key, because keys are text and no text contains these bytes.
_BEYOND = b"\xff" * 16


def _signed(number: int) -> int:
    """Convert an unsigned 64-bit number to the signed one that SQLite stores."""
    return number - (1 << 64) if number >> 63 else number


def _range(prefix: bytes) -> tuple[bytes, bytes]:
    """Return the range of keys with a prefix: the first one, and the end (exclusive)."""
    kept = prefix.rstrip(b"\xff")
    if not kept:
        return prefix, _BEYOND
    return prefix, kept[:-1] + bytes([kept[-1] + 1])


def _same(before: Version | None, after: Version | None) -> bool:
    if before is None or after is None:
        return before is after
    if before.secret or after.secret:
        return before.modify_index == after.modify_index
    return (before.value, before.flags) == (after.value, after.flags)


def _gap_text(index: int, gap: tuple[int, int]) -> str:
    return (
        f"index {index} is not in the history: changes between the indexes"
        f" {gap[0]} and {gap[1]} are unknown"
    )

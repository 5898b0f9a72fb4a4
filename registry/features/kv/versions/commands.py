"""Records a version whenever a command changes a key, and enforces the limits on versions.

Work that grows with the number of keys is done in pieces: copying the existing keys of a new
prefix, closing the histories of a removed one, deleting a tree, and trimming. The command that
causes it does the first piece, and the leader proposes `TidyVersions` for the others.

`apply` depends on the constants here, so changing any of them needs a new feature level.
"""

from dataclasses import dataclass
from typing import Annotated, Final, override

import msgspec

from registry.acl.permissions import Permissions
from registry.features.kv.versions.storage import (
    DEFAULT_PREFIX,
    HEADS,
    LIVE,
    QUEUE,
    STATUS,
    TREES,
    VALUES,
    VERSIONS,
    Head,
    Limits,
    Moment,
    Prefix,
    Status,
    TreeDeletion,
    Version,
    decode_head,
    encode,
    get_head,
    missing_deletion,
    rows_from,
    status_of,
    tree_deletions,
    version_row,
)
from registry.state.acl.declarations import servers_only
from registry.state.authors import author_of
from registry.state.base import Command, Event, Listener, Transaction
from registry.state.kv import ENTRIES, KvEntry, decode_entry, get_entry
from registry.state.level import state_level
from registry.state.tables import rows_under
from registry.state.topics import feed_topic
from registry.storage.keys import decode_u64, encode_u64
from registry.storage.store import Reader
from registry.values.fields.bounds import Bound
from registry.values.kv_versions import PREFIXES_MAX

#: The most versions that one piece of work adds or drops. That takes about 2 ms.
PIECE: Final = 64
#: The most bytes of values that one piece of work copies.
_PIECE_BYTES: Final = 1 << 20
#: The most rows that one `PurgeVersions` visits, except that it always finishes a key.
_PURGED_MAX: Final = 256
#: After `versions_max` is lowered, each write of a key drops up to this many of its old versions.
_DROPPED_PER_WRITE: Final = 4
#: The maximum length of a write's reason. The API rejects longer reasons, but they are also
#: truncated here, because another agent could send them.
_REASON_MAX: Final = 1024

#: The feature level from which the versions of a removed prefix stay until they expire.
CLOSING_LEVEL: Final = 8

#: Wakes the leader's cleanup task when its next work may be due earlier than planned.
WORK_TOPIC: Final = feed_topic("versions")


@Listener
def after_command(tx: Transaction) -> None:
    """Record a version for each versioned key that the current command has changed."""
    if (writer := tx.decoded.get(HEADS)) is None:
        writer = _Writer.of(tx)
    for key, old, new in tx.key_changes:
        if key.startswith(writer.names) or (old is new and writer.status.overlaps(key)):
            writer.record(tx)
            return


class SetVersioning(Command[None], tag="versions-set", frozen=True, kw_only=True):
    """Set the prefixes and limits of versioning, and start the resulting copying or cleanup.

    The histories of the keys that no prefix covers any more are closed; below `CLOSING_LEVEL`, they
    are dropped. Until that is done, the command does not change the settings, because a prefix that
    is added again would have unmarked gaps in its history.
    """

    prefixes: Annotated[tuple[bytes, ...], Bound(max_length=PREFIXES_MAX)] = (DEFAULT_PREFIX,)
    limits: Limits = Limits()

    authorize = servers_only

    def is_in_effect(self, reader: Reader) -> bool:
        status = status_of(reader)
        names = {each.name for each in status.prefixes}
        return names == set(self.prefixes) and status.limits == self.limits

    @override
    def apply(self, tx: Transaction) -> None:
        writer = _Writer.of(tx)
        if not writer.status.removed:
            writer.status.limits = self.limits
            stop = Moment(tx.index, tx.now_ms) if state_level(tx) >= CLOSING_LEVEL else None
            writer.set_prefixes(self.prefixes, stop)
            tx.events.append(Event("versions", "changed"))
        writer.tidy(tx)


class Purged(msgspec.Struct, frozen=True):
    count: int  # the number of versions whose values were erased
    next_key: bytes | None  # the `start` of the next command; None at the end


class PurgeVersions(Command[Purged], tag="versions-purge", frozen=True, kw_only=True):
    """Erase the old values of a key, or of the next batch of keys below a prefix from `start`.

    The versions stay, with their authors and reasons.
    """

    key: bytes
    is_prefix: bool = False
    start: bytes = b""

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("key", self.key, "write-tree" if self.is_prefix else "write")

    @override
    def apply(self, tx: Transaction) -> Purged:
        writer = _Writer.of(tx)
        keys = [self.key]
        if self.is_prefix:
            keys = [key for key, _ in rows_from(tx, HEADS, self.key, self.start, PIECE + 1)]
        count = 0
        visited = 0
        next_key = None
        for at, key in enumerate(keys):
            if at == PIECE or visited >= _PURGED_MAX:
                next_key = key
                break
            if (head := writer.current_head(tx, key)) is not None:
                count += _erase(tx, key, head, until=head.moments[-1].index)
                visited += len(head.moments)
                tx.put(HEADS + key, encode(head))
        writer.save(tx)
        if count:
            tx.events.append(Event("versions", "purged"))
        return Purged(count, next_key)


class TidyVersions(Command[None], tag="versions-tidy", frozen=True, kw_only=True):
    """Do one piece of the pending copying or cleanup of versions. The leader proposes this."""

    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> None:
        _Writer.of(tx).tidy(tx)


def next_work_ms(reader: Reader) -> int | None:
    """Return when `TidyVersions` next has work, in ms since 1970; None if none is scheduled."""
    status = status_of(reader)
    is_copying = any(each.since is None for each in status.prefixes)
    if is_copying or status.removed or any(rows_under(reader, TREES, limit=1)):
        return 0
    for row, size in rows_from(reader, QUEUE, b"", encode_u64(status.queue_start), 1):
        return _due_ms(status, row, decode_u64(size), get_head(reader, row[8:]))
    return None


def _due_ms(status: Status, row: bytes, size_bytes: int, head: Head | None) -> int:
    """Return when the version at the front of the queue must be dropped."""
    if head is None or not _is_oldest(row, head) or status.replaced_bytes > status.limits.bytes_max:
        return 0
    if not size_bytes:  # a gap, whose end was noticed late; it would hold up the rows behind it
        return 0
    return head.moments[1].time_ms + status.limits.age_ms_max


def _is_oldest(row: bytes, head: Head) -> bool:
    """Whether a queue row refers to its key's oldest version. After a restore, it may not."""
    return len(head.moments) > 1 and row[:8] == encode_u64(head.moments[1].index)


def _erase(tx: Transaction, key: bytes, head: Head, until: int) -> int:
    """Erase the values of the versions before the index `until`. Returns their number."""
    erased = [each for each in head.moments if head.erased_until <= each.index < until]
    for moment in erased:
        tx.delete(VALUES + version_row(key, moment.index))
    head.erased_until = until
    return len(erased)


def _stamp(tx: Transaction) -> Version:
    """Return a `Version` with the index, time, author and reason of the current command.

    It is marked as a deletion. `_written` turns it into a write.
    """
    reason = tx.origin.reason[:_REASON_MAX] if tx.origin else ""
    return Version(tx.index, tx.now_ms, author_of(tx), reason, is_deletion=True)


def _written(entry: KvEntry, stamp: Version) -> Version:
    return msgspec.structs.replace(
        stamp, is_deletion=False, flags=entry.flags, session=entry.session
    )


@dataclass(slots=True)
class _Writer:
    """Changes the tables of versions. `Transaction.decoded` caches it between commands.

    Invariant: each version of a key but the last has a row in the queue, and counts in
    `replaced_bytes`.
    """

    status: Status
    trees: dict[bytes, TreeDeletion]
    names: tuple[bytes, ...]  # the names in `status.prefixes`

    @classmethod
    def of(cls, tx: Transaction) -> _Writer:
        """Return the cached writer, or create it. In a new state, also store the first status."""
        writer: _Writer | None = tx.decoded.get(HEADS)
        if writer is None:
            status = status_of(tx)
            names = tuple(each.name for each in status.prefixes)
            writer = tx.decoded[HEADS] = cls(status, tree_deletions(tx), names)
            if STATUS.get(tx, "all") is None:
                writer.tidy(tx)
        return writer

    def save(self, tx: Transaction) -> None:
        STATUS.put(tx, self.status, "all")

    def set_prefixes(self, names: tuple[bytes, ...], stop: Moment | None) -> None:
        status = self.status
        status.removed += [Prefix(name, stop) for name in self.names if name not in names]
        status.prefixes = [each for each in status.prefixes if each.name in names]
        status.prefixes += [Prefix(name) for name in sorted({*names} - {*self.names})]
        self.names = tuple(each.name for each in status.prefixes)

    # The changes of a command

    def record(self, tx: Transaction) -> None:
        """Add one version for each changed key, however often the command has changed it."""
        stamp = _stamp(tx)
        trees = []
        changes: dict[bytes, tuple[KvEntry | None, KvEntry | None]] = {}
        for key, old, new in tx.key_changes:
            if old is new:
                trees += [key] if self.status.overlaps(key) else []
            elif key.startswith(self.names):
                changes[key] = changes[key][0] if key in changes else old, new
        for key, (old, new) in changes.items():
            self._change(tx, key, old, get_entry(tx, key) if trees else new, stamp)
        for number, prefix in enumerate(trees):
            row = encode_u64(tx.index) + encode_u64(number)
            self.trees[row] = TreeDeletion(prefix, stamp)
            tx.put(TREES + row, encode(self.trees[row]))
        # Each command cleans up more than it adds, so the limits hold even without the leader's
        # task.
        if trees:
            self._delete_trees(tx, PIECE + 2 * len(trees))
        if self._is_too_large():
            self._trim(tx, PIECE + len(changes))
        if self.trees or self._is_too_large():
            tx.touch(WORK_TOPIC)
        self.save(tx)

    def _change(
        self, tx: Transaction, key: bytes, old: KvEntry | None, new: KvEntry | None, stamp: Version
    ) -> None:
        head = self.current_head(tx, key)
        if old is not None:
            head = self._with_entry(tx, key, head, old)
        if new is not None:
            head = self._append(tx, key, head, _written(new, stamp), new.value)
        elif head is not None and not head.is_deleted:
            head = self._append(tx, key, head, stamp, None)
        if head is not None:
            tx.put(HEADS + key, encode(head))

    def current_head(self, tx: Transaction, key: bytes) -> Head | None:
        """Return a key's `Head` with a pending tree deletion or gap added. The caller stores it."""
        if (head := get_head(tx, key)) is None:
            return None
        stop = self.status.stopped_at(key)
        deletion = missing_deletion(self.trees, key, head)
        if deletion and (stop is None or deletion.index < stop.index):
            self._append(tx, key, head, deletion, None)
        if stop and not head.is_closed:
            self._close(tx, key, head, stop)
        return head

    def _close(self, tx: Transaction, key: bytes, head: Head, stop: Moment) -> None:
        self._enqueue_last(tx, key, head, stop.index)
        head.moments.append(stop)
        head.last_bytes = 0
        head.is_deleted = True
        tx.delete(LIVE + key)

    def _reopen(self, tx: Transaction, key: bytes, head: Head, value: bytes) -> None:
        """Remove the last gap, because the key has not changed in it."""
        row = encode_u64(head.moments.pop().index) + key
        head.last_bytes = decode_u64(tx.get(QUEUE + row) or b"")
        self._dequeue(tx, row)
        head.is_deleted = False
        tx.put(LIVE + key, b"")
        if head.erased_until > (index := head.moments[-1].index):  # it was purged meanwhile
            head.erased_until = index
            tx.put(VALUES + version_row(key, index), encode(value))

    def _with_entry(
        self, tx: Transaction, key: bytes, head: Head | None, entry: KvEntry
    ) -> Head | None:
        """Add the stored `entry` as a version, if it was written before versioning began."""
        if head is not None and head.is_closed and head.moments[-2].index == entry.modify_index:
            self._reopen(tx, key, head, entry.value)
        is_known = head is not None and head.moments[-1].index >= entry.modify_index
        if is_known or entry.modify_index >= tx.index:
            return head
        return self._append(
            tx, key, head, _written(entry, Version(entry.modify_index)), entry.value
        )

    def _append(
        self, tx: Transaction, key: bytes, head: Head | None, new: Version, value: bytes | None
    ) -> Head:
        moment = Moment(new.index, new.time_ms or tx.now_ms)
        status = self.status
        if head is None:
            head = Head([], moment, is_deleted=True)
        else:
            self._enqueue_last(tx, key, head, new.index)
        row = version_row(key, new.index)
        raw = encode(new)
        tx.put(VERSIONS + row, raw)
        head.last_bytes = 3 * len(row) + len(raw)
        if value is not None:
            tx.put(VALUES + row, raw := encode(value))
            head.last_bytes += len(raw)
        if head.is_deleted != new.is_deletion:
            tx.put(LIVE + key, None if new.is_deletion else b"")
        head.is_deleted = new.is_deletion
        head.moments.append(moment)
        surplus = len(head.moments) - max(status.limits.versions_max, 1)
        for _ in range(min(surplus, _DROPPED_PER_WRITE)):
            self._drop_oldest(tx, key, head)
        return head

    def _enqueue_last(self, tx: Transaction, key: bytes, head: Head, index: int) -> None:
        """Let the key's last version expire, because it is replaced at `index`."""
        status = self.status
        if not status.replaced_bytes or index < status.queue_start:
            status.queue_start = min(status.queue_start, index)
            tx.touch(WORK_TOPIC)
        tx.put(QUEUE + encode_u64(index) + key, encode_u64(head.last_bytes))
        status.replaced_bytes += head.last_bytes

    def _drop_oldest(self, tx: Transaction, key: bytes, head: Head) -> None:
        row = version_row(key, head.moments.pop(0).index)
        tx.delete(VERSIONS + row)
        tx.delete(VALUES + row)
        if head.moments:
            self._dequeue(tx, encode_u64(head.moments[0].index) + key)
        else:
            tx.delete(HEADS + key)
            tx.delete(LIVE + key)

    def _dequeue(self, tx: Transaction, row: bytes) -> None:
        self.status.replaced_bytes -= decode_u64(tx.get(QUEUE + row) or b"")
        tx.delete(QUEUE + row)

    def _is_too_large(self) -> bool:
        return self.status.replaced_bytes > self.status.limits.bytes_max

    # Work in pieces

    def tidy(self, tx: Transaction) -> None:
        """Do one piece of the pending copying or cleanup.

        Tree deletions come first, because the other work may drop the versions of their keys.
        """
        copied = next((each for each in self.status.prefixes if each.since is None), None)
        if self.trees:
            self._delete_trees(tx, PIECE)
        elif copied is not None:
            self._copy(tx, copied)
        elif self.status.removed:
            removed = self.status.removed[0]
            (self._close_removed if removed.since else self._drop_removed)(tx, removed)
        else:
            self._trim(tx, PIECE)
        tx.touch(WORK_TOPIC)
        self.save(tx)

    def _delete_trees(self, tx: Transaction, room: int) -> None:
        while room > 0 and self.trees:
            row, tree = next(iter(self.trees.items()))
            keys = [key for key, _ in rows_from(tx, LIVE, tree.prefix, tree.next_key, room)]
            for key in keys:
                if (head := self.current_head(tx, key)) is not None:
                    tx.put(HEADS + key, encode(head))
            if len(keys) < room:
                del self.trees[row]
                tx.delete(TREES + row)
            else:
                tree.next_key = keys[-1] + b"\0"
                tx.put(TREES + row, encode(tree))
            room -= max(len(keys), 1)

    def _copy(self, tx: Transaction, prefix: Prefix) -> None:
        size = 0
        for at, (key, raw) in enumerate(rows_from(tx, ENTRIES, prefix.name, prefix.next_key)):
            if at == PIECE or size >= _PIECE_BYTES:
                prefix.next_key = key
                return
            size += len(raw)
            if head := self._with_entry(tx, key, self.current_head(tx, key), decode_entry(raw)):
                tx.put(HEADS + key, encode(head))
        prefix.since = Moment(tx.index, tx.now_ms)
        prefix.next_key = b""

    def _close_removed(self, tx: Transaction, prefix: Prefix) -> None:
        keys = [key for key, _ in rows_from(tx, HEADS, prefix.name, prefix.next_key, PIECE + 1)]
        for key in keys[:PIECE]:
            tx.put(HEADS + key, encode(self.current_head(tx, key)))
        if len(keys) > PIECE:
            prefix.next_key = keys[-1]
        else:
            self.status.removed.remove(prefix)

    def _drop_removed(self, tx: Transaction, prefix: Prefix) -> None:
        room = PIECE
        for key, raw in rows_from(tx, HEADS, prefix.name, prefix.next_key):
            prefix.next_key = key
            room = room - 1
            if not key.startswith(self.names):
                head = decode_head(raw)
                while head.moments and room >= 0:
                    self._drop_oldest(tx, key, head)
                    room -= 1
                if head.moments:
                    tx.put(HEADS + key, encode(head))
            if room < 0:
                return
        self.status.removed.remove(prefix)

    def _trim(self, tx: Transaction, room: int) -> None:
        """Drop replaced versions, oldest first, until the limits of age and total size are met."""
        status = self.status
        for row, size in rows_from(tx, QUEUE, b"", encode_u64(status.queue_start), room):
            key = row[8:]
            status.queue_start = decode_u64(row[:8])
            head = get_head(tx, key)
            if _due_ms(status, row, decode_u64(size), head) > tx.now_ms:
                return
            if head is None or not _is_oldest(row, head):
                self._dequeue(tx, row)
                continue
            self._drop_oldest(tx, key, head)
            # If the key's only remaining version is its deletion or a gap, drop that too.
            if head.is_deleted and len(head.moments) == 1:
                if not head.is_closed:
                    status.forgotten = max(status.forgotten, head.moments[0])
                self._drop_oldest(tx, key, head)
            else:
                tx.put(HEADS + key, encode(head))

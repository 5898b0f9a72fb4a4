"""The tables of versions, and the version of a key at a point in time.

    versions-status  "all"       -> Status        the settings, and the progress of the work
    versions-heads   key         -> Head          the moments of the key's versions
    versions         key, index  -> Version
    versions-values  key, index  -> bytes         apart, so that erasing reads no value
    versions-live    key         -> nothing       the keys whose last version is no deletion
    versions-queue   index, key  -> size          replaced versions, by the index that replaced them
    versions-trees   index, n    -> TreeDeletion  deleted trees whose keys lack that version yet

The current value of a key is a version too. So a tree can be deleted without copying a value: the
command leaves a `TreeDeletion`, and the leader adds the version to each key later. Until then,
`KeyHistory` adds it for readers.

When a key is no longer versioned, its history is *closed* with a *gap*: a moment without a
`Version`. The gap replaces the last version, which then expires like any other.

A read never guesses. If the versions do not tell what a key held, the answer is `UNKNOWN`.
"""

import enum
from collections.abc import Iterator
from typing import Annotated, Final

import msgspec

from registry.state.authors import Author
from registry.state.tables import PlainRows, Table, any_row, rows_under, u64_row
from registry.storage.keys import STATE, encode_part, encode_parts, encode_u64
from registry.storage.store import Reader, prefix_stop

DAY_MS: Final = 24 * 3_600_000

#: The prefix whose keys have versions in a new cluster. All servers must agree on it, since `apply`
#: uses it.
DEFAULT_PREFIX: Final = b"config/"

#: A Raft index. It is encoded as unsigned in storage keys, so a restore rejects negative values.
_Index = Annotated[int, msgspec.Meta(ge=0)]


class Moment(msgspec.Struct, frozen=True, gc=False, array_like=True, order=True):
    """The index of a command, and the leader's time for it."""

    index: _Index = 0
    time_ms: int = 0


class Point(msgspec.Struct, frozen=True, omit_defaults=True):
    """A point in the history: an index or a time. Without either, it is the present."""

    index: int | None = None
    time_ms: int | None = None

    def includes(self, moment: Moment) -> bool:
        """Whether a change at `moment` happened at or before this point."""
        if self.index is not None:
            return moment.index <= self.index
        return self.time_ms is None or moment.time_ms <= self.time_ms

    def is_after(self, moment: Moment) -> bool:
        """Whether a change at this moment is earlier than the point."""
        return self.includes(Moment(moment.index + 1, moment.time_ms + 1))


PRESENT: Final = Point()


class Version(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A write or a deletion. `time_ms` is 0 for a write from before its key had versions."""

    index: int
    time_ms: int = 0
    author: Author | None = None
    reason: str = ""
    is_deletion: bool = False
    flags: int = 0
    session: str = ""


class Head(msgspec.Struct, array_like=True):
    """Lists the versions of one key: a `Moment` per version, oldest first, and at least one."""

    moments: list[Moment]
    first: Moment  # the moment of the key's first version, even if that was dropped
    last_bytes: int = 0
    is_deleted: bool = False
    erased_until: int = 0  # the values of versions with a lower index are erased

    @property
    def is_closed(self) -> bool:
        """Whether the last moment is a gap. Only a gap has no size, and it counts as deleted."""
        return not self.last_bytes


class TreeDeletion(msgspec.Struct, array_like=True):
    """A tree deletion in progress. It is not yet recorded for the keys from `next_key` on."""

    prefix: bytes
    version: Version
    next_key: bytes = b""


class Prefix(msgspec.Struct, array_like=True):
    """A prefix whose keys are versioned since the moment `since`.

    `since` is None while the values of its existing keys are still being copied into versions. In
    `Status.removed`, it is the moment of the removal; None if that was before feature level 8.
    """

    name: bytes
    since: Moment | None = None
    next_key: bytes = b""  # the next key to copy or, after the prefix was removed, to close


class Limits(msgspec.Struct, frozen=True, array_like=True):
    """Limits for replaced versions. The current version of a key is always kept.

    The defaults hold until a leader writes other limits. Changing a default needs a new feature
    level.
    """

    versions_max: int = 100  # per key
    age_ms_max: int = 90 * DAY_MS  # since the version was replaced
    bytes_max: int = 64 << 20  # for the versions of all keys together


class Status(msgspec.Struct, array_like=True):
    prefixes: list[Prefix] = []
    removed: list[Prefix] = []  # former prefixes, whose histories are being closed or dropped
    limits: Limits = Limits()
    replaced_bytes: int = 0
    #: When the most recently forgotten key was deleted. A deleted key is forgotten once all its
    #: versions are dropped, so it is unknown which keys existed before this moment.
    forgotten: Moment = Moment()
    #: The queue has no row below this index. Scans begin here, to skip the deleted rows.
    queue_start: _Index = 0

    def covers(self, key: bytes) -> bool:
        return any(key.startswith(each.name) for each in self.prefixes)

    def stopped_at(self, key: bytes) -> Moment | None:
        """Return when the key lost its last prefix, while histories are still being closed."""
        stop = next((each.since for each in self.removed if key.startswith(each.name)), None)
        return None if stop is None or self.covers(key) else stop

    def overlaps(self, prefix: bytes) -> bool:
        return self.covers(prefix) or any(each.name.startswith(prefix) for each in self.prefixes)

    def complete_since(self, prefix: bytes) -> Moment | None:
        """Return since when the versions cover every key below `prefix`; None if they do not."""
        known = [
            each.since for each in self.prefixes if each.since and prefix.startswith(each.name)
        ]
        return max(min(known), self.forgotten) if known else None


STATUS: Final = Table("versions-status", Status)
HEADS: Final = STATE + encode_parts("versions-heads")
VERSIONS: Final = STATE + encode_parts("versions")
VALUES: Final = STATE + encode_parts("versions-values")
LIVE: Final = STATE + encode_parts("versions-live")
QUEUE: Final = STATE + encode_parts("versions-queue")
TREES: Final = STATE + encode_parts("versions-trees")

encode = msgspec.msgpack.Encoder().encode
decode_head = msgspec.msgpack.Decoder(Head).decode
_decode_version = msgspec.msgpack.Decoder(Version).decode
_decode_value = msgspec.msgpack.Decoder(bytes).decode
_decode_tree = msgspec.msgpack.Decoder(TreeDeletion).decode


def _read_head(key: bytes, value: bytes) -> int:
    # Raises for a head without versions.
    return max(each.index for each in decode_head(value).moments)


def _read_value(key: bytes, value: bytes) -> int:
    _decode_value(value)
    return 0


PLAIN_ROWS: Final = PlainRows(
    {
        HEADS: _read_head,
        VERSIONS: lambda key, value: _decode_version(value).index,
        VALUES: _read_value,
        LIVE: any_row,
        QUEUE: u64_row,
        TREES: lambda key, value: _decode_tree(value).version.index,
    }
)


def status_of(reader: Reader) -> Status:
    """Return the stored status of versioning, or the default if none is stored yet."""
    return STATUS.get(reader, "all") or Status([Prefix(DEFAULT_PREFIX)])


def version_row(key: bytes, index: int) -> bytes:
    """The key of a version in `VERSIONS` and `VALUES`."""
    return encode_part(key) + encode_u64(index)


def get_head(reader: Reader, key: bytes) -> Head | None:
    raw = reader.get(HEADS + key)
    return None if raw is None else decode_head(raw)


def rows_from(
    reader: Reader, table: bytes, prefix: bytes, start: bytes, limit: int | None = None
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows of `table` whose keys have `prefix`, beginning at the key `start`."""
    first = table + max(prefix, start)
    stop = prefix_stop(table + prefix) or b""
    if first < stop:
        for key, raw in reader.scan(first, stop, limit=limit):
            yield key[len(table) :], raw


def tree_deletions(reader: Reader) -> dict[bytes, TreeDeletion]:
    """Return the unfinished tree deletions by their storage key, oldest first."""
    return {row: _decode_tree(raw) for row, raw in rows_under(reader, TREES)}


def missing_deletion(trees: dict[bytes, TreeDeletion], key: bytes, head: Head) -> Version | None:
    """Return a tree deletion that covers the key but is not yet in its versions, or None."""
    if not head.is_deleted:
        for each in trees.values():
            if key.startswith(each.prefix) and head.moments[-1].index < each.version.index:
                return each.version
    return None


class Unknown(enum.Enum):
    UNKNOWN = enum.auto()


UNKNOWN: Final = Unknown.UNKNOWN


class KeyHistory:
    """Reads the versions of one key."""

    def __init__(self, reader: Reader, key: bytes, head: Head, deletion: Version | None) -> None:
        self._reader = reader
        self._head = head
        self._deletion = deletion
        self.key = key
        #: The index and time of each version, oldest first.
        self.moments = head.moments + (
            [Moment(deletion.index, deletion.time_ms)] if deletion else []
        )

    def version(self, index: int) -> Version | None:
        if self._deletion is not None and self._deletion.index == index:
            return self._deletion
        raw = self._reader.get(VERSIONS + version_row(self.key, index))
        return None if raw is None else _decode_version(raw)

    def value(self, version: Version) -> bytes | None:
        """The value of a version; None for a deletion, and if it was erased."""
        raw = self._reader.get(VALUES + version_row(self.key, version.index))
        return None if raw is None else _decode_value(raw)

    def index_at(self, point: Point) -> int | Unknown | None:
        """The index of the version that was current at a point; None before the first one."""
        for moment in reversed(self.moments):
            if point.includes(moment):
                return moment.index
        return UNKNOWN if point.includes(self._head.first) else None

    def was_recorded(self, point: Point) -> bool:
        """Whether the point lies after the first version, and in no gap."""
        index = self.index_at(point)
        return index is UNKNOWN or (index is not None and self.version(index) is not None)


class Histories:
    """Finds the histories of keys in one state."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._trees = tree_deletions(reader)
        self.status = status_of(reader)

    def of(self, key: bytes) -> KeyHistory | None:
        head = get_head(self._reader, key)
        return self._history(key, head) if head and self._is_current(key, head) else None

    def below(self, prefix: bytes) -> Iterator[KeyHistory]:
        """Return the histories of the keys with a prefix, in key order."""
        for key, raw in rows_from(self._reader, HEADS, prefix, b""):
            if self._is_current(key, head := decode_head(raw)):
                yield self._history(key, head)

    def _is_current(self, key: bytes, head: Head) -> bool:
        """False just after the key has lost its prefix, when the head may lack a change."""
        return head.is_closed or self.status.covers(key)

    def _history(self, key: bytes, head: Head) -> KeyHistory:
        return KeyHistory(self._reader, key, head, missing_deletion(self._trees, key, head))

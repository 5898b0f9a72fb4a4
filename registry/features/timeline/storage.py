"""Stores the entries of the timeline, so that noise cannot push out the rare ones.

    timeline        lane, position -> Entry
    timeline-lanes  "all"          -> Lanes      the size of each lane
    timeline-rates  slot           -> _Activity  the numbers of recent entries of a group
    timeline-folds  source         -> Fold       the entry that grows while its source is busy

An entry belongs to one *group*, such as the keys that one author changes. Within it, the entry has
*sources*, such as its key and the folders above it. Three rules keep noise away:

- Each kind of entry has a *lane* with its own budget, and a second one for *frequent* entries. An
  entry is frequent if its group or its narrowest source has had many entries without a pause. So
  programs that never stop push out only each other's entries, however many they are.
- Each source has a limit of entries per `WINDOW_MS`. Above it, the source is *busy*: its changes
  are merged into one entry per window (a `Fold`), which ends in the lane `BUSY`. A merged change
  counts for no other source, so a busy key does not make its folder busy. It costs one row write.
- A token can have many groups, such as services. So a full lane of rare entries drops those of the
  token that has the most.

`apply` depends on the constants here, so changing any of them needs a new feature level.
"""

import struct
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Final

import msgspec

from registry.enums import TimelineKind
from registry.state.authors import Author
from registry.state.base import Transaction
from registry.state.tables import PlainRows, Table, rows_under
from registry.state.topics import Topic, feed_topic
from registry.storage.keys import STATE, encode_parts
from registry.storage.store import Reader, prefix_stop
from registry.values.fields.bounds import Bound, Unsigned

WINDOW_MS: Final = 10 * 60_000

BUSY: Final = "busy"
#: Frequent entries are stored apart from rare entries, in the lane named `kind + FREQUENT`.
FREQUENT: Final = ".frequent"
#: The most entries to keep, by the name of the lane. Other lanes keep `_BUDGET`.
BUDGETS: Final = {
    **dict.fromkeys(("check", "service", "key"), 10_000),
    **dict.fromkeys(("check" + FREQUENT, "service" + FREQUENT, "key" + FREQUENT), 5_000),
    **dict.fromkeys(("member", BUSY), 5_000),
}
_BUDGET: Final = 2_000
#: Entries are removed in batches of this size, so a lane can exceed its budget by almost as many.
TRIMMED_AT_ONCE: Final = 64
#: When a lane of rare entries is full, 1/`_TRIMMED_PART` of its entries are removed.
_TRIMMED_PART: Final = 16

#: The most sources whose changes are being merged at any time. The limit exists because every read
#: sorts their entries. Changes of further sources are stored as separate entries.
FOLDS_MAX: Final = 128
#: An entry counts as frequent once its group (such as one author's writes) or its source (such as
#: one key) has had this many entries without a pause.
GROUP_RARE_MAX: Final = 200
SOURCE_RARE_MAX: Final = 5
#: The number of rows for activity counters. Groups are hashed into them, so the table needs no
#: cleanup. If two groups collide, the counters start over.
_RATE_SLOTS: Final = 16_384
#: A group keeps counts for only this many sources, the most recently used.
_SOURCES_MAX: Final = 32
_TIDY_EVERY_MS: Final = 60_000

#: The topic that wakes blocking reads of the timeline when an entry is added.
TOPIC: Final = feed_topic("timeline")

#: The index of a command, and the number of an entry within it.
Position = tuple[Unsigned, Annotated[int, Bound(ge=0, le=(1 << 32) - 1)]]

#: Something whose changes are counted, such as a key or a folder: `(name, most entries per window,
#: key prefix)`. The prefix is None except for folders.
Source = tuple[bytes, int, bytes | None]


class Entry(msgspec.Struct, gc=False, array_like=True, omit_defaults=True):
    """One change, or a summary of `count` changes since `first_ms` that describes the latest."""

    kind: TimelineKind
    action: str
    index: int = 0
    sequence: int = 0
    time_ms: int = 0
    author: Author | None = None
    key: bytes = b""
    is_prefix: bool = False  # whether the entry covers all keys that start with `key`
    count: int = 0
    first_ms: int = 0
    reason: str = ""
    node: str = ""
    service: str = ""
    service_id: str = ""
    name: str = ""
    check_id: str = ""
    previous: str = ""
    output: str = ""

    @property
    def position(self) -> Position:
        return self.index, self.sequence


class Fold(msgspec.Struct, array_like=True):
    """Merges the changes of one busy key, folder or check into a single timeline entry.

    `entry` is None until the first change in the current window.
    """

    opened_ms: int
    limit: int
    entry: Entry | None = None


class Lane(msgspec.Struct, array_like=True):
    count: int = 0
    #: No entry of the lane lies before this position. Scans begin here, to skip deleted rows.
    start: bytes = b""


class Lanes(msgspec.Struct, array_like=True):
    by_name: dict[str, Lane] = {}
    tidied_ms: int = 0


class _Activity(msgspec.Struct, array_like=True):
    checksum: int  # the CRC-32 of the group's name, to detect collisions
    began_ms: int  # the start of the current window
    count: int  # entries since the last pause
    #: The number of entries in this window, by the checksum of their source. The most recently used
    #: source is last.
    by_source: dict[int, int] = {}


_ENTRIES: Final = STATE + encode_parts("timeline")
_FOLDS: Final = STATE + encode_parts("timeline-folds")
_RATES: Final = STATE + encode_parts("timeline-rates")
_LANES: Final = Table("timeline-lanes", Lanes)
_LANES_KEY: Final = _LANES.key("all")

_pack_position = struct.Struct(">QI").pack
_encode = msgspec.msgpack.Encoder().encode
_decode_entry = msgspec.msgpack.Decoder(Entry).decode
_decode_fold = msgspec.msgpack.Decoder(Fold).decode
_decode_activity = msgspec.msgpack.Decoder(_Activity).decode


def _read_entry(entry: Entry | None) -> int:
    if entry is not None and not 0 <= entry.sequence < 1 << 32:
        raise ValueError("the sequence number is out of range")
    return entry.index if entry else 0


def _read_activity(key: bytes, value: bytes) -> int:
    _decode_activity(value)
    return 0


PLAIN_ROWS: Final = PlainRows(
    {
        _ENTRIES: lambda key, value: _read_entry(_decode_entry(value)),
        _FOLDS: lambda key, value: _read_entry(_decode_fold(value).entry),
        _RATES: _read_activity,
    }
)


def kind_topic(kind: str) -> Topic:
    return feed_topic(f"timeline.{kind}")


def _lane_prefix(name: str) -> bytes:
    return b"%b%b\0\0" % (_ENTRIES, name.encode())


def _lanes(reader: Reader) -> Lanes:
    return _LANES.get(reader, "all") or Lanes()


def _folds(reader: Reader) -> dict[bytes, Fold]:
    return {name: _decode_fold(raw) for name, raw in rows_under(reader, _FOLDS)}


def runs(
    reader: Reader,
    has_kind: Callable[[str], bool],
    after: Position,
    before: Position,
    *,
    reverse: bool,
) -> Iterator[Iterator[Entry]]:
    """Yield several sorted iterators, which together have the entries between two positions.

    The caller merges them. It must also filter them, since `has_kind` only skips whole lanes.
    """
    folded = (fold.entry for fold in _folds(reader).values() if fold.entry)
    between = (entry for entry in folded if after < entry.position < before)
    yield iter(sorted(between, key=lambda entry: entry.position, reverse=reverse))
    for name, lane in _lanes(reader).by_name.items():
        prefix = _lane_prefix(name)
        start = max(lane.start, _pack_position(*after) + b"\0")
        stop = _pack_position(*before)
        if start < stop and (name == BUSY or has_kind(name.removesuffix(FREQUENT))):
            rows = reader.scan(prefix + start, prefix + stop, reverse=reverse)
            yield (_decode_entry(raw) for _, raw in rows)


@dataclass(slots=True)
class Writer:
    """Adds entries to the timeline. `Transaction.decoded` caches it between commands."""

    lanes: Lanes
    folds: dict[bytes, Fold]
    #: The folds that the current command has grown, until `save_grown` stores them.
    _grown: dict[bytes, Fold] = field(default_factory=dict)

    @classmethod
    def of(cls, tx: Transaction) -> Writer:
        """Return the cached writer. Once a minute, also store the merged entries that are due."""
        writer: Writer | None = tx.decoded.get(_ENTRIES)
        if writer is None:
            writer = tx.decoded[_ENTRIES] = cls(_lanes(tx), _folds(tx))
        # The clocks of leaders differ, so only the distance between two times counts.
        if abs(tx.now_ms - writer.lanes.tidied_ms) >= _TIDY_EVERY_MS:
            writer._tidy(tx)
        return writer

    def grow(self, tx: Transaction, sources: Sequence[Source], action: str, sequence: int) -> bool:
        """Merge a change into an existing entry of a busy source. Return False if there is none.

        This is a fast path for `add`, for a change that differs from the previous change only in
        its action, sequence and reason. Call `save_grown` after the last change of the command.
        """
        if not (busy := self._folded(sources)):
            return False
        fold = self.folds[name := busy[0]]
        if (entry := fold.entry) is None:
            return False
        if _is_news(entry, action, tx.now_ms):
            tx.touch(TOPIC, kind_topic(entry.kind))
        entry.index = tx.index
        entry.sequence = sequence
        entry.time_ms = tx.now_ms
        entry.action = action
        entry.count += 1
        self._grown[name] = fold
        return True

    def save_grown(self, tx: Transaction, reason: str) -> None:
        """Store each entry that the command has grown, with the command's reason."""
        for name, fold in self._grown.items():
            assert fold.entry is not None, "only an existing entry grows"
            fold.entry.reason = reason
            tx.put(_FOLDS + name, _encode(fold))
        self._grown.clear()

    def add(self, tx: Transaction, entry: Entry, group: bytes, sources: Sequence[Source]) -> None:
        """Store an entry, or merge it into a summary if one of its `sources` changes too often.

        `sources` is ordered from narrow to wide, such as a key and then its folders. An entry
        without sources is never merged.
        """
        if busy := self._folded(sources):
            return self._fold(tx, entry, *busy)
        busy, is_frequent = _count(tx, group, sources)
        if busy and len(self.folds) < FOLDS_MAX:
            return self._fold(tx, entry, *busy)
        return self._append(tx, entry.kind + FREQUENT if is_frequent else entry.kind, entry)

    def add_frequent(self, tx: Transaction, entry: Entry) -> None:
        """Store a routine entry among the frequent entries, where it cannot evict rare entries."""
        self._append(tx, entry.kind + FREQUENT, entry)

    def _folded(self, sources: Sequence[Source]) -> Source | None:
        for source in sources:
            if source[0] in self.folds:
                return source
        return None

    def _fold(
        self, tx: Transaction, entry: Entry, name: bytes, limit: int, prefix: bytes | None
    ) -> None:
        fold = self.folds.setdefault(name, Fold(tx.now_ms, limit))
        last, fold.entry = fold.entry, entry
        if last is None or _is_news(last, entry.action, tx.now_ms):
            tx.touch(TOPIC, kind_topic(entry.kind))
        entry.count, entry.first_ms = (last.count + 1, last.first_ms) if last else (1, tx.now_ms)
        if prefix is not None:
            entry.key = prefix
            entry.is_prefix = True
        tx.put(_FOLDS + name, _encode(fold))

    def _append(self, tx: Transaction, name: str, entry: Entry) -> None:
        position = _pack_position(entry.index, entry.sequence)
        if (lane := self.lanes.by_name.get(name)) is None:
            lane = self.lanes.by_name[name] = Lane()
        tx.put(_lane_prefix(name) + position, _encode(entry))
        tx.touch(TOPIC, kind_topic(entry.kind))
        lane.count, lane.start = lane.count + 1, min(lane.start, position)
        if lane.count >= BUDGETS.get(name, _BUDGET) + TRIMMED_AT_ONCE:
            if name == entry.kind:
                _trim_fairly(tx, name, lane)
            else:
                _trim(tx, name, lane)
        tx.put(_LANES_KEY, _encode(self.lanes))

    def _tidy(self, tx: Transaction) -> None:
        for name, fold in sorted(self.folds.items()):
            if abs(tx.now_ms - fold.opened_ms) >= WINDOW_MS:
                self._close(tx, name, fold)
        self.lanes.tidied_ms = tx.now_ms
        tx.put(_LANES_KEY, _encode(self.lanes))

    def _close(self, tx: Transaction, name: bytes, fold: Fold) -> None:
        """Store a merged entry when its window ends. Start the next if its source is still busy."""
        if (entry := fold.entry) is not None:
            self._append(tx, BUSY, entry)
        if entry and entry.count > fold.limit and abs(tx.now_ms - entry.time_ms) < WINDOW_MS:
            self.folds[name] = Fold(tx.now_ms, fold.limit)
            tx.put(_FOLDS + name, _encode(self.folds[name]))
        else:
            del self.folds[name]
            tx.delete(_FOLDS + name)


def _is_news(last: Entry, action: str, now_ms: int) -> bool:
    """Whether merging a change into the entry `last` should wake blocking reads.

    Repeated writes of a key wake them at most once a second.
    """
    return last.kind != "key" or last.action != action or last.time_ms // 1000 != now_ms // 1000


def _count(tx: Transaction, group: bytes, sources: Sequence[Source]) -> tuple[Source | None, bool]:
    """Count a new entry for its group and sources.

    Returns the first source that is over its limit, if any, and whether the entry is frequent.
    """
    checksum = zlib.crc32(group)
    key = b"%b%x" % (_RATES, checksum % _RATE_SLOTS)
    activity = _current_activity(tx.get(key), checksum, tx.now_ms)
    activity.count += 1
    counts = activity.by_source
    busy = None
    is_frequent = activity.count > GROUP_RARE_MAX
    for source in sources:
        name = zlib.crc32(source[0])
        count = counts[name] = counts.pop(name, 0) + 1
        if count > source[1]:
            busy = source
            is_frequent = True
            break
        is_frequent |= count > SOURCE_RARE_MAX and source is sources[0]
    while len(counts) > _SOURCES_MAX:
        del counts[next(iter(counts))]
    tx.put(key, _encode(activity))
    return busy, is_frequent


def _current_activity(raw: bytes | None, checksum: int, now_ms: int) -> _Activity:
    """Decode a group's counters, and advance them to the current window.

    They start over if a whole window has passed without entries.
    """
    known = None if raw is None else _decode_activity(raw)
    if known is None or known.checksum != checksum or abs(now_ms - known.began_ms) >= 2 * WINDOW_MS:
        return _Activity(checksum, now_ms, 0)
    if abs(now_ms - known.began_ms) < WINDOW_MS:
        return known
    # Carry over enough of each count that a frequent source stays frequent, but not so much that it
    # starts the new window over its limit.
    carried = {name: min(count, SOURCE_RARE_MAX) for name, count in known.by_source.items()}
    return _Activity(checksum, now_ms, known.count, carried)


def _trim_fairly(tx: Transaction, name: str, lane: Lane) -> None:
    """Remove the oldest entries of the authors (tokens, or else addresses) that have the most.

    This reads the whole lane, so it removes many entries at a time.
    """
    prefix = _lane_prefix(name)
    by_author: defaultdict[str, list[bytes]] = defaultdict(list)
    for key, raw in tx.scan(prefix + lane.start, prefix_stop(prefix)):
        author = _decode_entry(raw).author
        by_author[(author.accessor_id or author.address) if author else ""].append(key)
    # Rank each entry by how many newer entries its author has, the most first.
    ranked = sorted(pair for keys in by_author.values() for pair in enumerate(keys, -len(keys)))
    count = max(TRIMMED_AT_ONCE, len(ranked) // _TRIMMED_PART)
    for _, key in ranked[:count]:
        tx.delete(key)
    left = [key for _, key in ranked[count:]]
    lane.count, lane.start = len(left), min(left, default=prefix)[len(prefix) :]


def _trim(tx: Transaction, name: str, lane: Lane) -> None:
    prefix = _lane_prefix(name)
    for key, _ in tx.scan(prefix + lane.start, prefix_stop(prefix), limit=TRIMMED_AT_ONCE):
        tx.delete(key)
        lane.start, lane.count = key[len(prefix) :], lane.count - 1

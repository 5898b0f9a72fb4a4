"""A server's Raft state on disk: identity, vote, log, and the position where the log begins.

Everything lives under `registry.storage.keys.RAFT`, in the same store as the replicated state:

    r i         identity    ids of server and cluster; written once, before the first vote
    r h         hard state  term and vote
    r b         base        index, term and configuration that the log begins *after*
    r l <u64>   log entry   big-endian index, so key order is index order
    r p         pending     a snapshot whose installation has begun and not ended
    r r         recovery    name of the operator's last recovery order that was executed, if any
    r o         origin      birth time of the directory, to detect copies; rules for a copy's votes
    r e         notes       what this server has found out about its log engine

Every value is framed as `crc32 | payload`. Log and state share one store, and therefore one
write-ahead log. This gives two guarantees for free (see `docs/contributors/architecture.md`):

* The state at `applied_index` never survives a crash without the entries that produced it: its
  batch is written after theirs, and a store never shows a batch without all earlier ones.
* Cutting the log needs no snapshot file first. The rule "the snapshot is durable before the log is
  cut" (R-51) holds because the state *is* the snapshot and the cut is written after it. A snapshot
  file is written only when a peer needs one (`registry.raft.shell.snapshots`).

The store handles a torn tail: after a crash, an unsynced batch is there completely or not at all.
So any inconsistency found here is corruption, and the server refuses to start (R-6, R-9).
"""

import struct
import zlib
from array import array
from collections.abc import Iterable, Sequence

import msgspec

from registry.errors import Corrupt, LocalProtocolError, StorageError
from registry.raft.membership import decode_configuration, encode_configuration
from registry.raft.messages import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    LogGeneration,
    LogPosition,
    SnapshotMeta,
)
from registry.storage.keys import RAFT, decode_u64, encode_u64
from registry.storage.store import Batch, Reader, Store, prefix_stop

_IDENTITY = RAFT + b"i"
_HARD_STATE = RAFT + b"h"
_BASE = RAFT + b"b"
_PENDING = RAFT + b"p"
_RECOVERY = RAFT + b"r"
_RECOVERED_IDS = RAFT + b"c"  # the cluster ids before and after the last manual recovery
_RECOVERED_TERM = RAFT + b"t"  # the term that the last manual recovery began
_ORIGIN = RAFT + b"o"
_ENGINE_NOTES = RAFT + b"e"
_LOG = RAFT + b"l"
_LOG_STOP = prefix_stop(_LOG)


_HEADER = struct.Struct(">QB")  # term, kind
_CRC_BYTES = 4
_CONFIGURATION = EntryKind.CONFIGURATION

#: Size of the recent entries kept decoded in memory, so that a leader does not read back what it
#: has just written. Followers that are further behind are served from the store.
WINDOW_BYTES_DEFAULT = 8 << 20

#: Memory that a cached entry needs besides its data.
_ENTRY_OVERHEAD_BYTES = 120


class ServerIdentity(msgspec.Struct, frozen=True, array_like=True):
    """The ids of this server and its cluster. A server that loses its disk loses both (R-10)."""

    server_id: str
    cluster_id: str = ""


class TrustedStart(msgspec.Struct, frozen=True, array_like=True):
    """Recorded at startup, so that a later start can tell whether the directory is a copy.

    `born_at` is the data directory's creation time (see `registry.storage.birth_time`), 0 if
    unknown. This server votes only for candidates whose log reaches `vote_floor`
    (`RaftCore.resume`).
    """

    born_at: int = 0
    vote_floor: LogPosition = LogPosition()


class LeftLog(msgspec.Struct, frozen=True):
    """Identifies the log in an engine that the cluster used before a manual recovery moved it to
    Raft. `index` is our last index in that log."""

    log_generation: LogGeneration = msgspec.field(name="segment")
    cluster_id: str
    index: int


class Owner(msgspec.Struct, frozen=True):
    """Records a cluster's takeover of an engine's log. The engine stores the latest as JSON."""

    cluster_id: str
    term: int  # all later leaders have higher terms
    successors: tuple[str, ...] = ()  # the ids of the new servers that took over
    is_abandoned: bool = False  # the cluster has continued on Raft, after a manual recovery
    id: str = ""  # random, because a restored database may repeat a term
    earlier: tuple[str, ...] = ()  # the ids of the takeovers before this one


class EngineNotes(msgspec.Struct, frozen=True):
    """A server's findings about one log in an engine; see `registry.raft.shell.engine.history`.

    The *engine generation* rises with each failover of the engine's database.
    """

    log_name: str = ""
    highest_generation: int = 0
    matched_generation: int = 0  # the last generation in which the engine had all our entries
    is_diverged: bool = False
    # Whether this data directory, or its original if it is a copy, has ever used the log.
    was_bound: bool = False
    # Set after a manual recovery, until the old log is marked as abandoned.
    left_log: LeftLog | None = None
    owner: Owner | None = None  # the last takeover that this server has seen
    is_replaced: bool = False  # whether that takeover has replaced this server


#: The snapshot id that marks a log which starts at a manual recovery.
RECOVERED = "recovered"

_EMPTY_BASE = SnapshotMeta(id="", index=0, term=0, configuration=Configuration())


class DiskLog:
    """One server's log as written, synced or not; implements `LogReader`.

    Invariant: entries `first_index() .. last_index()` are complete, terms never decrease, and
    `first_index() == snapshot_meta().index + 1` (1 if the log was never cut). Only the event loop's
    thread writes. `save`, `compact` and `finish_install` each write one atomic batch, which is
    durable after the store's next `sync`; the driver calls that.
    """

    def __init__(self, store: Store, *, window_bytes: int = WINDOW_BYTES_DEFAULT) -> None:
        """Load and verify the Raft state in `store`. Raises `Corrupt` if it is inconsistent."""
        self._store = store
        self._window_bytes_max = window_bytes
        self.identity = _read(store, _IDENTITY, ServerIdentity)
        self.hard_state = _read(store, _HARD_STATE, HardState) or HardState()
        self.pending_install = _read(store, _PENDING, SnapshotMeta)
        #: Name of the last recovery order that `recover` executed; "" for none.
        self.recovery = _read(store, _RECOVERY, str) or ""
        self.origin = _read(store, _ORIGIN, TrustedStart) or TrustedStart()
        self._engine_notes = _read(store, _ENGINE_NOTES, EngineNotes) or EngineNotes()
        self._base = _read(store, _BASE, SnapshotMeta) or _EMPTY_BASE
        # The term and size of every entry, at about 12 bytes each. They are kept in memory, so that
        # term lookups and compaction need not read the store.
        self._terms = array("Q")
        self._sizes = array("I")
        self._bytes = 0
        #: The total size of all entries loaded or appended since the start. It never falls.
        self.bytes_written = 0
        self._configurations: list[Configuration] = []  # the configurations in the log, ascending
        self._window: list[Entry] = []
        self._window_bytes = 0
        self._recover()

    def _recover(self) -> None:
        previous = self._base.term
        for key, value in self._store.scan(_LOG, _LOG_STOP):
            entry = _decode_entry(key, value)
            if entry.index != self.last_index() + 1:
                raise Corrupt(
                    f"the Raft log has a gap: entry {self.last_index() + 1} is missing, "
                    f"{entry.index} follows; empty the data directory, so that this server joins "
                    "as a new one, or restore a backup"
                )
            if entry.term < previous:
                raise Corrupt(f"the Raft log goes back to term {entry.term} at {entry.index}")
            previous = entry.term
            self._remember((entry,))
        if self._terms and self.hard_state.term < self._terms[-1]:
            raise Corrupt(
                f"the Raft log holds entries of term {self._terms[-1]}, but the term on disk is "
                f"{self.hard_state.term}"
            )

    # -- reading (the core's LogReader) ------------------------------------------------------

    def first_index(self) -> int:
        return self._base.index + 1

    def last_index(self) -> int:
        return self._base.index + len(self._terms)

    def term(self, index: int) -> int | None:
        """The term of an entry in the log or of the last compacted entry; None for others."""
        if index == self._base.index:
            return self._base.term
        if self._base.index < index <= self.last_index():
            return self._terms[index - self._base.index - 1]
        return None

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """Entries with `low <= index < high`, cut off at `max_bytes` of data, but at least one.

        Raises `LocalProtocolError` if the log lacks part of the range, and `Corrupt` if the stored
        bytes differ from those written.
        """
        if low >= high:
            return []
        if low < self.first_index() or high > self.last_index() + 1:
            raise LocalProtocolError(
                f"asked for entries {low}..{high - 1}, the log holds "
                f"{self.first_index()}..{self.last_index()}"
            )
        high = self._cut_by_bytes(low, high, max_bytes)
        window_first = self.last_index() + 1 - len(self._window)
        if low >= window_first:
            return self._window[low - window_first : high - window_first]
        return self._read_back(low, high)

    def snapshot_meta(self) -> SnapshotMeta | None:
        """The snapshot position just before the first entry; None if the log begins at index 1."""
        return self._base if self._base.index else None

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in the log, committed or not (R-40), else the snapshot's."""
        return self._configurations[-1] if self._configurations else self._base.configuration

    @property
    def log_generation(self) -> LogGeneration:
        """The generation of the stored entries. There is only one: a migration drops the rest."""
        return self._base.configuration.log_generation

    @property
    def engine_notes(self) -> EngineNotes:
        """What this server has recorded about the engine's log of the current log generation."""
        name = self.log_generation.name
        return self._engine_notes if self._engine_notes.log_name == name else EngineNotes(name)

    @property
    def is_founding(self) -> bool:
        """Whether this is a new cluster that is to use a log engine, but has no log there yet."""
        return not self.log_generation.number and bool(
            self.configuration_at(1).log_generation.engine
        )

    def configuration_at(self, index: int) -> Configuration:
        """The configuration in effect after the entry at `index`."""
        for configuration in reversed(self._configurations):
            if configuration.index <= index:
                return configuration
        return self._base.configuration

    @property
    def is_empty(self) -> bool:
        """Whether no Raft state was ever written here: no term, no log, no snapshot (R-55)."""
        return not (self._terms or self._base.index or self.hard_state.term or self.pending_install)

    def last_used_cluster_id(self, applied_index: int) -> str:
        """The cluster id, ignoring manual recoveries after which no entry was applied (R-60).

        An entry that a leader has only appended does not count, nor does a snapshot of the
        recovered state: the other survivors may never have got either.
        """
        present = self.identity.cluster_id if self.identity else ""
        before, after = _read(self._store, _RECOVERED_IDS, tuple[str, str]) or ("", "")
        first_term = _read(self._store, _RECOVERED_TERM, int) or 0
        if self._base.id == RECOVERED:  # version 0.13 does not store the term
            first_term = max(first_term, self._base.term + 1)
        is_unused = (self.term(applied_index) or 0) < first_term
        # The ids are outdated if version 0.12, which does not store them, has recovered since.
        return before if is_unused and after == present else present

    @property
    def bytes_held(self) -> int:
        return self._bytes

    def bytes_after(self, index: int) -> int:
        """The size of the entries after `index` that the log still holds."""
        return sum(self._sizes[max(0, index - self._base.index) :])

    def index_keeping(self, entries: int, size_bytes: int) -> int:
        """The index up to which the log can be cut, keeping the newest `entries` entries.

        Fewer are kept if they exceed `size_bytes`.
        """
        kept_bytes = 0
        kept = 0
        for size in reversed(self._sizes):
            kept_bytes += size
            if kept == entries or kept_bytes > size_bytes:
                break
            kept += 1
        return self.last_index() - kept

    # -- writing -----------------------------------------------------------------------------

    def establish(self, identity: ServerIdentity) -> None:
        """Write the identity if the store has none (R-10). Raises `StorageError` if the store
        belongs to another server."""
        if self.identity is None:
            self._write(_IDENTITY, identity)
            self.identity = identity
        elif self.identity != identity:
            raise StorageError(
                f"the data directory belongs to server {self.identity.server_id} of cluster "
                f'"{self.identity.cluster_id}", not to {identity.server_id} of '
                f'"{identity.cluster_id}"; give this server a directory of its own'
            )

    def reidentify(self, identity: ServerIdentity) -> None:
        """Change the ids of a server that has no Raft state yet (R-10). Raises `LocalProtocolError`
        otherwise."""
        self._validate_empty()
        self._write(_IDENTITY, identity)
        self.identity = identity

    def begin(self, configuration: Configuration) -> None:
        """Write the first configuration at index 1, term 1: this starts a new cluster (R-55).

        The servers are sorted, so that the entry is the same on all of them (R-58). Raises
        `LocalProtocolError` if there is Raft state already.
        """
        self._validate_empty()
        first = Configuration(
            tuple(sorted(configuration.servers, key=lambda s: s.id)),
            1,
            configuration.log_generation,
        )
        entry = Entry(1, 1, EntryKind.CONFIGURATION, encode_configuration(first))
        self.save(HardState(term=1), [entry])

    def recover(
        self,
        meta: SnapshotMeta,
        hard_state: HardState,
        identity: ServerIdentity,
        recovery: str,
        former_id: str = "",
    ) -> None:
        """Empty the log for a manual recovery (R-59), so that it continues after `meta`.

        `recovery` identifies the operator's order, so that the order is not executed twice.
        `former_id` is the cluster id from which the new id was derived.
        """
        batch = Batch()
        batch.put(_IDENTITY, _frame(identity))
        batch.put(_HARD_STATE, _frame(hard_state))
        batch.put(_RECOVERY, _frame(recovery))
        if recovery:
            batch.put(_RECOVERED_IDS, _frame((former_id, identity.cluster_id)))
            batch.put(_RECOVERED_TERM, _frame(hard_state.term))
        batch.delete(_ORIGIN)  # trust this directory even if it is a copy: the operator chose it
        self._restart_after(meta, batch)
        self.identity = identity
        self.hard_state = hard_state
        self.recovery = recovery
        self.origin = TrustedStart()

    def trust(self, origin: TrustedStart) -> None:
        """Save `origin`: from now on this directory counts as the server's own, not as a copy."""
        if origin == self.origin:
            return
        self._write(_ORIGIN, origin)
        self.origin = origin

    def note(self, notes: EngineNotes) -> None:
        if notes != self.engine_notes:
            self._write(_ENGINE_NOTES, notes)
            self._engine_notes = notes

    def _write(self, key: bytes, value: object) -> None:
        batch = Batch()
        batch.put(key, _frame(value))
        self._store.write(batch)

    def _validate_empty(self) -> None:
        if not self.is_empty:
            raise LocalProtocolError("cannot bootstrap: this server already holds Raft state")

    def save(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        """Write term and vote, and append `entries`, replacing existing ones from there on (R-8).

        Raises `LocalProtocolError` if the entries would leave a gap or start below the base.
        """
        batch = Batch()
        if hard_state is not None:
            batch.put(_HARD_STATE, _frame(hard_state))
        if entries:
            self._validate_appendable(entries)
            # Delete conflicting entries one by one. They are few, and range deletions slow down the
            # store's reads.
            for index in range(entries[0].index, self.last_index() + 1):
                batch.delete(_key(index))
            batch.operations += map(_put_entry, entries)
        self._store.write(batch)
        # Update the memory only after the write, so that a failed write changes nothing.
        self.hard_state = hard_state or self.hard_state
        if entries:
            self._truncate(entries[0].index)
            self._remember(entries)

    def compact(self, index: int) -> SnapshotMeta:
        """Drop the entries up to `index`, which must be applied. Returns the log's new start."""
        term = self.term(index)
        if term is None or index <= self._base.index:
            raise LocalProtocolError(f"cannot compact to {index}: the log does not hold it")
        base = SnapshotMeta(f"{term}-{index}", index, term, self.configuration_at(index))
        batch = Batch()
        batch.put(_BASE, _frame(base))
        batch.delete_range(_key(self.first_index()), _key(index + 1))
        self._store.write(batch)
        self._drop_until(base)
        return base

    def begin_install(self, meta: SnapshotMeta) -> None:
        """Record that the state is about to be replaced. Until `finish_install`, a restart must
        complete the installation, because the old state may be incomplete (R-52)."""
        batch = Batch()
        batch.put(_PENDING, _frame(meta))
        self._store.write(batch)
        self.pending_install = meta

    def finish_install(self, meta: SnapshotMeta) -> None:
        """Finish installing the snapshot `meta`: empty the log, which continues after it (R-52).

        If the log already has the snapshot's last entry, the snapshot is never installed: the core
        only raises its commit index.
        """
        batch = Batch()
        batch.delete(_PENDING)
        self._restart_after(meta, batch)
        self.pending_install = None

    def _restart_after(self, meta: SnapshotMeta, batch: Batch) -> None:
        """Empty the log so that it continues after `meta`, in one atomic write with `batch`."""
        batch.put(_BASE, _frame(meta))
        if self._terms:
            batch.delete_range(_key(self.first_index()), _key(self.last_index() + 1))
        self._store.write(batch)
        self._truncate(self.first_index())
        self._base = meta

    # -- in memory ---------------------------------------------------------------------------

    def _validate_appendable(self, entries: Sequence[Entry]) -> None:
        first = entries[0].index
        if not self.first_index() <= first <= self.last_index() + 1:
            raise LocalProtocolError(
                f"cannot append at {first}: the log holds {self.first_index()}..{self.last_index()}"
            )
        for offset, entry in enumerate(entries):
            if entry.index != first + offset:
                raise LocalProtocolError(f"entries to append have a gap at {first + offset}")

    def _remember(self, entries: Sequence[Entry]) -> None:
        total = 0
        for entry in entries:
            size = len(entry.data) + _ENTRY_OVERHEAD_BYTES
            total += size
            self._terms.append(entry.term)
            self._sizes.append(size)
            if entry.kind is _CONFIGURATION:
                self._configurations.append(decode_configuration(entry))
        self._bytes += total
        self.bytes_written += total
        self._window += entries
        self._window_bytes += total
        # Let the cache exceed its limit by a sixteenth, so that it is not trimmed at every append.
        if self._window_bytes > self._window_bytes_max * 17 // 16:
            self._trim_window()

    def _trim_window(self) -> None:
        drop = 0
        while self._window_bytes > self._window_bytes_max and drop < len(self._window) - 1:
            self._window_bytes -= len(self._window[drop].data) + _ENTRY_OVERHEAD_BYTES
            drop += 1
        del self._window[:drop]

    def _truncate(self, index: int) -> None:
        """Drop entries from `index` on, in memory."""
        dropped = self.last_index() - index + 1
        if dropped <= 0:
            return
        keep = len(self._terms) - dropped
        self._bytes -= sum(self._sizes[keep:])
        del self._terms[keep:], self._sizes[keep:]
        del self._window[max(0, len(self._window) - dropped) :]
        self._window_bytes = _window_size(self._window)
        while self._configurations and self._configurations[-1].index >= index:
            self._configurations.pop()

    def _drop_until(self, base: SnapshotMeta) -> None:
        dropped = base.index - self._base.index
        self._bytes -= sum(self._sizes[:dropped])
        del self._terms[:dropped], self._sizes[:dropped]
        surplus = len(self._window) - len(self._terms)
        if surplus > 0:
            del self._window[:surplus]
            self._window_bytes = _window_size(self._window)
        self._configurations = [c for c in self._configurations if c.index > base.index]
        self._base = base

    def _cut_by_bytes(self, low: int, high: int, max_bytes: int) -> int:
        total = 0
        first = low - self._base.index - 1
        for position in range(first, first + high - low):
            total += self._sizes[position]
            if total > max_bytes and position > first:
                return low + position - first
        return high

    def _read_back(self, low: int, high: int) -> list[Entry]:
        found = [_decode_entry(*pair) for pair in self._store.scan(_key(low), _key(high))]
        if [entry.index for entry in found] != list(range(low, high)):
            raise Corrupt(f"the Raft log lost entries between {low} and {high - 1}")
        return found


def stored_identity(reader: Reader) -> ServerIdentity | None:
    """The identity of the server that owns this store; None for a blank store."""
    return _read(reader, _IDENTITY, ServerIdentity)


def holds_raft_state(store: Store) -> bool:
    """Whether this store has ever been part of a cluster."""
    # Look for one entry first, because `DiskLog` reads and verifies all of them.
    return bool(list(store.scan(_LOG, _LOG_STOP, limit=1))) or not DiskLog(store).is_empty


def bootstrap(store: Store, configuration: Configuration, identity: ServerIdentity) -> None:
    """Start a new cluster on a store that no driver uses yet, and sync; see `DiskLog.begin`."""
    log = DiskLog(store)
    if not log.is_empty:
        raise LocalProtocolError("cannot bootstrap: this server already holds Raft state")
    log.establish(identity)
    log.begin(configuration)
    store.sync()


# -- encoding --------------------------------------------------------------------------------


def _key(index: int) -> bytes:
    return _LOG + encode_u64(index)


def _put_entry(entry: Entry) -> tuple[int, bytes, bytes]:
    """The operation of a `Batch` that stores the entry."""
    header = _HEADER.pack(entry.term, entry.kind)
    # The checksum also covers the index, which is in the key, so that a misplaced record is
    # detected.
    checksum = zlib.crc32(entry.data, zlib.crc32(header, entry.index & 0xFFFFFFFF))
    value = checksum.to_bytes(_CRC_BYTES) + header + entry.data
    return Batch.PUT, _LOG + encode_u64(entry.index), value


def _decode_entry(key: bytes, value: bytes) -> Entry:
    index = decode_u64(key[len(_LOG) :])
    header = value[_CRC_BYTES : _CRC_BYTES + _HEADER.size]
    data = value[_CRC_BYTES + _HEADER.size :]
    checksum = zlib.crc32(data, zlib.crc32(header, index & 0xFFFFFFFF))
    if len(header) < _HEADER.size or int.from_bytes(value[:_CRC_BYTES], "big") != checksum:
        raise Corrupt(
            f"log entry {index} is corrupt (checksum); "
            "empty the data directory, so that this server joins as a new one, or restore a backup"
        )
    term, kind = _HEADER.unpack(header)
    return Entry(index, term, EntryKind(kind), data)


def _frame(value: object) -> bytes:
    payload = msgspec.msgpack.encode(value)
    return zlib.crc32(payload).to_bytes(_CRC_BYTES, "big") + payload


def _read[T](reader: Reader, key: bytes, kind: type[T]) -> T | None:
    raw = reader.get(key)
    if raw is None:
        return None
    payload = raw[_CRC_BYTES:]
    if zlib.crc32(payload) != int.from_bytes(raw[:_CRC_BYTES], "big"):
        raise Corrupt(f"the stored Raft {kind.__name__} is corrupt (checksum)")
    try:
        return msgspec.msgpack.decode(payload, type=kind)
    except msgspec.DecodeError as error:
        raise Corrupt(f"the stored Raft {kind.__name__} is unreadable") from error


def _window_size(entries: Iterable[Entry]) -> int:
    return sum(len(entry.data) + _ENTRY_OVERHEAD_BYTES for entry in entries)

"""The default engine: RocksDB through rocksdict, with one column family and one write-ahead log.

**Writing.** `write` appends to the log without waiting for the disk; `sync` makes everything before
it durable. In rocksdict, `write` holds the interpreter lock, even during an fsync, but `flush_wal`
releases it. So a thread can sync while the event loop continues to write (see
`docs/contributors/architecture.md`).

**Recovery (R-9).** After a power failure the unsynced end of the log may be *torn*, which is
harmless: it is cut off. Damage before the last sync has lost acknowledged data, so the store must
refuse to open. RocksDB cannot tell the two apart. Its mode *point in time* silently drops
everything after the first bad record, and *absolute consistency* refuses even a harmless tear.

So `sync` writes the sequence number that it made durable to the file `SYNCED`. That file is not
synced itself, so after a power failure its number may be some seconds old. An old number may let
recent damage pass as a tear, but never refuses a good log. Opening works like this:

    manifest and tables, read-only                           damaged: Corrupt, nothing was changed
    structure of the logs (wal.py), which must continue the tables
      │   damaged: do the batches before it reach SYNCED?    no: Corrupt, nothing was changed
      │                                                      yes: cut the log there
    absolute consistency
      │   bad checksum: does point in time, read-only, reach SYNCED?    no: Corrupt, as above
      │                                                                 yes: let it cut the log
    open

`SYNCED` is also the store's lock file (`flock`). It is locked before RocksDB takes its own lock,
because a log that another process is writing must not be cut.

**Deletion marks.** A scan's cursor gives up after `_SKIPPED_MAX` marks in a row. A second cursor
then crosses that *gap*, and its time is reported to `compaction.py`, which has the marks removed.

Only this module imports rocksdict, which raises bare `Exception`s with RocksDB's text. They are all
translated to our errors here.
"""

import logging
import math
import os
import re
import shutil
import threading
import time
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import closing
from itertools import chain, count, islice, repeat
from pathlib import Path
from typing import Any
from weakref import WeakSet

import msgspec
from rocksdict import (
    AccessType,
    BlockBasedOptions,
    BottommostLevelCompaction,
    Cache,
    CompactOptions,
    DataBlockIndexType,
    DbClosedError,
    DBCompressionType,
    DBRecoveryMode,
    IngestExternalFileOptions,
    Options,
    Rdict,
    RdictIter,
    ReadOptions,
    SstFileWriter,
    WriteBatch,
)

from registry.errors import Corrupt, DamagedStore, DiskFull, Locked, StorageError
from registry.runtime import open_files
from registry.runtime.private_files import make_private_directory
from registry.storage.compaction import Compactor
from registry.storage.format import check_format
from registry.storage.keys import STATE
from registry.storage.store import Batch, Staged, range_after
from registry.storage.wal import (
    SyncedFile,
    Tear,
    current_manifest,
    cut,
    follow_logs,
    has_recyclable_record,
    log_files,
    log_number,
    sync_directory,
)

logger = logging.getLogger("registry.storage")

_Pair = tuple[bytes, bytes]
_Range = tuple[bytes, bytes | None]

MIB = 1024 * 1024

# Cache for blocks of table files. It holds the frequently read part of a registry; other data comes
# from the kernel's page cache, a few microseconds slower. `resize_caches` changes the size.
_BLOCK_CACHE_BYTES = 64 * MIB
# Size of a memtable, and thus of a log file, before it is written out as a table. Three memtables
# limit both the memory for writes and the log that a restart must replay to 48 MiB.
_WRITE_BUFFER_BYTES = 16 * MIB
_WRITE_BUFFERS = 3
_WAL_BYTES_MAX = 64 * MIB
_OPEN_FILES_MAX = 256
# Each read after a range deletion checks all range deletions in the memtable. After this many, the
# memtable is written out as a table, in which they are indexed.
_RANGE_DELETIONS_MAX = 64

# A cursor gives up after this many deletion marks and old values in a row. A key that is often
# overwritten stays below the limit, because RocksDB seeks past its old values after eight steps.
_SKIPPED_MAX = 32
# How many gaps a snapshot remembers. One query scans only a few tables.
_GAPS_MAX = 16

# A snapshot's scan reads in batches: the pairs in the first batch, and the maximum pairs and bytes
# in later ones. Each batch costs a seek (4 µs), and each unused pair 0.4 µs. The first batch is
# small, because many callers need only a few pairs.
_FIRST_RUN_PAIRS = 8
_RUN_PAIRS_MAX = 128
_RUN_BYTES_MAX = MIB

# After this number of pairs, a scan without a limit changes to a faster iterator. The change costs
# two more seeks.
_SHORT_SCAN_PAIRS = 32

# The size limit of a staged table file. It is high because RocksDB throttles writes once it has
# twenty new tables.
_STAGED_BYTES_MAX = 256 * MIB

# Up to this total size, all tables are verified at startup. A larger store would start too slowly,
# so its damage is only found when a block is read.
_VERIFIED_BYTES_MAX = 16 * MIB

# Any directory without log files. Used as the log directory, it makes RocksDB see only the tables.
_NO_LOGS = os.path.dirname(__file__)

_STAGED_FILES = "STAGED-"

_FULL = ("No space left on device", "Disk quota exceeded", "File too large")
_LOCKED = ("lock hold by current process", "While lock file")
_DENIED = ("Permission denied", "Operation not permitted")
_DAMAGED = ("Corruption", "checksum mismatch", "No such file or directory")


def translate(error: Exception, directory: Path, suspects: str = "") -> StorageError:
    """Convert an error of rocksdict or the OS into ours, naming the place and the remedy.

    `suspects` names the files that may be damaged, in case RocksDB's error names no table.
    """
    # rocksdict raises plain `Exception`s. Other types, such as `TypeError`, are bugs of the caller.
    if type(error) is not Exception and not isinstance(error, (OSError, DbClosedError)):
        raise error
    text = " ".join(str(error).split())
    where = f"data directory {directory}"
    if isinstance(error, DbClosedError):
        return StorageError(f"{where}: the store is closed")
    if any(part in text for part in _FULL):
        return DiskFull(
            f"{where}: no room left on the device: free some space, then start again ({text})"
        )
    if isinstance(error, BlockingIOError) or any(part in text for part in _LOCKED):
        return Locked(
            f"{where}: in use by another process: stop that one, or choose another directory"
        )
    if "Read-only file system" in text:
        return StorageError(f"{where}: read-only: check the disk and mount it for writing ({text})")
    if any(part in text for part in _DENIED):
        return StorageError(
            f"{where}: cannot be read and written by this user: change its owner or permissions, "
            f"or choose another directory ({text})"
        )
    if isinstance(error, (FileExistsError, NotADirectoryError)) or "Not a directory" in text:
        return StorageError(f"{where}: not a directory: choose another one ({text})")
    if "Too many open files" in text:
        return StorageError(f"{where}: too many open files: raise the limit (ulimit -n) ({text})")
    if any(part in text for part in _DAMAGED):
        table = re.search(r"[0-9]+\.sst", text)
        files = directory / table[0] if table else suspects or f"a file in {directory}"
        return DamagedStore(files, text, directory)
    return StorageError(f"{where}: {text}")


def _options(recovery: DBRecoveryMode, cache: Cache) -> Options:
    table = BlockBasedOptions()
    table.set_block_cache(cache)
    # Keep indexes and filters outside the block cache (3 bytes per key). A filter for 800,000 keys
    # fits in none of the cache's 1 MiB shards, so every read would reload it, taking 1 ms.
    table.set_cache_index_and_filter_blocks(False)
    table.set_bloom_filter(10, False)
    table.set_data_block_index_type(DataBlockIndexType.binary_and_hash())
    table.set_format_version(5)

    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_wal_recovery_mode(recovery)
    options.set_block_based_table_factory(table)
    # Do not compress the two newest levels: most of their data is soon deleted or overwritten.
    # Compressing it at each merge would double the cost of a large write.
    options.set_compression_per_level(
        [DBCompressionType.none(), DBCompressionType.none(), DBCompressionType.lz4()]
    )
    options.set_write_buffer_size(_WRITE_BUFFER_BYTES)
    options.set_max_write_buffer_number(_WRITE_BUFFERS)
    options.set_max_total_wal_size(_WAL_BYTES_MAX)
    # A filter for the memtable's keys, about 10 bits each. Reads of older keys skip the memtable,
    # which saves a third of their time.
    options.set_memtable_whole_key_filtering(True)
    options.set_memtable_prefix_bloom_ratio(0.01)
    options.set_max_manifest_file_size(16 * MIB)
    options.set_max_open_files(min(_OPEN_FILES_MAX, open_files.reserve() // 4))
    options.set_max_background_jobs(2)
    # Delete files in the background instead of in the thread that drops an iterator.
    options.set_avoid_unnecessary_blocking_io(True)
    # Do not read a block of every table at opening, for statistics that are not used.
    options.set_skip_stats_update_on_db_open(True)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    options.set_keep_log_file_num(2)
    options.set_max_log_file_size(MIB)
    return options


def _finish_table(writer: Any, path: Path) -> None:
    """Finish a new table file, then read it once: RocksDB has evicted it from the page cache.

    Otherwise each read of a newly installed state waits for the disk (1 ms instead of 15 µs), and
    the server falls behind again.
    """
    with path.open("rb", buffering=0) as file:
        # Sync most of the file now, because the sync inside `finish` blocks all threads.
        os.fsync(file.fileno())
        writer.finish()
        while file.read(MIB):
            pass


def _prepare(directory: Path, *, read_only: bool) -> None:
    """Create the directory if needed. Reports simple problems before RocksDB opens it."""
    if read_only:
        if not (directory / "CURRENT").exists():
            raise StorageError(f"data directory {directory}: holds no store")
        return
    is_new = not directory.is_dir()
    make_private_directory(directory)
    if is_new:
        sync_directory(directory.parent)
    if not os.access(directory, os.R_OK | os.W_OK | os.X_OK):
        raise PermissionError(13, "Permission denied")


class _Opening(msgspec.Struct, frozen=True):
    """One attempt to open a directory, with the recovery described at the top of this file."""

    directory: Path
    synced: int | None
    cache: Cache
    read_only: bool

    def run(self) -> Rdict:
        """Open the database. Raises rocksdict's errors, or ours."""
        logs = [] if self._is_new() else self._checked_logs()
        try:
            database = self._opened(DBRecoveryMode.absolute_consistency(), read_only=self.read_only)
        except Exception as error:
            translated = translate(error, self.directory, _either(logs))
            if not isinstance(translated, Corrupt):
                raise
            reached = self._last_readable()
            if self.synced is None or reached < self.synced:
                raise translated from error
            self._log_cut(reached)
            return self._opened(DBRecoveryMode.point_in_time(), read_only=self.read_only)
        reached = database.latest_sequence_number()
        if self.synced is not None and reached < self.synced:
            database.close()
            raise self._corrupt(reached, logs)
        return database

    def _is_new(self) -> bool:
        names = os.listdir(self.directory)
        return not self.synced and not any(name.endswith((".log", ".sst")) for name in names)

    def _checked_logs(self) -> list[Path]:
        """Return the logs that are still needed, after cutting off a torn end. Raises on damage.

        Call this before opening for writing, because RocksDB then deletes the files that it does
        not know.
        """
        manifest = current_manifest(self.directory)
        in_tables, oldest_log, tables = self._read_tables(manifest)
        logs = [path for path in log_files(self.directory) if log_number(path) >= oldest_log]
        # If the manifest lacks some table files, the manifest itself may be truncated.
        suspects = [manifest] if set(self.directory.glob("*.sst")) - tables else []
        end = follow_logs(logs, in_tables)
        reached = end.reached if isinstance(end, Tear) else end
        suspects += logs
        if reached == in_tables:
            suspects.append(self.directory / "*.log")  # a whole log file may be missing
        if isinstance(end, Tear):
            self._cut(end, logs, suspects)
        elif reached < (self.synced or 0):
            raise self._corrupt(reached, suspects)
        return logs

    def _read_tables(self, manifest: Path) -> tuple[int, int, set[Path]]:
        """Return the tables' last sequence number, the oldest needed log, and the table files."""
        recovery = DBRecoveryMode.point_in_time()
        try:
            with closing(self._opened(recovery, read_only=True, logs=_NO_LOGS)) as database:
                tables = database.live_files()
                if sum(table["size"] for table in tables) <= _VERIFIED_BYTES_MAX:
                    _read_every_block(database)
                return (
                    database.latest_sequence_number(),
                    database.property_int_value("rocksdb.min-log-number-to-keep") or 0,
                    {self.directory / table["name"].lstrip("/") for table in tables},
                )
        except Exception as error:
            suspects = _either([manifest, self.directory / "*.sst"])
            raise translate(error, self.directory, suspects) from error

    def _cut(self, tear: Tear, logs: list[Path], suspects: list[Path]) -> None:
        if self.read_only:
            raise StorageError(
                f"data directory {self.directory}: the log ends within a record: try again, or "
                "start the agent on it once"
            )
        reached = tear.reached
        # `tear.reached` comes from headers whose checksums were not verified, so ask RocksDB too.
        if not any(map(has_recyclable_record, logs)):
            reached = min(reached, self._last_readable())
        if self.synced is None or reached < self.synced:
            raise self._corrupt(reached, suspects)
        self._log_cut(reached)
        cut(tear)

    def _last_readable(self) -> int:
        """The last sequence number before the first wrong checksum."""
        with closing(self._opened(DBRecoveryMode.point_in_time(), read_only=True)) as database:
            return database.latest_sequence_number()

    def _opened(self, recovery: DBRecoveryMode, *, read_only: bool, logs: str = "") -> Rdict:
        access = AccessType.read_only(False) if read_only else AccessType.read_write()
        options = _options(recovery, self.cache)
        if logs:
            options.set_wal_dir(logs)
        # Unless the column family is named, rocksdict reopens it with the options of the last run
        # and a cache of 8 MiB.
        return Rdict(str(self.directory), options, {"default": options}, access_type=access)

    def _corrupt(self, reached: int, suspects: list[Path]) -> Corrupt:
        known = "an unknown position" if self.synced is None else str(self.synced)
        reason = f"the log ends at {reached} but was synced up to {known}"
        return DamagedStore(_either(suspects), reason, self.directory)

    def _log_cut(self, reached: int) -> None:
        text = "cutting off a torn end of the log that was never synced dir=%s sequence=%d"
        logger.warning(text, self.directory, reached)


def _either(paths: Iterable[Path]) -> str:
    return " or ".join(map(str, paths))


def _read_every_block(database: Rdict) -> None:
    """Raise rocksdict's error if a block has a wrong checksum."""
    options = ReadOptions()
    options.fill_cache(False)  # type: ignore[call-arg]  # its stub lacks the argument
    # `keys` is fast, but ends silently at a damaged block. So continue from its last key with a
    # cursor, which does report damage.
    last = deque(database.keys(read_opt=options), maxlen=1)
    cursor = database.iter(options)
    cursor.seek(last[0] if last else b"")
    while cursor.valid():
        cursor.next()
    cursor.status()


def _seek(cursor: RdictIter, start: bytes, stop: bytes | None, reverse: bool) -> None:
    if not reverse:
        cursor.seek(start)
    elif stop is None:
        cursor.seek_to_last()
    else:
        cursor.seek_for_prev(stop)
        if cursor.valid() and cursor.key() == stop:
            cursor.prev()


def _read_options(stop: bytes | None, *, gives_up: bool) -> ReadOptions:
    """Return the options of a cursor. The caller must keep `stop` alive while it uses the cursor.

    There is no lower bound: rocksdict 0.3.29 confuses `set_iterate_lower_bound` with the upper one.
    """
    options = ReadOptions()
    if stop is not None:
        options.set_iterate_upper_bound(stop)
    if gives_up:
        options.set_max_skippable_internal_keys(_SKIPPED_MAX)
    return options


def _gave_up(cursor: RdictIter) -> bool:
    """Whether an invalid cursor is in a gap, rather than at the end. Raises rocksdict's errors."""
    try:
        cursor.status()
    except Exception as error:
        if "Too many internal keys skipped" in str(error):
            return True
        raise
    return False


def _cross_gap(
    cursor: RdictIter, start: bytes, stop: bytes | None, reverse: bool, compactor: Compactor
) -> _Pair | None:
    """Seek with a cursor that never gives up, report the time, and return the pair found."""
    started_s = time.thread_time()
    _seek(cursor, start, stop, reverse)
    compactor.add_waste(time.thread_time() - started_s)
    cursor.status()
    return (cursor.key(), cursor.value()) if cursor.valid() else None


def _marks_in_tables(database: Rdict) -> int:
    """Count the deletion marks. `live_files` has no counts for the tables of an earlier run."""
    properties = database.property_value("rocksdb.aggregated-table-properties") or ""
    found = re.search(r"# deletions=([0-9]+)", properties)
    return int(found[1]) if found else 0


class _Files:
    """The tables and memtables of a database. Contract: `compaction.Compactable`."""

    def __init__(self, directory: Path, database: Rdict) -> None:
        self._directory = directory
        self._database = database
        self._has_warned = False

    def size_bytes(self) -> int:
        names = ("rocksdb.live-sst-files-size", "rocksdb.cur-size-all-mem-tables")
        return sum(self._database.property_int_value(name) or 0 for name in names)

    def compact(self) -> None:
        # Old and new tables exist together for a moment, and a full disk would stop the server.
        needed_bytes = 2 * self.size_bytes()
        if shutil.disk_usage(self._directory).free < needed_bytes:
            if not self._has_warned:
                logger.warning(
                    "the disk is too full to compact the store, so deleted keys may slow down "
                    "reads: keep %d MiB free dir=%s",
                    math.ceil(needed_bytes / MIB),
                    self._directory,
                )
            self._has_warned = True
            return
        self._has_warned = False
        options = CompactOptions()
        options.set_exclusive_manual_compaction(False)
        # Without this, RocksDB may move a table to the last level with all its marks.
        options.set_bottommost_level_compaction(BottommostLevelCompaction.force_optimized())
        # This call reports no errors. RocksDB fails the next write instead.
        self._database.compact_range(None, None, options)

    def flush(self) -> None:
        self._database.flush(wait=False)

    def abort(self) -> None:
        self._database.cancel_all_background(False)


class RocksSnapshot:
    """A consistent view. Closing it lets RocksDB delete the old versions that only this view needs.

    In rocksdict 0.3.29, `get` on a snapshot returns the old values, but its iterators return the
    current ones. A database cursor, however, always shows the data as of its creation. So this
    class has both a snapshot and a cursor, created together. All scans share the cursor and read
    their pairs from it in runs, so scans can be interleaved, also between threads.

    A shared cursor has no bounds, so many scans of one query can run into the same gap after their
    table. The snapshot remembers the gaps that it has crossed, and ends such scans at once.
    """

    def __init__(self, directory: Path, database: Rdict, compactor: Compactor) -> None:
        self._compactor = compactor
        self._directory = directory
        self._lock = threading.Lock()
        self._values: Any = database.snapshot()
        self._cursor: RdictIter | None = database.iter(_read_options(None, gives_up=True))
        self._gap_cursor: RdictIter | None = database.iter()
        self._gaps: deque[_Range] = deque(maxlen=_GAPS_MAX)  # ranges that have no keys

    def get(self, key: bytes) -> bytes | None:
        try:
            value: bytes = self._values[key]
        except Exception as error:
            # rocksdict has no `get` on snapshots; only this text identifies a missing key.
            if str(error) == "key not found":
                return None
            if self._values is None:
                raise self._closed() from None
            raise translate(error, self._directory) from error
        return value

    def scan(
        self,
        start: bytes,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[_Pair]:
        pairs = chain.from_iterable(self._runs(start, stop, reverse))
        return pairs if limit is None else islice(pairs, max(limit, 0))

    def close(self) -> None:
        with self._lock:
            self._values = self._cursor = self._gap_cursor = None

    def _runs(self, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[list[_Pair]]:
        for pairs_max in chain([_FIRST_RUN_PAIRS], repeat(_RUN_PAIRS_MAX)):
            run, is_last = self._run(start, stop, reverse, pairs_max)
            yield run
            if is_last:
                return
            start, stop = range_after(start, stop, run[-1][0], reverse)

    def _run(
        self, start: bytes, stop: bytes | None, reverse: bool, pairs_max: int
    ) -> tuple[list[_Pair], bool]:
        """Read up to `pairs_max` pairs of a range. Also returns whether the range is exhausted."""
        with self._lock:
            cursor = self._cursor
            if cursor is None:
                raise self._closed()
            run: list[_Pair] = []
            size = 0
            try:
                _seek(cursor, start, stop, reverse)
                step = cursor.prev if reverse else cursor.next
                key_of, value_of = cursor.key, cursor.value
                while (key := key_of()) is not None:  # an invalid cursor has no key
                    if key < start if reverse else stop is not None and key >= stop:
                        return run, True
                    if not pairs_max or size >= _RUN_BYTES_MAX:
                        return run, False
                    run.append((key, value := value_of()))
                    size += len(value)
                    pairs_max -= 1
                    step()
                if not _gave_up(cursor):
                    return run, True
                # After a gap, the next run begins with the pair on its other side.
                run = run or self._after_gap(start, stop, reverse)
            except Exception as error:
                raise translate(error, self._directory) from error
            return run, not run

    def _after_gap(self, start: bytes, stop: bytes | None, reverse: bool) -> list[_Pair]:
        """Return a list with the first pair of a scan that begins in a gap, or an empty list."""
        assert self._gap_cursor is not None
        for low, high in self._gaps:
            covers_stop = high is None or (stop is not None and stop <= high)
            if low <= start and covers_stop:
                return []
        pair = _cross_gap(self._gap_cursor, start, stop, reverse, self._compactor)
        if reverse:
            self._gaps.append((pair[0] + b"\x00" if pair else b"", stop))
        else:
            self._gaps.append((start, pair[0] if pair else None))
        return [pair] if pair and start <= pair[0] and (stop is None or pair[0] < stop) else []

    def _closed(self) -> StorageError:
        return StorageError(f"data directory {self._directory}: the snapshot is closed")


class _StagedTables:
    """Staged pairs as table files in the directory, which RocksDB does not use yet."""

    def __init__(self) -> None:
        self.paths: list[Path] = []

    def discard(self) -> None:
        for path in self.paths:
            path.unlink(missing_ok=True)
        self.paths.clear()


class RocksStore:
    """A store in a directory, created by `RocksStore.open`. Contract: `registry.storage.Store`."""

    def __init__(
        self, directory: Path, database: Rdict, synced: SyncedFile | None, cache: Cache
    ) -> None:
        self._cache = cache
        self.directory = directory
        self._database: Any = database  # None once closed
        self.read_only = synced is None
        self._synced = synced
        self._sync_lock = threading.Lock()
        self._flush_lock = threading.Lock()
        self._failure: StorageError | None = None
        self._range_deletions = 0
        self._snapshots: WeakSet[RocksSnapshot] = WeakSet()
        self._staged_numbers = count()
        self._compactor = Compactor(_Files(directory, database))
        if self.read_only:
            self._compactor.stop()

    @classmethod
    def open(cls, path: Path, *, read_only: bool = False) -> RocksStore:
        """Open the store in the directory `path`, which is created if needed.

        `read_only` needs no lock and changes nothing. It shows the data of a stopped agent, or of a
        running one as of now.

        Raises `Locked`, `Corrupt`, `DiskFull`, `OtherFormat`, or `StorageError` if
        the directory cannot be used at all.
        """
        synced: SyncedFile | None = None
        cache = Cache(_BLOCK_CACHE_BYTES)
        try:
            _prepare(path, read_only=read_only)
            if read_only:
                database = _Opening(path, SyncedFile.read(path), cache, read_only=True).run()
            else:
                synced = SyncedFile(path)
                for leftover in path.glob(_STAGED_FILES + "*"):
                    leftover.unlink()
                database = _Opening(path, synced.number, cache, read_only=False).run()
                synced.begin(path)
        except Exception as error:
            if synced is not None:
                synced.close()
            if isinstance(error, StorageError):
                raise
            raise translate(error, path) from error
        store = cls(path, database, synced, cache)
        try:
            check_format(store, path, stamp=not read_only)
        except StorageError:
            store.close()
            raise
        store._compactor.add_marks(_marks_in_tables(database))
        return store

    def resize_caches(self, size_bytes: int) -> None:
        """Set the size of the block cache, and shrink the memtables if it is small.

        Memtables are never enlarged, because that would slow down a restart.
        """
        self._cache.set_capacity(size_bytes)
        if (buffer_bytes := size_bytes // 4) < _WRITE_BUFFER_BYTES:
            try:
                self._open().set_options({"write_buffer_size": str(buffer_bytes)})
            except Exception as error:
                raise self._translated(error) from error

    def get(self, key: bytes) -> bytes | None:
        try:
            value: bytes | None = self._database.get(key)
        except Exception as error:
            raise self._translated(error) from error
        return value

    def scan(
        self,
        start: bytes,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[_Pair]:
        """See `Reader.scan`. An unfinished iterator keeps the directory locked after `close`."""
        pairs = self._descending(start, stop) if reverse else self._ascending(start, stop, limit)
        return pairs if limit is None else islice(pairs, max(limit, 0))

    def _ascending(self, start: bytes, stop: bytes | None, limit: int | None) -> Iterator[_Pair]:
        """Yield the pairs of a range. `limit` only tells how many the caller will take."""
        try:
            options = _read_options(stop, gives_up=True)
            cursor: RdictIter = self._open().iter(options)
            while True:
                cursor.seek(start)
                pair: _Pair | None = None
                yielded = 0
                while cursor.valid():
                    pair = cursor.key(), cursor.value()
                    yield pair
                    yielded += 1
                    if yielded == _SHORT_SCAN_PAIRS and limit is None:
                        # Switch to `items`, which is twice as fast but ends silently at a gap or a
                        # damaged block. The cursor then continues from there, and finds the reason.
                        rest = self._open().items(from_key=pair[0] + b"\x00", read_opt=options)
                        for pair in rest:
                            yield pair
                        cursor.seek(pair[0] + b"\x00")
                    else:
                        cursor.next()
                if not _gave_up(cursor):
                    return
                pair = self._after_gap(pair[0] + b"\x00" if pair else start, stop, reverse=False)
                if pair is None:
                    return
                yield pair
                start = pair[0] + b"\x00"
        except Exception as error:
            raise self._translated(error) from error

    def _descending(self, start: bytes, stop: bytes | None) -> Iterator[_Pair]:
        # A cursor has no lower bound, so a step back from the range's first key would walk over the
        # deletion marks of other tables. Find that key with a forward scan, and end there.
        first = next(self._ascending(start, stop, limit=1), None)
        if first is None:
            return
        try:
            cursor: RdictIter = self._open().iter(_read_options(stop, gives_up=True))
            below = stop
            _seek(cursor, start, below, reverse=True)
            while cursor.valid() or _gave_up(cursor):
                if cursor.valid():
                    pair = cursor.key(), cursor.value()
                else:
                    pair = self._after_gap(start, below, reverse=True) or first
                yield pair
                below = pair[0]
                if below <= first[0]:
                    return
                if cursor.valid():
                    cursor.prev()
                else:
                    _seek(cursor, start, below, reverse=True)
        except Exception as error:
            raise self._translated(error) from error

    def _after_gap(self, start: bytes, stop: bytes | None, *, reverse: bool) -> _Pair | None:
        cursor = self._open().iter(_read_options(stop, gives_up=False))
        return _cross_gap(cursor, start, stop, reverse, self._compactor)

    def write(self, batch: Batch) -> None:
        self._validate_writable()
        writes = WriteBatch(raw_mode=True)
        put = writes.put
        delete = writes.delete
        marks = 0
        deletes_state = False
        for kind, key, value in batch.operations:
            if kind == Batch.PUT:
                put(key, value)
            elif kind == Batch.DELETE:
                delete(key)
                marks += 1
            elif key < value:
                writes.delete_range(key, value)
                self._range_deletions += 1
                deletes_state |= key.startswith(STATE)
        try:
            self._open().write(writes)
            if self._range_deletions >= _RANGE_DELETIONS_MAX:
                self._range_deletions = 0
                self._database.flush(wait=False)
        except Exception as error:
            raise self._failed(error) from error
        if deletes_state:  # other ranges, such as the start of the log, are not read again
            self._clear_deleted_range()
        if marks:
            self._compactor.add_marks(marks)

    def _clear_deleted_range(self) -> None:
        """Have a deleted range's keys removed. Scans step over them, but no cursor reports that."""
        figure = self._database.property_int_value
        if figure("rocksdb.num-snapshots"):
            # The flush will keep the keys for the snapshot. At worst they fill the whole memtable.
            self._compactor.add_marks(figure("rocksdb.num-entries-active-mem-table"))
            self._compactor.add_waste(math.inf)
        self._compactor.request_flush()

    def stage(self, pairs: Iterable[_Pair]) -> Staged:
        self._validate_writable()
        staged = _StagedTables()
        try:
            self._write_tables(pairs, staged.paths)
            # Flush the memtable now, so that `replace` has little left to flush. Do not take
            # `_sync_lock`: a concurrent `sync` would have to wait for the whole flush.
            with self._flush_lock:
                self._open().flush(wait=True)
        except BaseException as error:
            staged.discard()
            if isinstance(error, StorageError) or not isinstance(error, Exception):
                raise
            raise self._translated(error) from error
        return staged

    def _write_tables(self, pairs: Iterable[_Pair], paths: list[Path]) -> None:
        """Write pairs into new table files, and append their paths to `paths`."""
        options = _options(DBRecoveryMode.absolute_consistency(), self._cache)
        writer: Any = None
        size = 0
        for key, value in pairs:
            if writer is None or size >= _STAGED_BYTES_MAX:
                if writer is not None:
                    _finish_table(writer, paths[-1])
                path = self.directory / f"{_STAGED_FILES}{next(self._staged_numbers)}"
                paths.append(path)
                writer = SstFileWriter(options=options)
                size = 0
                writer.open(str(path))
            writer[key] = value
            size += len(key) + len(value)
        if writer is not None:
            _finish_table(writer, paths[-1])

    def replace(self, before: Batch, staged: Staged) -> None:
        assert isinstance(staged, _StagedTables)
        self.write(before)
        if not staged.paths:
            return
        try:
            database = self._open()
            # Flush the memtable first, for two reasons. An added table is durable at once, so all
            # earlier writes must be durable too. It also takes a sequence number that is in no log,
            # which would look like a gap unless a new log begins here.
            database.flush(wait=True)
            self._range_deletions = 0
            options = IngestExternalFileOptions()
            options.set_move_files(True)
            database.ingest_external_file([str(path) for path in staged.paths], options)
            staged.discard()
        except Exception as error:
            raise self._failed(error) from error
        self._compactor.request_compaction()  # free the disk space of the replaced state

    def sync(self) -> None:
        # The lock lets `close` wait for a sync in another thread; otherwise it is never contended.
        with self._sync_lock:
            if self._failure is not None:
                raise self._failure
            try:
                database = self._open()
                if self._synced is None:
                    return
                sequence = database.latest_sequence_number()
                database.flush_wal(True)
                self._synced.note(sequence)
            except Exception as error:
                raise self._failed(error) from error

    def snapshot(self) -> RocksSnapshot:
        try:
            snapshot = RocksSnapshot(self.directory, self._open(), self._compactor)
        except Exception as error:
            raise self._translated(error) from error
        self._snapshots.add(snapshot)
        return snapshot

    def close(self) -> None:
        with self._flush_lock, self._sync_lock:
            if self._database is None:
                return
            database: Rdict = self._database
            self._compactor.stop()
            # An open snapshot would keep the database open and the directory locked.
            for snapshot in list(self._snapshots):
                snapshot.close()
            self._database = None
            if self._synced is not None:
                self._synced.close()
            try:
                database.close()
            except Exception as error:
                # After a failed write the log cannot be flushed now either, and that failure was
                # already reported. After an aborted compaction, the memtable stays in the log.
                is_expected = self._failure is not None or "Shutdown in progress" in str(error)
                level = logging.DEBUG if is_expected else logging.WARNING
                logger.log(
                    level, "closing the store failed dir=%s reason=%s", self.directory, error
                )

    def _validate_writable(self) -> None:
        if self._failure is not None:
            raise self._failure
        if self.read_only:
            raise StorageError(f"data directory {self.directory}: opened for reading only")

    def _failed(self, error: Exception) -> StorageError:
        """Record a failed write or sync, so that all later ones fail too.

        A later write that succeeded would leave a gap in the log (R-8).
        """
        self._failure = self._translated(error)
        return self._failure

    def _open(self) -> Any:
        if self._database is None:
            raise StorageError(f"data directory {self.directory}: the store is closed")
        return self._database

    def _translated(self, error: Exception) -> StorageError:
        if self._database is None:
            return StorageError(f"data directory {self.directory}: the store is closed")
        if isinstance(error, StorageError):
            return error
        translated = translate(error, self.directory)
        if isinstance(translated, Corrupt) and ".sst" in str(error):
            # A table is damaged. Fail the next write, which stops this server, so that another
            # server takes over.
            self._failure = translated
        return translated

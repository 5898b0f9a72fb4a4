"""The RocksDB engine: the contract, recovery of damaged directories, and errors."""

import contextlib
import inspect
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from registry.errors import Corrupt, DiskFull, Locked, StorageError
from registry.storage import Batch
from registry.storage.format import FORMAT_KEY
from registry.storage.rocks import RocksStore, translate
from registry.testing.storage import StoreContract, own, put


class TestRocksStore(StoreContract):
    engine = "registry.storage.rocks:RocksStore.open"


def content(directory: Path) -> list[tuple[bytes, bytes]]:
    with contextlib.closing(RocksStore.open(directory)) as store:
        return own(store.scan(b""))


def the_log(directory: Path) -> Path:
    (log,) = directory.glob("*.log")
    return log


def one_line_naming(error: BaseException, directory: Path) -> bool:
    return "\n" not in str(error) and str(directory) in str(error)


# -- recovery: a torn unsynced tail is cut, damage before it is refused

SYNCED = [(b"%02d" % number, b"synced") for number in range(20)]
UNSYNCED = [(b"%02d" % number, b"unsynced") for number in range(20, 23)]


@pytest.fixture(scope="module")
def crashed() -> Iterator[tuple[Path, int]]:
    """A directory after a crash, and the synced size of its log."""
    with tempfile.TemporaryDirectory() as temporary:
        live = Path(temporary, "live")
        copy = Path(temporary, "crashed")
        with contextlib.closing(RocksStore.open(live)) as store:
            for pair in SYNCED:
                put(store, pair)
            store.sync()
            size = the_log(live).stat().st_size
            for pair in UNSYNCED:
                put(store, pair)
            with contextlib.suppress(shutil.Error):  # the engine deletes an old manifest meanwhile
                shutil.copytree(live, copy)
        yield copy, size


@pytest.fixture
def victim(crashed: tuple[Path, int], tmp_path: Path) -> Path:
    return Path(shutil.copytree(crashed[0], tmp_path / "victim"))


def test_crashed_directory_opens_with_everything_in_the_log(victim: Path) -> None:
    assert content(victim) == SYNCED + UNSYNCED


def test_tail_torn_at_any_length_is_cut(crashed: tuple[Path, int], tmp_path: Path) -> None:
    source, synced = crashed
    whole = the_log(source).read_bytes()
    kept = set()
    for length in range(synced, len(whole), 3):
        victim = Path(shutil.copytree(source, tmp_path / str(length)))
        the_log(victim).write_bytes(whole[:length])
        found = content(victim)
        assert found == (SYNCED + UNSYNCED)[: len(found)], f"a gap at length {length}"
        assert len(found) >= len(SYNCED), f"a synced batch is lost at length {length}"
        kept.add(len(found))
        shutil.rmtree(victim)
    assert kept == {20, 21, 22}


def test_bad_record_in_the_tail_is_cut_with_the_intact_ones_after_it(
    crashed: tuple[Path, int], victim: Path, caplog: pytest.LogCaptureFixture
) -> None:
    log = the_log(victim)
    synced = crashed[1]
    raw = bytearray(log.read_bytes())
    raw[synced + 20] ^= 0x40
    log.write_bytes(raw)
    assert content(victim) == SYNCED
    assert "cutting off a torn end of the log" in caplog.text
    put_and_check_reopened(victim)


def put_and_check_reopened(directory: Path) -> None:
    """Data written after a cut survives the next opening, and the cut data stays away."""
    with contextlib.closing(RocksStore.open(directory)) as store:
        put(store, (b"new", b"1"))
        store.sync()
    assert content(directory) == [*SYNCED, (b"new", b"1")]


def test_damage_to_the_synced_log_is_refused_and_changes_nothing(
    crashed: tuple[Path, int], tmp_path: Path
) -> None:
    source, synced = crashed
    whole = the_log(source).read_bytes()
    for position in range(0, synced, 23):
        victim = Path(shutil.copytree(source, tmp_path / str(position)))
        raw = bytearray(whole)
        raw[position] ^= 0x04
        the_log(victim).write_bytes(raw)
        for _ in range(2):
            with pytest.raises(Corrupt, match="Move the directory") as refused:
                RocksStore.open(victim)
            assert one_line_naming(refused.value, victim)
        # Restoring the bit restores all data: the refused opening has deleted nothing.
        raw[position] ^= 0x04
        assert (victim / the_log(source).name).read_bytes()[:synced] != whole[:synced]
        (victim / the_log(source).name).write_bytes(raw)
        assert content(victim) == SYNCED + UNSYNCED


@pytest.mark.parametrize("records", [0, 5, 19])
def test_synced_log_cut_between_records_is_refused(victim: Path, records: int) -> None:
    log = the_log(victim)
    sizes = record_sizes(log.read_bytes())
    # The first record is the format version.
    log.write_bytes(log.read_bytes()[: sum(sizes[: records + 1])])
    with pytest.raises(Corrupt, match="synced up to"):
        RocksStore.open(victim)


def record_sizes(raw: bytes) -> list[int]:
    """Record sizes in a log of one block, with headers: 4 checksum, 2 length, 1 type."""
    sizes: list[int] = []
    while sum(sizes) < len(raw):
        at = sum(sizes)
        sizes.append(7 + int.from_bytes(raw[at + 4 : at + 6], "little"))
    return sizes


@pytest.mark.parametrize("damage", ["no CURRENT", "short manifest", "count of a batch"])
def test_a_refusal_names_the_file_and_deletes_nothing(tmp_path: Path, damage: str) -> None:
    live = tmp_path / "live"
    victim = tmp_path / "victim"
    with contextlib.closing(RocksStore.open(live)) as store:
        before_table = max(live.glob("MANIFEST-*")).read_bytes()
        put(store, SYNCED[0])
        store._database.flush()
        for pair in SYNCED[1:]:
            put(store, pair)
        store.sync()
        with contextlib.suppress(shutil.Error):  # the engine deletes the first log meanwhile
            shutil.copytree(live, victim)
    pattern = {"no CURRENT": "CURRENT", "short manifest": "MANIFEST-*"}.get(damage, "*.log")
    path = max(victim.glob(pattern))
    intact = path.read_bytes()
    path.unlink()
    if damage == "short manifest":
        path.write_bytes(before_table)
    elif damage == "count of a batch":
        path.write_bytes(intact[:16] + b"\1" + intact[17:])
    sizes = {each: each.stat().st_size for each in victim.iterdir()}
    with pytest.raises(Corrupt, match=str(path)):
        RocksStore.open(victim)
    assert {each: each.stat().st_size for each in victim.iterdir()} == sizes
    path.write_bytes(intact)
    assert content(victim) == SYNCED


def test_missing_log_is_refused(victim: Path) -> None:
    the_log(victim).unlink()
    with pytest.raises(Corrupt):
        RocksStore.open(victim)


def test_without_the_synced_file_a_tear_is_refused(victim: Path) -> None:
    (victim / "SYNCED").unlink()
    intact = the_log(victim).read_bytes()
    the_log(victim).write_bytes(intact[:-5])
    with pytest.raises(Corrupt):
        RocksStore.open(victim)
    the_log(victim).write_bytes(intact)
    assert content(victim) == SYNCED + UNSYNCED


@pytest.mark.parametrize("damage", ["flipped", "short", "empty"])
def test_intact_log_opens_with_a_damaged_synced_file(victim: Path, damage: str) -> None:
    mark = victim / "SYNCED"
    raw = mark.read_bytes()
    damaged = {"flipped": bytes([raw[0] ^ 1]) + raw[1:], "short": raw[:7], "empty": b""}
    mark.write_bytes(damaged[damage])
    assert content(victim) == SYNCED + UNSYNCED


@pytest.mark.parametrize("file", ["MANIFEST", "CURRENT"])
def test_damaged_manifest_is_refused(victim: Path, file: str) -> None:
    current = victim / "CURRENT"
    # An older manifest may still exist; CURRENT names the one in use.
    path = current if file == "CURRENT" else victim / current.read_text().strip()
    path.write_bytes(b"nonsense" * 4)
    with pytest.raises(Corrupt, match="Move the directory") as refused:
        RocksStore.open(victim)
    assert one_line_naming(refused.value, victim)


@pytest.mark.parametrize("of_snapshot", [False, True], ids=["store", "snapshot"])
def test_reads_and_scans_report_a_damaged_table(
    tmp_path: Path, of_snapshot: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    with contextlib.closing(RocksStore.open(tmp_path)) as store:
        put(store, *((b"%05d" % number, os.urandom(100)) for number in range(3000)))
        store._database.flush()
    (table,) = tmp_path.glob("*.sst")
    raw = bytearray(table.read_bytes())
    raw[len(raw) // 2] ^= 1
    table.write_bytes(raw)
    with pytest.raises(Corrupt, match=f"^{table} is corrupt"):
        RocksStore.open(tmp_path)
    monkeypatch.setattr("registry.storage.rocks._VERIFIED_BYTES_MAX", 0)  # as in a large store
    with contextlib.closing(RocksStore.open(tmp_path)) as store:
        reader = store.snapshot() if of_snapshot else store
        for reverse in (False, True):
            with pytest.raises(Corrupt, match=str(tmp_path)):
                list(reader.scan(b"0", reverse=reverse))
        with pytest.raises(Corrupt, match=str(tmp_path)):
            [reader.get(b"%05d" % number) for number in range(3000)]
        if not of_snapshot:
            with pytest.raises(Corrupt, match=f"^{table} is corrupt"):
                put(store, (b"k", b"v"))


# -- what cannot be opened

HOLDER = """
import sys
from pathlib import Path
from registry.storage.rocks import RocksStore
store = RocksStore.open(Path(sys.argv[1]))
print("open", flush=True)
sys.stdin.read()
"""


def test_directory_held_by_another_process_is_locked(tmp_path: Path) -> None:
    command = [sys.executable, "-c", HOLDER, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"open\n"
        with pytest.raises(Locked, match="in use by another process: stop that one") as refused:
            RocksStore.open(tmp_path)
        assert one_line_naming(refused.value, tmp_path)
        holder.communicate()
    RocksStore.open(tmp_path).close()


def test_file_in_place_of_the_directory(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text("")
    for directory in (path, path / "below"):
        with pytest.raises(StorageError, match="not a directory: choose another") as refused:
            RocksStore.open(directory)
        assert one_line_naming(refused.value, directory)
    assert path.read_text() == ""


REFUSED_BY_PERMISSION = """
import os, sys
from pathlib import Path
from registry.errors import StorageError
from registry.storage.rocks import RocksStore
if os.getuid() == 0:
    os.setgroups([]); os.setgid(65534); os.setuid(65534)
try:
    RocksStore.open(Path(sys.argv[1]))
except StorageError as error:
    print(type(error).__name__, error)
"""


@pytest.mark.parametrize(("below", "mode"), [("", 0o000), ("", 0o555), ("new/store", 0o555)])
def test_directory_without_permission(below: str, mode: int) -> None:
    with tempfile.TemporaryDirectory() as temporary:
        os.chmod(temporary, 0o755)
        closed = Path(temporary, "closed")
        closed.mkdir()
        closed.chmod(mode)
        directory = closed / below
        command = [sys.executable, "-c", REFUSED_BY_PERMISSION, str(directory)]
        answer = subprocess.run(command, capture_output=True, text=True, check=True)
        assert answer.stdout.startswith(f"StorageError data directory {directory}: cannot be read")
        assert "change its owner or permissions" in answer.stdout
        assert answer.stdout.count("\n") == 1


def test_data_without_a_format_version_is_refused(tmp_path: Path) -> None:
    with contextlib.closing(RocksStore.open(tmp_path)) as store:
        put(store, (b"k", b"v"))
        batch = Batch()
        batch.delete(FORMAT_KEY)
        store.write(batch)
    with pytest.raises(Corrupt, match="without a format version"):
        RocksStore.open(tmp_path)


def test_unreadable_format_version_is_refused(tmp_path: Path) -> None:
    with contextlib.closing(RocksStore.open(tmp_path)) as store:
        put(store, (FORMAT_KEY, b"\xff\x00"))
    with pytest.raises(Corrupt, match="format version is unreadable"):
        RocksStore.open(tmp_path)


# -- a full disk, a failing disk

WRITE_UNTIL_FULL = """
import resource, signal, sys
from pathlib import Path
from registry.errors import DiskFull
from registry.storage import Batch
from registry.storage.rocks import RocksStore
signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
store = RocksStore.open(Path(sys.argv[1]))
resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, resource.RLIM_INFINITY))
try:
    for number in range(1000):
        batch = Batch()
        batch.put(b"%04d" % number, b"v" * 10_000)
        store.write(batch)
        store.sync()
        print(number)
except DiskFull as error:
    print(error)
store.close()
"""


def test_log_at_its_size_limit_is_a_full_disk(tmp_path: Path) -> None:
    command = [sys.executable, "-c", WRITE_UNTIL_FULL, str(tmp_path)]
    answer = subprocess.run(command, capture_output=True, text=True, check=True)
    *acknowledged, message = answer.stdout.splitlines()
    assert "no room left on the device: free some space" in message
    assert str(tmp_path) in message
    assert len(acknowledged) > 50
    assert [int(key) for key, _ in content(tmp_path)] == list(map(int, acknowledged))


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    mounted = tmp_path / "disk"
    mounted.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=6m", "none", str(mounted)]
    if os.getuid() != 0 or not shutil.which("mount"):
        pytest.skip("mounting a small disk needs root")
    if subprocess.run(mount, capture_output=True).returncode != 0:
        pytest.skip("mounting is not permitted here")
    yield mounted
    subprocess.run(["umount", "-l", str(mounted)], check=True)


@pytest.mark.slow
def test_full_disk_is_reported_and_loses_nothing(small_disk: Path) -> None:
    ballast = small_disk / "ballast"
    directory = small_disk / "store"
    ballast.write_bytes(b"b" * (4 << 20))
    store = RocksStore.open(directory)
    acknowledged = 0
    with pytest.raises(DiskFull, match="free some space") as refused:  # noqa: PT012
        while True:
            put(store, (b"%06d" % acknowledged, b"v" * 5000))
            store.sync()
            acknowledged += 1
    assert one_line_naming(refused.value, directory)
    for use in (store.sync, lambda: put(store, (b"k", b"v"))):
        with pytest.raises(DiskFull):
            use()
    store.close()
    ballast.unlink()
    assert len(content(directory)) == acknowledged


@pytest.mark.slow
def test_new_directory_on_a_full_disk(small_disk: Path) -> None:
    with contextlib.suppress(OSError):
        (small_disk / "ballast").write_bytes(b"b" * (8 << 20))
    with pytest.raises(DiskFull):
        RocksStore.open(small_disk / "store")


class DiskThatFailsOnce:
    """A database whose first fdatasync fails, as after a write error of the device."""

    def __init__(self, database: object) -> None:
        self.database = database
        self.failed = False

    def flush_wal(self, sync: bool) -> None:
        """Without `sync`, RocksDB only hands the log to the kernel, which reports no error yet."""
        if sync and not self.failed:
            self.failed = True
            raise Exception("IO error: While fdatasync: 000004.log: Input/output error")

    def __getattr__(self, name: str) -> object:
        return getattr(self.database, name)


def test_failed_sync_is_final(tmp_path: Path) -> None:
    """The kernel may have dropped the pages, so a later success would prove nothing (R-8).

    This also shows that `sync` waits for the device, and not only for the kernel.
    """
    with contextlib.closing(RocksStore.open(tmp_path)) as store:
        store._database = DiskThatFailsOnce(store._database)
        put(store, (b"k", b"v"))
        for use in (store.sync, store.sync, lambda: put(store, (b"l", b"v"))):
            with pytest.raises(StorageError, match="Input/output error"):
                use()
        assert store.get(b"k") == b"v"
        assert store.get(b"l") is None


# -- reading while an agent runs; snapshots and scans


def test_read_only_sees_what_the_writer_wrote_and_changes_nothing(tmp_path: Path) -> None:
    with contextlib.closing(RocksStore.open(tmp_path)) as writer:
        put(writer, (b"k", b"1"))
        with contextlib.closing(RocksStore.open(tmp_path, read_only=True)) as reader:
            put(writer, (b"k", b"2"))
            assert own(reader.scan(b"")) == [(b"k", b"1")]
            with pytest.raises(StorageError, match="opened for reading only"):
                put(reader, (b"k", b"3"))
            reader.sync()
        put(writer, (b"l", b"3"))
    assert content(tmp_path) == [(b"k", b"2"), (b"l", b"3")]


def test_read_only_does_not_create_a_store(tmp_path: Path) -> None:
    directory = tmp_path / "none"
    with pytest.raises(StorageError, match="holds no store"):
        RocksStore.open(directory, read_only=True)
    assert not directory.exists()


def test_snapshot_outlives_flushes_and_compaction(tmp_path: Path) -> None:
    with contextlib.closing(RocksStore.open(tmp_path)) as store:
        put(store, *((b"%04d" % number, b"before") for number in range(1000)))
        snapshot = store.snapshot()
        for round_ in range(3):
            put(store, *((b"%04d" % number, b"%d" % round_) for number in range(0, 2000, 2)))
            batch = Batch()
            batch.delete_range(b"0100", b"0500")
            store.write(batch)
            store._database.flush()
        store._database.compact_range(None, None)
        expected = [(b"%04d" % number, b"before") for number in range(1000)]
        assert own(snapshot.scan(b"")) == expected
        assert own(snapshot.scan(b"", reverse=True)) == expected[::-1]
        assert snapshot.get(b"0300") == b"before"
        assert store.get(b"0300") is None


@pytest.mark.parametrize("reverse", [False, True])
def test_a_scan_of_a_snapshot_reads_only_its_range(tmp_path: Path, *, reverse: bool) -> None:
    class Cursor:
        """Counts the values that are read."""

        read = 0

        def __init__(self, cursor: Any) -> None:
            self._cursor = cursor

        def value(self) -> bytes:
            Cursor.read += 1
            return self._cursor.value()

        def __getattr__(self, name: str) -> Any:
            return getattr(self._cursor, name)

    pairs = [(b"%02d" % number, b"value") for number in range(90)]
    with contextlib.closing(RocksStore.open(tmp_path / "store")) as store:
        for pair in pairs:
            put(store, pair)
        snapshot: Any = store.snapshot()
        snapshot._cursor = Cursor(snapshot._cursor)
        found = list(snapshot.scan(b"40", b"43", reverse=reverse))
        snapshot.close()
    assert sorted(found) == pairs[40:43]
    assert Cursor.read == 3


def test_many_range_deletions_do_not_stay_in_the_memtable(tmp_path: Path) -> None:
    """Each read checks them all: thousands would make reads a thousand times slower."""
    with contextlib.closing(RocksStore.open(tmp_path)) as store:
        for number in range(500):
            put(store, (b"log%05d" % number, b"entry"))
            batch = Batch()
            batch.delete_range(b"log", b"log%05d" % number)
            store.write(batch)
        entries = store._database.property_int_value("rocksdb.num-entries-active-mem-table")
        assert entries <= 2 * 64
        assert own(store.scan(b"")) == [(b"log00499", b"entry")]


# -- replacing large amounts of data


STAGED = [(b"s%03d" % number, b"new") for number in range(500)]


def without_old() -> Batch:
    batch = Batch()
    batch.delete_range(b"s", b"t")
    return batch


def killed(directory: Path, statements: str) -> Path:
    """A directory after a process ran these statements on its store and was killed."""
    script = f"""
import os, signal, sys
from pathlib import Path
from registry.storage import Batch, Store
from registry.storage.rocks import RocksStore
{inspect.getsource(put)}
{inspect.getsource(without_old)}
STAGED = {STAGED}
store = RocksStore.open(Path(sys.argv[1]))
{statements}
os.kill(os.getpid(), signal.SIGKILL)
"""
    run = subprocess.run([sys.executable, "-c", script, directory], capture_output=True, text=True)
    assert run.returncode == -9, run.stderr
    return directory


def test_the_next_start_deletes_staged_files(tmp_path: Path) -> None:
    killed(tmp_path, "put(store, (b's', b'old')); store.stage(STAGED)")
    assert list(tmp_path.glob("STAGED-*"))
    assert content(tmp_path) == [(b"s", b"old")]
    assert not list(tmp_path.glob("STAGED-*"))


REPLACING = """
put(store, (b"s", b"old"))
store.sync()
put(store, (b"before", b"unsynced"))
store.replace(without_old(), store.stage(STAGED))
put(store, (b"later", b"1"))
put(store, (b"later", b"2"))
"""
#: `replace` starts a compaction, which begins a new log at some moment. Without it, the later
#: writes are always in the newest log.
REPLACING_IN_ONE_LOG = "store._compactor.stop()" + REPLACING


def test_a_power_failure_after_replacing_loses_only_later_writes(tmp_path: Path) -> None:
    """Added tables are durable, and so are all writes before them, whatever the logs lose."""
    source = killed(tmp_path / "source", REPLACING_IN_ONE_LOG)
    size = max(source.glob("*.log")).stat().st_size
    kept = set()
    for length in range(size, -1, -3):
        victim = Path(shutil.copytree(source, tmp_path / "victim"))
        os.truncate(max(victim.glob("*.log")), length)
        found = content(victim)
        assert found[0] == (b"before", b"unsynced")
        assert found[-len(STAGED) :] == STAGED
        kept |= set(found[1 : -len(STAGED)])
        shutil.rmtree(victim)
    assert kept == {(b"later", b"1"), (b"later", b"2")}
    assert content(source) == [(b"before", b"unsynced"), (b"later", b"2"), *STAGED]


def test_a_log_that_was_synced_after_replacing_must_be_complete(tmp_path: Path) -> None:
    killed(tmp_path, REPLACING_IN_ONE_LOG + "store.sync()")
    log = max(tmp_path.glob("*.log"))
    intact = log.read_bytes()
    os.truncate(log, len(intact) - 5)
    with pytest.raises(Corrupt, match="synced up to"):
        RocksStore.open(tmp_path)
    log.write_bytes(intact)
    assert content(tmp_path) == [(b"before", b"unsynced"), (b"later", b"2"), *STAGED]


def test_the_sequence_number_of_an_added_table_leaves_no_gap_in_the_logs(tmp_path: Path) -> None:
    """Replaces repeatedly, while a cursor keeps logs and tables from being deleted."""
    for round_ in range(4):
        killed(
            tmp_path,
            "put(store, (b's', b'old'), (b't', b''))\n"
            "cursor = store.scan(b''); next(cursor)\n" + f"{REPLACING}\n" * (1 + round_ % 2),
        )
        assert content(tmp_path) == [
            (b"before", b"unsynced"),
            (b"later", b"2"),
            *STAGED,
            (b"t", b""),
        ]


def test_many_staged_pairs_use_several_tables(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.storage.rocks._STAGED_BYTES_MAX", 1000)
    with contextlib.closing(RocksStore.open(tmp_path)) as store:
        put(store, (b"s", b"old"))
        staged = store.stage(STAGED)
        assert len(list(tmp_path.glob("STAGED-*"))) == 4
        store.replace(without_old(), staged)
        assert own(store.scan(b"")) == STAGED
    assert content(tmp_path) == STAGED


def test_a_full_disk_during_staging_loses_nothing(tmp_path: Path) -> None:
    script = """
import resource, signal, sys
from pathlib import Path
from registry.errors import DiskFull
from registry.storage.rocks import RocksStore
from registry.storage.store import Batch
store = RocksStore.open(Path(sys.argv[1]))
signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
try:
    store.stage((b"%08d" % n, b"x" * 900 + b"%d" % n * 20) for n in range(100_000))
except DiskFull:
    batch = Batch()
    batch.put(b"k", b"1")
    store.write(batch)
    store.sync()
    print("refused")
"""
    run = subprocess.run(
        [sys.executable, "-c", script, str(tmp_path)], capture_output=True, text=True, check=False
    )
    assert run.stdout == "refused\n", run.stderr
    assert content(tmp_path) == [(b"k", b"1")]
    assert not list(tmp_path.glob("STAGED-*"))


def test_key_that_is_not_bytes_raises_the_original_error(tmp_path: Path) -> None:
    with (
        contextlib.closing(RocksStore.open(tmp_path)) as store,
        pytest.raises(KeyError, match="only support bytes"),
    ):
        store.get(object())  # type: ignore[arg-type]


@pytest.mark.skipif(shutil.which("fincore") is None, reason="no fincore (package util-linux)")
def test_installed_data_is_in_memory(tmp_path: Path) -> None:
    """Otherwise each read after an installation waits for the disk, for a minute or more."""
    with contextlib.closing(RocksStore.open(tmp_path)) as store:
        store.stage((b"%08d" % number, os.urandom(1000)) for number in range(10_000))
        (table,) = tmp_path.glob("STAGED-*")
        command = ["fincore", "--bytes", "--noheadings", "--output=RES,SIZE", str(table)]
        resident, size = subprocess.check_output(command).split()
        assert int(resident) >= int(size) > 10_000_000


def test_reads_of_a_large_table_read_little(tmp_path: Path) -> None:
    """A filter that fits into no part of the cache was read again for each key."""
    counters = Path("/proc/self/io")
    if not counters.exists():
        pytest.skip("this system does not count what a process reads")

    def bytes_read() -> int:
        return int(counters.read_text().split()[1])

    with contextlib.closing(RocksStore.open(tmp_path)) as store:
        numbers = range(1_000_000)
        store.replace(Batch(), store.stage((b"%08d" % number, b"") for number in numbers))
        store.get(b"%08d" % 0)
        before = bytes_read()
        for number in numbers[:: len(numbers) // 100]:
            assert store.get(b"%08d" % number) == b""
        assert bytes_read() - before < 100 * 20_000


def test_a_read_only_disk_is_not_blamed_on_permissions(tmp_path: Path) -> None:
    error = Exception("IO error: While appending to file: 000004.log: Read-only file system")
    assert "mount it for writing" in str(translate(error, tmp_path))

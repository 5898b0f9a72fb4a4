"""Deleted keys cost other requests nothing. The tests count RocksDB's steps, not the time."""

import random
import re
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from registry.features.appconfig.rollout.storage import last_rollout
from registry.features.appconfig.tables.releases import last_number
from registry.features.queries.state import TEMPLATES
from registry.state.key_listings import KvList
from registry.state.kv import KvDelete, KvDeleteTree, KvGet, KvPurge, KvSet
from registry.state.kv_expiry import TOMBSTONE_TTL_MS
from registry.storage import Batch, Reader, Store, compaction, rocks
from registry.storage.rocks import RocksStore
from registry.testing.process import wait_until
from support.agents.state import Replica

#: Returns how many marks and old values the cursors of an action have stepped over.
CountSteps = Callable[[Callable[[], object]], int]

FEW = 10


@pytest.fixture
def steps(monkeypatch: pytest.MonkeyPatch) -> CountSteps:
    """Turns on RocksDB's statistics for the stores that the test opens."""
    usual = rocks._options
    made: list[Any] = []

    def with_statistics(*arguments: Any) -> Any:
        made.append(usual(*arguments))
        made[-1].enable_statistics()
        return made[-1]

    def total() -> int:
        texts = "".join(options.get_statistics() for options in made)
        return sum(map(int, re.findall(r"number\.iter\.skip COUNT : (\d+)", texts)))

    def count(action: Callable[[], object]) -> int:
        before = total()
        action()
        return total() - before

    monkeypatch.setattr(rocks, "_options", with_statistics)
    monkeypatch.setattr(compaction, "PAUSE_MIN_S", 0)
    return count


@pytest.fixture
def store(tmp_path: Path, steps: CountSteps) -> Iterator[RocksStore]:
    with closing(RocksStore.open(tmp_path)) as opened:
        yield opened


@pytest.fixture
def uncompacted(store: RocksStore) -> RocksStore:
    """A store that keeps its marks, as in 0.9.0, or between two compactions."""
    store._compactor.stop()
    return store


def numbered(prefix: bytes, count: int) -> list[bytes]:
    return [b"%s%06d" % (prefix, number) for number in range(count)]


def write(store: Store, put: Iterable[bytes] = (), delete: Iterable[bytes] = ()) -> None:
    batch = Batch()
    for key in put:
        batch.put(key, key)
    for key in delete:
        batch.delete(key)
    store.write(batch)


def come_and_go(store: Store, prefix: bytes, count: int) -> None:
    write(store, put=numbered(prefix, count), delete=numbered(prefix, count))


def wait_until_compacted(store: RocksStore) -> None:
    """Wait, without any scan, until the store has hardly any entries, live or deleted."""

    def entries() -> int:
        names = ("rocksdb.num-entries-active-mem-table", "rocksdb.num-entries-imm-mem-tables")
        in_memory: int = sum(map(store._database.property_int_value, names))
        tables = store._database.property_value("rocksdb.aggregated-table-properties")
        return in_memory + int(re.findall(r"# entries=(\d+)", tables)[0])

    wait_until(lambda: entries() < FEW, "a compaction")


@pytest.mark.parametrize("as_trees", [False, True], ids=["keys", "trees"])
def test_a_reaped_queue_costs_other_keys_nothing(
    uncompacted: RocksStore, steps: CountSteps, as_trees: bool
) -> None:
    replica = Replica(uncompacted)
    keys = numbered(b"queue/", 200)
    replica.apply_all([KvSet(key=key) for key in [*keys, b"web/port"]])
    replica.apply_all([KvDeleteTree(prefix=key) if as_trees else KvDelete(key=key) for key in keys])
    deleted_index = replica.index
    replica.now_ms += TOMBSTONE_TTL_MS
    assert replica.apply(KvPurge()) >= len(keys)

    assert steps(lambda: replica.ask(KvGet(key=b"web/missing"))) < FEW
    assert steps(lambda: replica.ask(KvList(prefix=b"web/"))) < FEW
    assert steps(lambda: replica.ask(KvList(prefix=b"queue/"))) >= len(keys)
    assert replica.index_of(KvList(prefix=b"queue/")) == deleted_index


@pytest.mark.parametrize(
    "read",
    [
        pytest.param(last_number, id="releases"),
        pytest.param(lambda reader: last_rollout(reader, "shop"), id="rollouts"),
        pytest.param(lambda reader: TEMPLATES.longest_prefix_of(reader, "geo"), id="templates"),
        pytest.param(lambda reader: list(reader.scan(b"t", b"u", reverse=True)), id="any table"),
    ],
)
def test_a_read_stays_in_its_own_table(
    uncompacted: RocksStore, steps: CountSteps, read: Callable[[Reader], object]
) -> None:
    write(uncompacted, put=[b"t1", b"t2"])
    come_and_go(uncompacted, b"r", 200)
    come_and_go(uncompacted, b"u", 200)
    assert steps(lambda: read(uncompacted)) < FEW


def test_a_snapshot_crosses_a_gap_only_once(uncompacted: RocksStore, steps: CountSteps) -> None:
    come_and_go(uncompacted, b"u", 2000)

    def scan_empty_ranges(count: int) -> None:
        with closing(uncompacted.snapshot()) as snapshot:
            for key in numbered(b"t", count):
                assert not list(snapshot.scan(key, key + b"~"))

    assert steps(lambda: scan_empty_ranges(20)) < 2 * steps(lambda: scan_empty_ranges(1))


@pytest.mark.parametrize("seed", range(4))
def test_scans_find_every_key_between_gaps(uncompacted: RocksStore, seed: int) -> None:
    rng = random.Random(seed)
    keys = numbered(b"t", 800)
    write(uncompacted, put=keys)
    if seed % 2:
        uncompacted._database.flush()
    live: list[bytes] = []
    at = 0
    while at < len(keys):
        at += rng.choice([1, 15, 16, 17, 32, 33, 34, 90])
        length = rng.choice([1, 2, 8, 31, 32, 33, 50])
        live += keys[at : at + length]
        at += length
    write(uncompacted, put=rng.sample(live, 20) * 40, delete=set(keys) - set(live))

    def compare(reader: Reader) -> None:
        for _ in range(100):
            start, stop = sorted(rng.sample(keys, 2))
            limit = rng.choice([None, None, 1, 40])
            pairs = [(key, key) for key in live if start <= key < stop]
            assert list(reader.scan(start, stop, limit=limit)) == pairs[:limit]
            assert list(reader.scan(start, stop, reverse=True, limit=limit)) == pairs[::-1][:limit]
        assert [key for key, _ in reader.scan(b"t")] == live

    compare(uncompacted)
    with closing(uncompacted.snapshot()) as snapshot:
        write(uncompacted, put=keys * 2, delete=live)
        compare(snapshot)


def test_many_deletions_are_compacted_before_any_read(store: RocksStore) -> None:
    come_and_go(store, b"squeue/", 3000)
    wait_until_compacted(store)


@pytest.mark.parametrize("is_restore", [False, True], ids=["tree", "restore"])
def test_a_deleted_range_of_the_state_is_compacted(store: RocksStore, is_restore: bool) -> None:
    write(store, put=numbered(b"squeue/", 600))
    batch = Batch()
    batch.delete_range(b"s", b"t")
    restored = [(b"sz", b"1")] if is_restore else []
    if is_restore:
        store.replace(batch, store.stage(restored))
    else:
        store.write(batch)
    wait_until_compacted(store)
    assert list(store.scan(b"s")) == restored


def test_a_deleted_tree_does_not_rewrite_the_other_data(store: RocksStore) -> None:
    write(store, put=[b"sa", b"sz"])
    store._database.flush()
    (table,) = store._database.live_files()
    write(store, put=numbered(b"squeue/", 600))
    batch = Batch()
    batch.delete_range(b"squeue/", b"squeue0")
    store.write(batch)
    wait_until_compacted(store)
    wait_until(lambda: store._compactor._thread is None, "the end of the work")
    assert table["name"] in [each["name"] for each in store._database.live_files()]


def test_the_marks_of_an_earlier_run_are_compacted(uncompacted: RocksStore) -> None:
    come_and_go(uncompacted, b"squeue/", 3000)
    uncompacted.close()
    with closing(RocksStore.open(uncompacted.directory)) as reopened:
        wait_until_compacted(reopened)


def test_a_few_marks_go_if_scans_keep_meeting_them(store: RocksStore, steps: CountSteps) -> None:
    come_and_go(store, b"squeue/", 300)
    assert steps(lambda: list(store.scan(b"s"))) >= 300
    for _ in range(500):
        list(store.scan(b"s"))
    wait_until_compacted(store)
    assert steps(lambda: list(store.scan(b"s"))) == 0


def fill(store: RocksStore, size_bytes: int) -> Path:
    """Store values on both sides of the queue, and return their table file."""
    batch = Batch()
    for key in (b"sa", b"sz"):
        batch.put(key, random.Random(key).randbytes(size_bytes // 2))
    store.write(batch)
    # RocksDB itself would rewrite a table that was only flushed, once, when a snapshot is closed.
    store._compactor._files.compact()
    (table,) = store._database.live_files()
    return store.directory / table["name"].lstrip("/")


def is_rewritten(store: RocksStore, table: Path) -> bool:
    wait_until(lambda: store._compactor._thread is None, "the end of the work")
    return f"/{table.name}" not in [each["name"] for each in store._database.live_files()]


def list_often(store: RocksStore) -> None:
    for _ in range(500):
        list(store.scan(b"squeue/", b"squeue0"))


@pytest.mark.parametrize(("deletions", "seconds"), [(1000, 0), (0, 600)], ids=["deletions", "time"])
def test_a_small_queue_rewrites_a_large_store_only_within_the_budget(
    store: RocksStore, monkeypatch: pytest.MonkeyPatch, deletions: int, seconds: int
) -> None:
    monkeypatch.setattr(compaction, "PAUSE_FACTOR", 0)
    table = fill(store, 8 * rocks.MIB)
    come_and_go(store, b"squeue/", 300)
    list_often(store)
    assert not is_rewritten(store, table)

    later = SimpleNamespace(monotonic=lambda: time.monotonic() + seconds)
    monkeypatch.setattr(compaction, "time", later)
    come_and_go(store, b"squeue/", deletions)
    list_often(store)
    assert is_rewritten(store, table)

    table = store.directory / store._database.live_files()[0]["name"].lstrip("/")
    come_and_go(store, b"squeue/", 300)
    list_often(store)
    assert not is_rewritten(store, table)


def test_a_burst_of_deletions_pays_for_its_last_marks(
    store: RocksStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compaction, "PAUSE_FACTOR", 0)
    table = fill(store, 8 * rocks.MIB)
    come_and_go(store, b"squeue/", 3000)
    assert is_rewritten(store, table)
    come_and_go(store, b"squeue/", 300)
    list_often(store)
    wait_until_compacted(store)


@pytest.mark.parametrize(("keys", "is_paid"), [(600, False), (1500, True)])
def test_a_tree_that_is_deleted_beside_a_snapshot_needs_the_budget_too(
    store: RocksStore, monkeypatch: pytest.MonkeyPatch, keys: int, is_paid: bool
) -> None:
    monkeypatch.setattr(compaction, "PAUSE_FACTOR", 0)
    table = fill(store, 8 * rocks.MIB)
    write(store, put=numbered(b"squeue/", keys))
    batch = Batch()
    batch.delete_range(b"squeue/", b"squeue0")
    with closing(store.snapshot()):
        store.write(batch)
    assert is_rewritten(store, table) == is_paid


def test_ordinary_work_starts_no_compaction(store: RocksStore, steps: CountSteps) -> None:
    come_and_go(store, b"unread", 100)
    write(store, put=[*numbered(b"rlog", 3000), *[b"soften-written"] * 3000])
    trim = Batch()
    trim.delete_range(b"rlog", b"rlog002999")
    store.write(trim)
    assert steps(lambda: [list(store.scan(b"rlog002999", b"t")) for _ in range(100)]) < 200 * FEW
    assert store._compactor._thread is None
    assert not store._database.live_files()


def test_a_nearly_full_disk_is_not_filled(
    store: RocksStore, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=1000))
    for _ in range(2):
        come_and_go(store, b"squeue/", 3000)
        wait_until(lambda: store._compactor._thread is None, "the end of the attempt")
    assert caplog.text.count("too full to compact") == 1
    assert not store._database.live_files()


@pytest.mark.slow
def test_a_compaction_lets_other_threads_run_and_is_aborted_by_close(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with closing(RocksStore.open(tmp_path)) as store:
        value = random.Random(0).randbytes(10_000)
        store.replace(Batch(), store.stage((key, value) for key in numbered(b"s", 3000)))
    table = max(tmp_path.glob("*.sst"), key=lambda path: path.stat().st_size)
    usual = rocks._options

    def on_a_slow_disk(*arguments: Any) -> Any:
        options = usual(*arguments)
        options.set_ratelimiter(rocks.MIB, 100_000, 10)  # so the compaction needs half a minute
        return options

    monkeypatch.setattr(rocks, "_options", on_a_slow_disk)
    with closing(RocksStore.open(tmp_path)) as store:
        store._compactor.request_compaction()
        figure = store._database.property_int_value
        wait_until(lambda: figure("rocksdb.num-running-compactions"), "a compaction")
        thread = store._compactor._thread
        write(store, put=[b"t"])
        store.sync()
    assert thread not in threading.enumerate()
    assert table.exists()  # a finished compaction would have replaced it
    assert not caplog.records
    with closing(RocksStore.open(tmp_path)) as store:
        assert len(list(store.scan(b"s"))) == 3001

"""The structure of RocksDB's logs: intact ones, damaged ones, and ones with gaps."""

import contextlib
import random
import shutil
import struct
from pathlib import Path

import pytest

from registry.errors import Corrupt, StorageError
from registry.storage import rocks
from registry.storage.rocks import RocksStore
from registry.storage.wal import (
    BLOCK_BYTES,
    SyncedFile,
    Tear,
    follow_logs,
    log_files,
    read_log,
)
from registry.testing.storage import own, put

FULL = 1
FIRST = 2
MIDDLE = 3
LAST = 4


def record(kind: int, payload: bytes) -> bytes:
    return struct.pack("<IHB", 0, len(payload), kind) + payload


def batch(sequence: int, count: int, body: bytes = b"operations") -> bytes:
    return struct.pack("<QI", sequence, count) + body


ONE = record(FULL, batch(1, 2))
TWO = record(FULL, batch(3, 1))


@pytest.mark.parametrize(
    ("raw", "end", "span"),
    [
        (b"", 0, None),
        (ONE, len(ONE), (1, 3)),
        (ONE + TWO, len(ONE + TWO), (1, 4)),
        (ONE + TWO[:-1], len(ONE), (1, 3)),
        (ONE + TWO[:5], len(ONE), (1, 3)),
        (ONE + b"\x00" * 100, len(ONE), (1, 3)),
        (ONE + b"\x00" * 100 + TWO, len(ONE), (1, 3)),
        (ONE + record(5, batch(3, 1)), len(ONE), (1, 3)),
        (ONE + record(FULL, batch(4, 1)), len(ONE), (1, 3)),
        (ONE + record(FULL, b"short"), len(ONE), (1, 3)),
        (ONE + record(LAST, batch(3, 1)), len(ONE), (1, 3)),
        (ONE + record(FIRST, batch(3, 1)) + TWO, len(ONE), (1, 3)),
        (ONE + record(FIRST, batch(3, 1)), len(ONE), (1, 3)),
        (ONE + record(FULL, batch(2, 0)) + TWO, len(ONE) + 29 + len(TWO), (1, 4)),
        (record(9, b"lz4") + ONE, 10 + len(ONE), (1, 3)),
        (ONE + struct.pack("<IHB", 0, 40_000, FULL) + b"x" * 40_000, len(ONE), (1, 3)),
    ],
    ids=[
        "empty",
        "one batch",
        "two batches",
        "cut in a payload",
        "cut in a header",
        "zeros behind",
        "a batch behind zeros",
        "a recyclable type",
        "a gap in the numbers",
        "no batch inside",
        "an end without a beginning",
        "a beginning without an end",
        "unfinished",
        "a batch of nothing",
        "facts about the log",
        "longer than its block",
    ],
)
def test_end_of_the_last_complete_batch(raw: bytes, end: int, span: tuple[int, int] | None) -> None:
    content = read_log(raw)
    assert content.end == end
    assert (content.first, content.next) == (span or (None, None))
    assert content.whole == (not raw[end:].strip(b"\x00"))


def test_batches_over_several_blocks(tmp_path: Path) -> None:
    """The sizes cover every way to split a batch, and its header, between blocks."""
    with contextlib.closing(RocksStore.open(tmp_path)) as store:
        for size in range(0, 3 * BLOCK_BYTES, 997):
            put(store, (b"%d" % size, b"v" * size))
        for number in range(3000):
            put(store, (b"%d" % number, b"v" * (number % 40)))
        (log,) = log_files(tmp_path)
        content = read_log(log.read_bytes())
        assert content.whole
        assert content.end == log.stat().st_size
        assert content.first == 1
        assert content.next == store._database.latest_sequence_number() + 1


def test_batch_header_split_between_two_blocks() -> None:
    filler = record(FULL, batch(1, 1, b"v" * (BLOCK_BYTES - 12 - 7 - 12)))
    head = batch(2, 5, b"w" * 50)
    raw = filler + record(FIRST, head[:5]) + record(LAST, head[5:])
    assert len(filler) + 7 + 5 == BLOCK_BYTES
    content = read_log(raw)
    assert (content.first, content.next, content.end) == (1, 7, len(raw))


@pytest.mark.parametrize("bit", [0x01, 0x02, 0x04, 0x08, 0x80])
def test_any_flipped_bit_in_a_synced_record_header_is_refused(tmp_path: Path, bit: int) -> None:
    """This includes the bits of the type byte that RocksDB itself misreads."""
    live = tmp_path / "live"
    victim = tmp_path / "victim"
    with contextlib.closing(RocksStore.open(live)) as store:
        for number in range(3):
            put(store, (b"%d" % number, b"v"))
        store.sync()
        whole = log_files(live)[0].read_bytes()
        # Damage the second record, which is neither the first nor the last of the log.
        begin = 7 + int.from_bytes(whole[4:6], "little")
        for position in range(begin, begin + 19):
            shutil.rmtree(victim, ignore_errors=True)
            shutil.copytree(live, victim, copy_function=copy_if_there)
            raw = bytearray(whole)
            raw[position] ^= bit
            log_files(victim)[0].write_bytes(raw)
            with pytest.raises(Corrupt, match="Move the directory"):
                RocksStore.open(victim)


# -- several logs, as after a crash just after a memtable was full


@pytest.fixture
def two_logs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A crashed directory with two logs that are both needed, and neither is synced."""
    monkeypatch.setattr(rocks, "_WRITE_BUFFER_BYTES", 64 * 1024)
    live = tmp_path / "live"
    copy = tmp_path / "copy"
    with contextlib.closing(RocksStore.open(live)) as store:
        # A background job would write a full memtable to a table and delete its log, so stop these
        # jobs.
        store._database.set_options({"max_write_buffer_number": "8"})
        store._database.cancel_all_background(True)
        number = 0
        while len(log_files(live)) < 2 or log_files(live)[1].stat().st_size < 5000:
            put(store, (b"%06d" % number, b"v" * 500))
            number += 1
        shutil.copytree(live, copy)
    assert len(log_files(copy)) == 2
    return copy


def content(directory: Path) -> list[bytes]:
    with contextlib.closing(RocksStore.open(directory)) as store:
        return [key for key, _ in own(store.scan(b""))]


def test_both_logs_are_replayed(two_logs: Path) -> None:
    written = len(log_sequence(two_logs)) - 1  # the first is the format version
    assert content(two_logs) == [b"%06d" % number for number in range(written)]


@pytest.mark.parametrize("tail", [b"", b"\x00" * 30, b"torn"], ids=["end", "zeros", "torn"])
def test_gap_between_two_logs_ends_the_replay(two_logs: Path, tail: bytes) -> None:
    """If the end of the first log is missing, the second log must not be replayed either."""
    everything = len(log_sequence(two_logs))
    first, second = log_files(two_logs)
    raw = first.read_bytes()
    # Remove two batches, and add the remains of a lost page.
    first.write_bytes(raw[: len(raw) - 2 * batch_bytes(raw)] + tail)
    assert isinstance(follow_logs(log_files(two_logs), 0), Tear)
    keys = content(two_logs)
    assert keys == [b"%06d" % number for number in range(len(keys))]
    assert 0 < len(keys) < everything
    assert second.with_name(second.name + ".cut").exists()
    assert content(two_logs) == keys


def test_missing_oldest_log_is_refused(two_logs: Path) -> None:
    with contextlib.closing(SyncedFile(two_logs)) as synced:
        synced.note(5)
    log_files(two_logs)[0].unlink()
    with pytest.raises(Corrupt, match="was synced up to"):
        RocksStore.open(two_logs)


def test_gap_in_the_synced_logs_is_refused(two_logs: Path) -> None:
    with contextlib.closing(SyncedFile(two_logs)) as synced:
        synced.note(log_sequence(two_logs)[-1])
    first, _ = log_files(two_logs)
    raw = first.read_bytes()
    first.write_bytes(raw[: len(raw) - 2 * batch_bytes(raw)])
    before = sorted(path.name for path in two_logs.iterdir())
    with pytest.raises(Corrupt, match="was synced up to"):
        RocksStore.open(two_logs)
    assert {path.name for path in log_files(two_logs)} <= set(before)


@pytest.mark.parametrize("rest", [b"", bytes(30), b"torn"], ids=["end", "zeros", "torn"])
@pytest.mark.parametrize("is_synced", [False, True])
def test_oldest_log_without_any_record_is_a_gap(
    two_logs: Path, rest: bytes, is_synced: bool
) -> None:
    with contextlib.closing(SyncedFile(two_logs)) as synced:
        synced.note(5 if is_synced else 0)
    first, second = log_files(two_logs)
    first.write_bytes(rest)
    if is_synced:
        with pytest.raises(Corrupt, match="was synced up to"):
            RocksStore.open(two_logs)
    else:
        assert content(two_logs) == []
    assert second.exists() == is_synced


def test_empty_log_between_the_tables_and_the_next_log_is_no_gap(tmp_path: Path) -> None:
    live = tmp_path / "live"
    copy = tmp_path / "copy"
    with contextlib.closing(RocksStore.open(live)) as store:
        put(store, (b"a", b"v"))
        store._database.flush()
        put(store, (b"b", b"v"))
        store.sync()
        shutil.copytree(live, copy, copy_function=copy_if_there)
    *old, newest = log_files(copy)
    for path in old:
        path.unlink()
    newest.rename(copy / "000099.log")
    newest.touch()
    assert content(copy) == [b"a", b"b"]


def copy_if_there(source: str, target: str) -> None:
    """Copy the file, unless the engine has deleted it in the background."""
    with contextlib.suppress(FileNotFoundError):
        shutil.copy2(source, target)


def test_old_log_that_is_no_longer_needed_may_be_damaged(two_logs: Path) -> None:
    """After a crash there may be a single old log whose content is already in tables."""
    with contextlib.closing(RocksStore.open(two_logs)) as store:
        store._database.flush()
        put(store, (b"new", b"v"))
        store.sync()
        number = int(log_files(two_logs)[-1].stem)
        copy = two_logs.with_name("copy of copy")
        shutil.copytree(two_logs, copy, copy_function=copy_if_there)
    leftover = copy / f"{number - 3:06}.log"
    leftover.write_bytes(record(FULL, batch(7, 1)) + b"damaged")
    assert content(copy)[-1] == b"new"


def test_read_only_does_not_cut(two_logs: Path) -> None:
    _, second = log_files(two_logs)
    torn = second.read_bytes()[:-3]
    second.write_bytes(torn)
    with pytest.raises(StorageError, match="ends within a record"):
        RocksStore.open(two_logs, read_only=True)
    assert second.read_bytes() == torn


def log_sequence(directory: Path) -> range:
    """All sequence numbers in the logs."""
    contents = [read_log(path.read_bytes()) for path in log_files(directory)]
    assert contents[0].first is not None
    assert contents[-1].next is not None
    return range(contents[0].first, contents[-1].next)


def batch_bytes(raw: bytes) -> int:
    """The size of each record but the first. The test cuts the log between records."""
    return len(record(FULL, batch(0, 1, b"\x01\x06" + b"000000" + b"\xf4\x03" + b"v" * 500)))


# -- zeros in a log: after a power failure, a file may have its size but not its data


def pairs_after_opening(directory: Path) -> list[tuple[bytes, bytes]]:
    with contextlib.closing(RocksStore.open(directory)) as store:
        return own(store.scan(b""))


def test_zeros_are_cut_only_after_the_last_sync(tmp_path: Path) -> None:
    live = tmp_path / "live"
    with contextlib.closing(RocksStore.open(live)) as store:
        put(store, (b"a", b"synced"))
        store.sync()
        (log,) = log_files(live)
        synced = log.stat().st_size
        put(store, (b"b", b"unsynced"))
        raw = log.read_bytes()
        for kept in (synced - 1, synced, synced + 5, synced + 10, synced + 22):
            victim = Path(shutil.copytree(live, tmp_path / str(kept), copy_function=copy_if_there))
            (victim / log.name).write_bytes(raw[:kept].ljust(BLOCK_BYTES, b"\x00"))
            if kept < synced:
                with pytest.raises(Corrupt):
                    RocksStore.open(victim)
            else:
                assert pairs_after_opening(victim) == [(b"a", b"synced")]


def test_zeros_between_two_logs_are_no_gap(
    two_logs: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    plain = Path(shutil.copytree(two_logs, tmp_path / "plain"))
    first, _ = log_files(two_logs)
    raw = first.read_bytes()
    first.write_bytes(raw + bytes(2 * BLOCK_BYTES + -len(raw) % BLOCK_BYTES))
    assert pairs_after_opening(two_logs) == pairs_after_opening(plain)
    assert "torn" not in caplog.text


@pytest.mark.parametrize("zeros", [1, 6, 7, 4096])
def test_a_few_zeros_do_not_hide_the_next_log(two_logs: Path, zeros: int) -> None:
    written = len(log_sequence(two_logs)) - 1
    first, _ = log_files(two_logs)
    first.write_bytes(first.read_bytes() + bytes(zeros))
    assert len(content(two_logs)) == written


def lose_sectors(log: Path, start: int, rng: random.Random) -> None:
    """Append zeros to the log, and turn some sectors into zeros from the offset `start` on."""
    raw = bytearray(log.read_bytes())
    sectors = range(start // 512 * 512, len(raw), 512)
    raw += bytes(2 * BLOCK_BYTES + -len(raw) % BLOCK_BYTES)
    share = rng.choice([0.02, 0.5, 0.9])
    for sector in sectors:
        if rng.random() < share:
            begin = max(start, sector)
            raw[begin : sector + 512] = bytes(sector + 512 - begin)
    log.write_bytes(raw)


@pytest.mark.parametrize("seed", range(8))
def test_a_power_failure_may_lose_any_unsynced_sectors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(rocks, "_WRITE_BUFFER_BYTES", 64 * 1024)
    rng = random.Random(seed)
    live = tmp_path / "live"
    sizes = [rng.randrange(rng.choice([40, 40, 2000, 40_000])) for _ in range(20)]
    pairs = [(b"%02d" % number, rng.randbytes(size)) for number, size in enumerate(sizes)]
    synced = rng.randrange(len(pairs))
    with contextlib.closing(RocksStore.open(live)) as store:
        store._database.set_options({"max_write_buffer_number": "16"})
        store._database.cancel_all_background(True)  # keeps all logs, as in `two_logs`
        for number, pair in enumerate(pairs):
            put(store, pair)
            if number == synced:
                store.sync()
                ends = {log.name: log.stat().st_size for log in log_files(live)}
        crashed = Path(shutil.copytree(live, tmp_path / "crashed", copy_function=copy_if_there))
    for log in log_files(crashed):
        lose_sectors(log, ends.get(log.name, 0), rng)
    damaged = Path(shutil.copytree(crashed, tmp_path / "damaged"))

    found = pairs_after_opening(crashed)
    assert len(found) > synced
    assert found == pairs[: len(found)] == pairs_after_opening(crashed)

    name = rng.choice(sorted(ends))
    with (damaged / name).open("r+b") as file:
        file.seek(rng.randrange(0, ends[name] - 8, 512))
        file.write(bytes(512))
    with pytest.raises(Corrupt):
        RocksStore.open(damaged)

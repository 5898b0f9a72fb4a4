"""The file of registrations after crashes, failed writes and many changes."""

import errno
import os
from contextlib import suppress
from pathlib import Path

import pytest

from registry.agent.local import record_file
from registry.agent.local.record_file import EncodedRecords, RecordFile, encode_record
from registry.errors import Corrupt
from registry.runtime.checksummed_files import crc_path
from support.platforms.linux import needs_linux


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "records"


def change(**values: int | None) -> EncodedRecords:
    return {("n", name): encode_record("n", name, value) for name, value in values.items()}


def opened(path: Path) -> RecordFile:
    file = RecordFile(path)
    file.read()
    return file


def stored(path: Path) -> dict[str, int]:
    return {name: int(bytes(raw)) for name, raw in opened(path).values("n").items()}


def test_a_crash_keeps_whole_changes(path: Path) -> None:
    opened(path).append([change(a=1, b=2), change(a=None, c=3)])
    content = path.read_bytes().rstrip(b"\0")
    assert stored(path) == {"b": 2, "c": 3}
    for size in range(len(content)):
        path.write_bytes(content[:size] + bytes(9))
        assert stored(path) == ({"a": 1, "b": 2} if size > content.index(b"\n") else {})
    opened(path).append([change(d=4)])
    assert stored(path) == {"a": 1, "b": 2, "d": 4}


def test_a_failed_write_has_no_effect(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = opened(path)
    write = os.pwrite
    file.append([change(a=1)])

    def all_but_one_byte(descriptor: int, data: bytes, offset: int) -> int:
        if len(data) == 1:
            raise OSError(errno.ENOSPC, "full")
        return write(descriptor, data[:-1], offset)

    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", all_but_one_byte)
        with pytest.raises(OSError, match="full"):
            file.append([change(a=None), change(b=2)])
    assert stored(path) == {"a": 1}
    file.append([change(c=3)])
    assert stored(path) == {"a": 1, "c": 3}


def test_the_file_stays_small(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(record_file, "REWRITE_BYTES_MIN", 100)
    file = opened(path)
    file.append([change(a=1)])
    for number in range(20):
        file.append([change(b=number)])
        assert stored(path) == {"a": 1, "b": number}
        assert path.stat().st_size < 200 + 2 * record_file.RESERVE_BYTES
        assert len(path.read_bytes().rstrip(b"\0")) < 200


@needs_linux("/dev/full")
def test_removals_succeed_on_a_full_disk(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(record_file, "RESERVE_BYTES", 100)
    file = opened(path)
    write = os.pwrite
    file.append([change(a=1, b=2, c=3)])
    size = path.stat().st_size

    def only_in_place(descriptor: int, data: bytes, offset: int) -> int:
        if offset + len(data) > size:
            raise OSError(errno.ENOSPC, "full")
        return write(descriptor, data, offset)

    monkeypatch.setattr(os, "pwrite", only_in_place)
    path.with_suffix(".tmp").symlink_to("/dev/full")
    with pytest.raises(OSError, match="full"):
        file.append([change(d="x" * 60)])
    file.append([change(a=None)])
    opened(path).append([change(b=None)])  # after a restart
    assert stored(path) == {"c": 3}
    assert set(path.parent.iterdir()) == {path, crc_path(path)}


def test_without_the_crc_file_damage_costs_only_its_changes(path: Path) -> None:
    opened(path).append([change(a=1), change(a=None, b=2), change(c=3)])
    path.write_bytes(path.read_bytes().replace(b'"b",2', b'"b",3'))
    crc_path(path).unlink()
    opened(path).append([change(d=4)])
    assert crc_path(path).exists()
    assert stored(path) == {"a": 1, "c": 3, "d": 4}


@pytest.mark.parametrize("is_last_write", [True, False])
def test_only_the_last_write_may_lack_a_sector(path: Path, is_last_write: bool) -> None:
    file = opened(path)
    file.append([change(a=1)])
    file.append([change(**{"b" * 600: 2}), change(c=3)])
    if not is_last_write:
        file.append([change(d=4)])
    path.write_bytes(path.read_bytes().replace(b"b" * 512, bytes(512)))
    if is_last_write:
        assert stored(path) == {"a": 1}
    else:
        with pytest.raises(Corrupt):
            opened(path)


def test_no_flipped_bit_and_no_truncation_changes_the_records(path: Path) -> None:
    opened(path).append([change(a=1), change(a=None, b=2)])
    whole = path.read_bytes().rstrip(b"\0") + bytes(2)
    for at, byte in enumerate(whole):
        flipped = [bytes([byte ^ 1 << bit]) + whole[at + 1 :] for bit in range(8)]
        for rest in (b"", *flipped):
            path.write_bytes(whole[:at] + rest)
            with suppress(Corrupt):
                assert stored(path) == {"b": 2}


def test_a_line_without_a_checksum_is_refused(path: Path) -> None:
    opened(path).append([change(a=1)])
    path.write_bytes(path.read_bytes().replace(b"\0", b'[["n","b",2]]\n', 1))
    with pytest.raises(Corrupt, match="is corrupt"):
        stored(path)

"""The file of registrations after crashes, failed writes and many changes."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from registry.agent.local import record_file
from registry.agent.local.record_file import EncodedRecords, RecordFile, encode_record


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
        path.write_bytes(content[:size])
        assert stored(path) == ({"a": 1, "b": 2} if size > content.index(b"\n") else {})
    opened(path).append([change(d=4)])
    assert stored(path) == {"a": 1, "b": 2, "d": 4}


def test_a_failed_write_has_no_effect(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file, write = opened(path), os.pwrite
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
        assert path.stat().st_size < 120 + 2 * record_file.RESERVE_BYTES
        assert len(path.read_bytes().rstrip(b"\0")) < 120


def test_removals_succeed_on_a_full_disk(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(record_file, "RESERVE_BYTES", 40)
    file, write = opened(path), os.pwrite
    file.append([change(a=1, b=2, c=3)])
    size = path.stat().st_size

    def only_in_place(descriptor: int, data: bytes, offset: int) -> int:
        if offset + len(data) > size:
            raise OSError(errno.ENOSPC, "full")
        return write(descriptor, data, offset)

    monkeypatch.setattr(os, "pwrite", only_in_place)
    path.with_suffix(".tmp").symlink_to("/dev/full")
    with pytest.raises(OSError, match="full"):
        file.append([change(d=4)])
    file.append([change(a=None)])
    opened(path).append([change(b=None)])  # after a restart
    assert stored(path) == {"c": 3}
    assert list(path.parent.iterdir()) == [path]


def test_a_lost_sector_costs_only_its_changes(path: Path) -> None:
    opened(path).append([change(a=1), change(a=None, b=2), change(c=3)])
    path.write_bytes(path.read_bytes().replace(b'"b",', bytes(4)))
    opened(path).append([change(d=4)])
    assert stored(path) == {"a": 1, "c": 3, "d": 4}

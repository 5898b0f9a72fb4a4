"""A file and its checksum after crashes, upgrades and changes by hand."""

from pathlib import Path

import pytest

from registry.errors import Corrupt
from registry.runtime.checksummed_files import crc_path, read_checksummed, write_checksummed
from registry.runtime.private_files import replace_private_file


@pytest.mark.parametrize("old", [None, b"old"])
def test_a_crash_between_the_two_files_is_no_damage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, old: bytes | None
) -> None:
    path = tmp_path / "file"
    if old:
        write_checksummed(path, old)
    seen = []

    def replace_and_restart(target: Path, content: bytes) -> None:
        monkeypatch.undo()
        replace_private_file(target, content)
        seen.append(read_checksummed(path, bytes, ""))

    monkeypatch.setattr(
        "registry.runtime.checksummed_files.replace_private_file", replace_and_restart
    )
    write_checksummed(path, b"new")
    assert [*seen, read_checksummed(path, bytes, "")] == [old or b"new", b"new"]


def test_a_file_without_a_checksum_is_accepted_and_gets_one(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text("1")
    assert read_checksummed(path, int, "") == 1
    path.write_text("2")
    with pytest.raises(Corrupt, match=r"changed the file, delete only file\.crc"):
        read_checksummed(path, int, "")
    crc_path(path).unlink()
    assert read_checksummed(path, int, "") == 2


def test_a_deleted_file_is_refused_until_its_checksum_is_deleted(tmp_path: Path) -> None:
    write_checksummed(path := tmp_path / "file", b"1")
    path.unlink()
    with pytest.raises(Corrupt, match=r"file is missing\. .* delete \S+/file\.crc, count again"):
        read_checksummed(path, int, "count again")
    crc_path(path).unlink()
    assert read_checksummed(path, int, "") is None


def test_a_reset_by_deleting_is_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = tmp_path / "file"
    assert read_checksummed(path, int, "", reset="counting starts again") is None
    write_checksummed(path, b"1")
    path.unlink()
    assert read_checksummed(path, int, "", reset="counting starts again") is None
    assert caplog.messages == [f"{path} was deleted, so counting starts again"]
    write_checksummed(path, b"2")
    assert read_checksummed(path, int, "") == 2

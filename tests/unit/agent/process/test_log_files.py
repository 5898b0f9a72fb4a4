"""Log files across restarts, with logrotate, and on a disk that fails."""

import errno
import logging
import os
import resource
import shutil
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from registry.agent.process import logs
from registry.config.values import AuditSink
from registry.features.audit.writer import open_sink

DAY_S = 86400


def opened(path: Path, *, max_bytes: int = 0, max_files: int = 0) -> closing[logs.RotatingFile]:
    limits = {"max_bytes": max_bytes, "max_files": max_files}
    return closing(logs.RotatingFile(path, max_age_s=DAY_S, **limits))


def write(handler: logging.Handler, *lines: str) -> None:
    for line in lines:
        handler.emit(logging.makeLogRecord({"msg": line}))


def texts(directory: Path) -> list[str]:
    """The archives from the oldest, then the current file."""
    return [path.read_text() for path in sorted(directory.iterdir())]


def test_a_restart_appends_and_ends_a_torn_line(tmp_path: Path) -> None:
    (tmp_path / "a.log").write_text("one\ntw")
    with opened(tmp_path / "a.log") as handler:
        write(handler, "three")
    assert texts(tmp_path) == ["one\ntw\nthree\n"]


@pytest.mark.parametrize("formatter", [logs.TextFormatter(), logs.JsonFormatter()])
@pytest.mark.parametrize(("age_s", "files"), [(DAY_S + 60, 2), (DAY_S - 3600, 1)])
def test_the_age_of_a_file_includes_earlier_runs(
    tmp_path: Path, formatter: logging.Formatter, age_s: int, files: int
) -> None:
    first = logging.makeLogRecord({"name": "registry", "created": time.time() - age_s})
    (tmp_path / "a.log").write_text(formatter.format(first) + "\n")
    with opened(tmp_path / "a.log") as handler:
        write(handler, "new")
    assert len(texts(tmp_path)) == files


def test_the_age_of_an_audit_file_includes_earlier_runs(tmp_path: Path) -> None:
    old = '{"created_at":"2020-01-02T03:04:05.123456789Z"}\n'
    (tmp_path / "a.json").write_text(old)
    sink = AuditSink(path=str(tmp_path / "a.json"), rotate_duration_ns=DAY_S * 10**9)
    with closing(open_sink(sink)) as file:
        file.append(b"new\n")
    assert texts(tmp_path) == [old, "new\n"]


def test_the_start_prunes_archives_but_not_the_files_of_others(tmp_path: Path) -> None:
    others = ["a-2.log", "a-20260102.log", "a.log.1"]
    archives = [f"a-{1_700_000_000 * 10**9 + number}.log" for number in range(3)]
    for name in (*others, *archives):
        (tmp_path / name).touch()
    with opened(tmp_path / "a.log", max_files=1):
        assert {path.name for path in tmp_path.iterdir()} == {*others, archives[-1], "a.log"}


def test_the_newest_archive_stays_after_the_clock_went_back(tmp_path: Path) -> None:
    (tmp_path / f"a-{time.time_ns() + 10**15}.log").write_text("older\n")
    with opened(tmp_path / "a.log", max_bytes=4, max_files=1) as handler:
        write(handler, "one", "two")
    assert texts(tmp_path) == ["one\n", "two\n"]


@pytest.mark.parametrize(
    "disturb",
    [
        pytest.param(lambda path: path.rename(path.parent.parent / "moved"), id="moved"),
        pytest.param(lambda path: os.truncate(path, 0), id="copytruncate"),
        pytest.param(lambda path: shutil.rmtree(path.parent), id="directory deleted"),
    ],
)
def test_another_program_takes_the_lines(tmp_path: Path, disturb: Callable[[Path], None]) -> None:
    path = tmp_path / "logs" / "a.log"
    path.parent.mkdir()
    with opened(path, max_bytes=10) as handler:
        write(handler, "one")
        disturb(path)
        write(handler, "two", "six")
    assert texts(path.parent) == ["two\nsix\n"]


def test_a_full_disk_is_reported_once(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    with opened(tmp_path / "a.log") as handler:
        resource.setrlimit(resource.RLIMIT_FSIZE, (6, before[1]))
        try:
            write(handler, "one", "two", "three")
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, before)
        write(handler, "four")
    assert texts(tmp_path) == ["one\nlog lines are lost: count=2\nfour\n"]
    [line] = capsys.readouterr().err.splitlines()
    assert line.startswith("cannot write the log file")


def test_lines_are_written_when_a_rotation_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def refuse(*paths: object) -> None:
        raise OSError(errno.EBUSY, "busy")  # as for a file that is mounted into a container

    monkeypatch.setattr(Path, "rename", refuse)
    with opened(tmp_path / "a.log", max_bytes=4) as handler:
        write(handler, "one", "two", "six")
    assert texts(tmp_path) == ["one\ntwo\nsix\n"]
    assert capsys.readouterr().err.count("cannot rotate") == 1


def test_a_device_keeps_its_name() -> None:
    assert logs.log_path("/dev/stderr") == Path("/dev/stderr")

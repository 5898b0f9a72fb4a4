"""Audit files under rotation, and with a disk that fails or hangs."""

import json
import threading
from pathlib import Path

import pytest

from registry.agent.process.log_files import LogFile
from registry.agent.refusals import Refusals
from registry.agent.telemetry.metrics import Metrics
from registry.config.values import AuditSink
from registry.features.audit.writer import QUEUE_BYTES_MAX, AuditWriter, open_sink


def files_in(directory: Path) -> list[Path]:
    return sorted(directory.iterdir())


def lost(metrics: Metrics) -> float:
    return sum(each.total for each in metrics.cumulative()[1].values())


async def test_files_rotate_by_size_and_the_oldest_are_deleted(tmp_path: Path) -> None:
    sink = AuditSink(path=str(tmp_path / "a.json"), rotate_bytes=4, rotate_max_files=2, mode="640")
    writer = AuditWriter("a", sink, open_sink(sink), Metrics(), Refusals())
    for number in range(9):
        writer.add(b"%d\n" % number)
    await writer.close()
    files = files_in(tmp_path)
    assert [each.read_text() for each in files] == ["3\n4\n", "5\n6\n", "7\n8\n"]
    assert {each.stat().st_mode & 0o777 for each in files} == {0o640}


def test_files_rotate_by_age_and_a_torn_line_is_ended(tmp_path: Path) -> None:
    (tmp_path / "a.json").write_text("torn")
    file = open_sink(AuditSink(path=str(tmp_path / "a.json"), rotate_duration_ns=1))
    file.append(b"new\n")
    file.close()
    assert [each.read_text() for each in files_in(tmp_path)] == ["torn\n", "new\n"]


async def test_after_a_failure_the_file_says_how_many_lines_are_lost(tmp_path: Path) -> None:
    path = tmp_path / "a.json"
    metrics = Metrics()
    sink = AuditSink(path=str(path), delivery_guarantee="enforced")
    writer = AuditWriter("a", sink, open_sink(sink), metrics, Refusals())
    path.unlink()
    path.mkdir()
    assert [await writer.deliver(line) for line in (b"1\n", b"2\n")] == [False, False]
    path.rmdir()
    assert [await writer.deliver(line) for line in (b"3\n", b"4\n")] == [True, True]
    await writer.close()
    gap, *rest = map(json.loads, path.read_text().splitlines())
    assert (gap["payload"]["count"], rest, lost(metrics)) == (2, [3, 4], 2)


async def test_a_hanging_disk_blocks_nothing_and_the_queue_is_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sink = AuditSink(path="/dev/null")
    metrics = Metrics()
    released = threading.Event()
    monkeypatch.setattr(LogFile, "append", lambda self, lines: released.wait())
    writer = AuditWriter("a", sink, open_sink(sink), metrics, Refusals())
    for _ in range(7):
        await writer.deliver(bytes(QUEUE_BYTES_MAX // 4))
    assert lost(metrics) == 3
    released.set()
    await writer.close()

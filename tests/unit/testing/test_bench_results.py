"""The benchmark's arithmetic: percentiles, verdicts and merged runs."""

from __future__ import annotations

from pathlib import Path
from xml.etree import ElementTree

import msgspec
import pytest

from support.bench.__main__ import main
from support.bench.goals import GOALS
from support.bench.lag import Lag, percentile_ms
from support.bench.results import RATE, BenchResults, BenchRow
from support.bench.workloads import WORKLOADS


@pytest.mark.parametrize(
    ("late_ms", "expected_ms"),
    [
        pytest.param([0] * 4000 + [1000], 990, id="one stall among many notes"),
        pytest.param([30, 1, 28], 24, id="two stalls share the allowed time"),
        pytest.param([5] * 1000, 4.99, id="steady"),
        pytest.param([9], 0, id="less than a thousandth of the time"),
    ],
)
def test_the_lag_is_a_percentile_of_time(late_ms: list[float], expected_ms: float) -> None:
    assert percentile_ms(late_ms, duration_ms=10_000) == pytest.approx(expected_ms)


VERDICTS = {
    "below the must": (BenchRow("kv_get", RATE, [191], [100]), "NO"),
    "above the must": (BenchRow("kv_get", RATE, [193], [100]), "yes"),
    "each round has its hello": (BenchRow("kv_get", RATE, [30, 60, 10], [10, 20, 30]), "aim"),
    "lag": (BenchRow("kv_get", RATE, [193], [100], lag=Lag(21, 3, 30)), "yes, LAG"),
    "more memory": (BenchRow("rss_empty", "MiB", [71]), "NO"),
    "less time": (BenchRow("start", "ms", [1], others={"consul": [2000]}), "aim"),
    "growth": (BenchRow("scale_keys_write", "x", [1.31]), "NO"),
    "an engine's own limit": (BenchRow("kv_put_etcd", RATE, [8000], raft=[30_000]), "yes"),
    "its share of Raft": (BenchRow("kv_put_etcd", RATE, [6000], raft=[10_000]), "yes"),
    "below both": (BenchRow("kv_put_etcd", RATE, [5999], raft=[10_000]), "NO"),
    "no engine": (BenchRow("kv_put_etcd", skipped="etcd is not installed"), "skipped"),
    "error": (BenchRow("kv_get", error="no leader"), "FAILED"),
}


@pytest.mark.parametrize(("row", "verdict"), VERDICTS.values(), ids=VERDICTS)
def test_verdicts(row: BenchRow, verdict: str) -> None:
    assert row.verdict == verdict


def test_each_workload_has_a_goal() -> None:
    assert list(WORKLOADS) == list(GOALS)


def test_a_later_run_replaces_its_rows(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    first = [BenchRow("kv_get", RATE, [777], [100]), BenchRow("rss_empty", "MiB", [44])]
    later = [BenchRow("kv_get", RATE, [222], [100], {"<a>": [111]}), BenchRow("kv_put", error="x")]
    files = [tmp_path / "first.json", tmp_path / "results.json"]
    for file, rows in zip(files, (first, later), strict=True):
        file.write_bytes(msgspec.json.encode(BenchResults(rows=rows)))
    assert main([f"--out={tmp_path}", "--draw", *map(str, files)]) == 1
    picture = "".join(ElementTree.parse(tmp_path / "results.svg").getroot().itertext())
    for text in (capsys.readouterr().out, picture):
        assert "222 req/s" in text
        assert "44.0 MiB" in text
        assert "777" not in text

"""A very short form of `make bench`. It checks that figures arrive, not how good they are."""

import json
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from benchmarks.__main__ import main

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="the benchmark reads /proc"),
    pytest.mark.skipif(not shutil.which("go"), reason="go is not installed"),
]


def test_two_rows_with_the_registry_as_its_own_peer(tmp_path: Path) -> None:
    peer = shlex.join([sys.executable, "-m", "registry"])
    short = ["--only=put_traced,put_cas,etcd_put", "--seconds=0.1", "--network=127.15.99"]
    assert main([*short, f"--vs={peer}", f"--out={tmp_path}"]) == 0
    results = json.loads((tmp_path / "results.json").read_text())
    assert list(results["rows"]) == ["put_traced", "put_cas"]
    for row in results["rows"].values():
        assert [figures["cpu_us"] > 0 for figures in row["ours"] + row["peer"]] == [True, True]
    assert list(results["etcd" if shutil.which("etcd") else "skipped"]) == ["etcd_put"]
    assert results["setting"]["peer"].startswith("registry ")
    assert "notify" in results["setting"]["plugins_hidden"]


def test_a_row_of_a_slightly_aged_server(tmp_path: Path) -> None:
    peer = shlex.join([sys.executable, "-m", "registry"])
    short = ["--only=aged_rocksdict_get_missing", "--aged-keys=2000", "--network=127.15.98"]
    assert main([*short, f"--vs={peer}", f"--out={tmp_path}"]) == 0
    report = (tmp_path / "results.md").read_text()
    assert "An aged server needs up to" in report
    assert "KiB written" in report


@pytest.mark.skipif(not shutil.which("serf"), reason="serf is not installed")
def test_the_first_step_of_a_growing_fleet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("benchmarks.sizing.CORE_SHARE", 0)
    monkeypatch.setattr("benchmarks.rows.pool._BYSTANDER_MS_MAX", 60_000)  # the machine may be busy
    peer = shlex.join([sys.executable, "-m", "registry"])
    short = ["--only=sizing_raft", "--members=100", "--seconds=0.1", "--network=127.15.97"]
    assert main([*short, f"--vs={peer}", f"--out={tmp_path}"]) == 0
    steps = json.loads((tmp_path / "results.json").read_text())["sizing"]["sizing_raft"]
    assert list(steps) == ["10"]


def test_jobs_of_the_wide_benchmark(tmp_path):
    peer = shlex.join([sys.executable, "-m", "registry"])
    jobs = ["keys.tree.watched", "keys.tree.scattered", "keys.tree.first", "values.set"]
    short = ["--only=wide", f"--jobs={','.join(jobs)}", "--size=0.02", "--network=127.15.96"]
    assert main([*short, f"--vs={peer}", f"--out={tmp_path}"]) == 0
    rows = json.loads((tmp_path / "results.json").read_text())["wide"]
    assert [row["name"] for row in rows] == jobs
    costs = [each for row in rows for both in row["costs"].values() for each in both]
    assert [each["cpu_ms"] > 0 and each["peak_mib"] > 0 for each in costs] == [True] * 16
    writes = {row["name"] for row in rows if row["costs"]["ours"][0]["write_ms"]}
    assert writes == {"keys.tree.scattered"}

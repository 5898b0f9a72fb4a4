"""A very short form of `make bench`. It checks that figures arrive, not how good they are."""

from __future__ import annotations

import json
import os
import shutil
import signal
import sys
import time
from pathlib import Path

import pytest

from support.bench.__main__ import main
from support.bench.agents import OURS, cluster, lag_measured
from support.bench.lag import LagTrace, summarize

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="the benchmark reads /proc"),
]


@pytest.mark.skipif(not shutil.which("wrk"), reason="wrk is not installed")
def test_a_short_run_survives_a_broken_peer(tmp_path: Path) -> None:
    short = ["--only=kv_put_c1", "--rounds=1", "--seconds=1"]
    assert main([*short, "--vs=broken=false", f"--out={tmp_path}"]) == 0
    (row,) = json.loads((tmp_path / "results.json").read_text())["rows"]
    assert len(row["ours"]) == len(row["hello"]) == 1
    assert row["lag"]["longest_ms"] > 0
    assert row["others"] == {"broken": []}
    assert "FAILED" in (tmp_path / "results.md").read_text()
    assert "kv_put_c1" in (tmp_path / "results.svg").read_text()


def test_the_meter_sees_a_stall() -> None:
    traces: list[LagTrace] = []
    with cluster(OURS) as (agent,), lag_measured([agent], traces):
        os.kill(agent.pid, signal.SIGSTOP)
        time.sleep(0.2)  # the stall
        os.kill(agent.pid, signal.SIGCONT)
    lag = summarize(traces)
    assert lag is not None
    assert lag.p999_ms > 150

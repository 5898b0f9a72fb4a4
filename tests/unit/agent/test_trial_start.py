"""A trial start that crashes or hangs forbids the stop, and shows no output to the caller."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from registry.agent.self_checks import trial_start

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("source", "limit_s", "reason"),
    [
        ("raise ImportError('s3cret')", 60, "would fail to restart, because of its installation"),
        ("import time; time.sleep(60)", 0.3, "did not end within 0.3 s"),
    ],
    ids=["crashes", "hangs"],
)
async def test_a_broken_dependency(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str, limit_s: float, reason: str
) -> None:
    (tmp_path / "rocksdict.py").write_text(source)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(trial_start, "TRIAL_S", limit_s)
    trial = await trial_start.run_trial("a", ["-dev"])
    assert reason in trial.objection
    assert "s3cret" not in trial.objection

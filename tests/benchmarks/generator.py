"""Runs the load generator. `load/main.go` describes the fields of a job."""

import json
import subprocess
from pathlib import Path
from typing import Any

import msgspec

Job = dict[str, Any]

#: A job that takes longer than this, beside its measured time, is stuck.
_TIMEOUT_S = 480


class Outcome(msgspec.Struct, frozen=True):
    """What the load generator saw. The fields have its names."""

    ops: int = 0
    wall: float = 0.0  # seconds
    cpu: list[float] | None = None  # seconds, for each process of the job
    p50: float | None = None  # ms
    p99: float | None = None
    bytes: int = 0  # of all responses
    found: list[str] | None = None  # the matches of the job's `collect`
    refused: int = 0  # with 429, in an open loop
    errors: int = 0
    error: str = ""  # the first one


def generate(generator: Path, job: Job) -> Outcome:
    """Run a job to its end. Raises RuntimeError if the generator crashes."""
    timeout_s = _TIMEOUT_S + job.get("seconds", 0)
    done = subprocess.run(
        [generator], input=json.dumps(job), capture_output=True, text=True, timeout=timeout_s
    )
    if done.returncode:
        raise RuntimeError(f"load generator: {done.stderr[:300]}")
    return msgspec.json.decode(done.stdout, type=Outcome)

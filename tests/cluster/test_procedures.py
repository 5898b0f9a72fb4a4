"""The sequences of `support/procedures` on processes, with PostgreSQL."""

from __future__ import annotations

import os
import random
from contextlib import closing
from pathlib import Path

import pytest

from support.log_engines.engines import missing, running_engine
from support.procedures.machines import Processes
from support.procedures.sequence import random_steps, run_sequence
from support.runs.campaign import size
from support.runs.seeds import seed_from


@pytest.mark.campaign
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("number", range(size(1, 6)))
def test_green_means_that_it_works(number: int, tmp_path: Path) -> None:
    if reason := missing("postgres"):
        pytest.skip(reason)
    print(f"PROCEDURES_SEED={(seed := seed_from('PROCEDURES_SEED'))}; the logs are in {tmp_path}")
    rng = random.Random(seed + number)
    steps = random_steps(rng)
    with (
        running_engine("postgres") as engine,
        closing(Processes(tmp_path, engine.arguments)) as machines,
    ):
        run_sequence(machines, tmp_path, rng, os.environ.get("PROCEDURES", "").split() or steps)

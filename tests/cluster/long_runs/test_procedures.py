"""The sequences of `support/procedures` on processes: an ordinary week, and random ones."""

import os
import random
from contextlib import closing
from pathlib import Path

import pytest

from registry.plugins.discovery import IGNORE_VARIABLE
from support.log_engines.engines import missing, running_engine
from support.procedures import manual, probes
from support.procedures.machines import Processes
from support.procedures.prometheus import running_prometheus
from support.procedures.sequence import other_plugins, random_steps, run_sequence
from support.procedures.site import Site
from support.procedures.week import WEEK
from support.runs.campaign import size
from support.runs.seeds import seed_from


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_an_ordinary_week_pages_nobody(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(IGNORE_VARIABLE, other_plugins())
    quick = '-hcl=autopilot { server_stabilization_time = "2s" }'
    with closing(Processes(tmp_path, [quick])) as machines:
        site = Site(machines, tmp_path, random.Random(0))
        manual.install(site)
        probes.add_values(site)
        manual.back_up(site)
        with running_prometheus(site) as prometheus:
            for step in WEEK:
                step(site)
                prometheus.write_targets()
                status, text = site.attempt("status", at=site.rng.choice(site.running))
                assert status == 0, f"after {step.__name__}:\n{text}"
            site.run("backup verify")
            warnings = prometheus.has_fired("warning")
            assert "RegistryServiceDown slow" in warnings  # so it has watched for long enough
            assert "RegistryServiceDown batch" not in warnings
            assert not prometheus.has_fired("critical")

            first, second, _ = site.servers
            site.stop(first, kills=True)
            site.wait("status asks for a repair", lambda: site.attempt("status")[0] == 3)
            site.stop(second, kills=True)
            site.wait("it pages", lambda: "RegistryNoLeader" in prometheus.has_fired("critical"))
            assert site.attempt("status")[0] == 2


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

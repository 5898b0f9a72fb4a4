"""One sequence of procedures and faults, and the judgement after each step."""

import os
import random
import re
import time
from collections.abc import Sequence
from importlib.metadata import entry_points
from pathlib import Path
from unittest.mock import patch

from registry.plugins.discovery import GROUP, IGNORE_VARIABLE
from support.procedures import manual, probes
from support.procedures.faults import FAULTS, MISTAKES
from support.procedures.machines import Machines
from support.procedures.site import PATIENCE_S, Site, Violation

STEPS = {each.__name__: each for each in (*manual.PROCEDURES, *FAULTS, *MISTAKES)}

#: A probe may fail for this long while `status` is green, or does not name the mistake.
NOTICE_S = 30

_PROCEDURES = 3


def random_steps(rng: random.Random) -> list[str]:
    steps = []
    for procedure in rng.choices(manual.PROCEDURES, k=_PROCEDURES):
        steps.append(procedure.__name__)
        if rng.random() < 0.6:
            steps.append(rng.choice((*FAULTS, *MISTAKES)).__name__)
    return steps


def other_plugins() -> str:
    """The installed plugins that the agents do not load."""
    return ",".join(entry_points(group=GROUP).names - {"backup"})


def run_sequence(machines: Machines, root: Path, rng: random.Random, steps: Sequence[str]) -> None:
    """Raises `Violation`. A mistake lasts through the next procedure, unless it hinders that."""
    machines.note("runs", " ".join(steps))
    site = Site(machines, root, rng)
    with patch.dict(os.environ, {IGNORE_VARIABLE: other_plugins()}):
        manual.install(site)
        probes.prepare(site)
        probes.add_values(site)
        manual.back_up(site)
        users = probes.Probes(site)
        for number, name in enumerate(steps, 1):
            if not site.mistake:
                probes.add_values(site)
            machines.note(f"step {name}")
            STEPS[name](site)
            is_mistake = STEPS[name] in MISTAKES and site.mistake is not None
            _judge(site, users, must_name=is_mistake)
            if site.mistake and (not is_mistake or number == len(steps)):
                site.mend()
                _judge(site, users)


def _judge(site: Site, users: probes.Probes, *, must_name: bool = False) -> None:
    """Wait until the probes pass and `status` is green, or until `status` names the mistake.

    A procedure may have ended a mistake. A new one must be named, even if a cache still hides it.
    """
    began_s = explained_s = time.monotonic()
    while True:
        probed_s = time.monotonic()
        failures = users.failures()
        status, text = site.attempt("status", at=site.rng.choice(site.running))
        if site.mistake and status and _names(text, site.mistake.cause):
            site.machines.note("failures named" if failures else "mistakes named early")
            return
        if not (failures or must_name) and (not status or site.mistake):
            site.machines.note("probes passed")
            return
        site.machines.note("probes repeated", failures)
        details = f"the probes say {failures or 'nothing'}, and status ends with {status}:\n{text}"
        if status and not site.mistake:
            explained_s = time.monotonic()
        if probed_s - explained_s > NOTICE_S:
            raise Violation("unnamed cause" if status else "false green", details)
        if probed_s - began_s > PATIENCE_S:
            raise Violation("broken cluster" if failures else "false alarm", details)
        time.sleep(3 + (probed_s - began_s) / 3)


def _names(text: str, cause: Sequence[str]) -> bool:
    lines = text.lower().splitlines()
    return any(all(re.search(each, line) for each in cause) for line in lines)

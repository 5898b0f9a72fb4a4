"""Mutation check of the simulation: it must notice when a safety rule is missing.

For every safety rule there are runs that must fail without it and succeed with it
(consensus.md, section 15). Each entry also names the expected failure: a checker that reports
another one is probably wrong itself.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import pytest

from mutations.table import CORE_RULES
from registry.raft.invariants import InvariantViolated
from registry.raft.shell.leader_snapshots import Leadership
from support.checkers import Violation
from support.clock import MS
from support.network import NetworkFaults
from support.safety_rules import without
from support.simulation import Options, Simulation, T

#: Seeds to try before the check gives up; most rules need only the first few.
SEEDS = range(80)

#: A mix of all faults.
ROUGH = Options(
    servers=3,
    duration=15 * T,
    crash_every=2 * T,
    crash_point=0.001,
    partition_every=2 * T,
    pause_every=6 * T,
    transfer_every=4 * T,
    change_every=2 * T,
    compact_after=15,
    trailing=3,
    clients=4,
    network=NetworkFaults(drop=0.05, duplicate=0.1, delay_max=20 * MS, tail=0.02, tail_delay_max=T),
    sync_max=30 * MS,
    stall=0.005,
    wander=0.3,
    clock_drift=0.09,
    deaf_when_paused=True,
    entries_per_append=2,
    inflight_messages=4,
)


@dataclass(frozen=True)
class Hunt:
    """The runs that reveal a missing rule, and the invariants that they then break."""

    found_as: tuple[str, ...]
    options: Options = field(default=ROUGH)
    #: The first seed to try, which has revealed the missing rule before.
    seed: int = 0


HUNTS = {
    "S-2": Hunt(("I-10", "I-9", "I-1"), seed=15),
    "S-3": Hunt(("I-10",)),
    "R-3": Hunt(("I-7",)),
    "R-10": Hunt(
        ("I-4", "I-9"),
        Options(put_back_every=T, crash_every=T, change_every=0, duration=20 * T),
        seed=27,
    ),
    # All timers expire together, again and again: regression scenario 39.
    "R-13": Hunt(("I-17",), Options(aligned_timers=True, duration=12 * T)),
    "R-14": Hunt(("I-4",), seed=5),
    "R-15": Hunt(("I-17",), Options(duration=4 * T)),
    # Pre-vote would hide a missing R-16, so it is off. Broken links make servers campaign.
    "R-16": Hunt(
        ("I-15",),
        Options(
            duration=20 * T,
            without_pre_vote=1.0,
            partition_every=2 * T,
            partitions=("link", "bridge", "deaf", "heal"),
            network=NetworkFaults(tail=0.05, tail_delay_max=T),
            clients=1,
            think_time=200 * MS,
            consistent=0.0,
            sync_max=MS,
        ),
    ),
    "R-17": Hunt(("I-17",)),
    # Without pre-vote, the term of an isolated server runs ahead.
    "R-18": Hunt(
        ("I-17",),
        Options(
            duration=15 * T,
            without_pre_vote=0.5,
            partition_every=3 * T,
            partitions=("isolate", "heal"),
        ),
        seed=20,
    ),
    "R-23": Hunt(("BrokenPromise", "I-3", "I-5", "I-7")),
    "R-27": Hunt(("I-17",)),
    "R-29": Hunt(("I-17",), seed=24),
    # "Figure 8": leaders that crash soon after their election, one entry per message.
    "R-31": Hunt(
        ("I-4",),
        Options(
            duration=15 * T,
            crash_elected=0.7,
            crash_every=4 * T,
            network=NetworkFaults(delay_min=MS, delay_max=20 * MS, drop=0.05),
            entries_per_append=1,
            inflight_messages=1,
            clients=6,
            reads=0.2,
            think_time=30 * MS,
            sync_max=10 * MS,
        ),
    ),
    # A new leader with a slow disk, and many readers that already know it.
    "R-34": Hunt(
        ("I-13",),
        Options(
            duration=10 * T,
            transfer_every=T // 2,
            clients=10,
            think_time=4 * MS,
            wander=0.5,
            sync_max=60 * MS,
            network=NetworkFaults(delay_min=MS // 10, delay_max=MS),
        ),
    ),
    # Isolated leaders that receive reads as soon as they return.
    "R-35": Hunt(
        ("I-13",),
        Options(
            duration=15 * T,
            pause_every=T,
            partition_every=2 * T,
            deaf_when_paused=True,
            clients=10,
            think_time=6 * MS,
            consistent=1.0,
            wander=0.5,
            sync_max=MS,
        ),
        seed=4,
    ),
    # Late replies arrive although the leader is isolated by then.
    "R-36": Hunt(
        ("I-15",),
        Options(
            duration=30 * T,
            partition_every=2 * T,
            partitions=("isolate", "heal"),
            network=NetworkFaults(
                delay_max=10 * MS, tail=0.1, tail_delay_max=T, cuts_lose_under_way=False
            ),
            clients=1,
            think_time=200 * MS,
            consistent=0.0,
            wander=0.3,
            clock_drift=0.09,
            sync_max=MS,
        ),
        seed=11,
    ),
    "R-37": Hunt(
        ("I-15", "I-13"),
        Options(
            duration=30 * T,
            crash_every=T,
            pause_every=2 * T,
            deaf_when_paused=True,
            partition_every=3 * T,
            clients=2,
            think_time=40 * MS,
            consistent=0.0,
            wander=0.4,
            sync_max=MS,
        ),
        seed=20,
    ),
    "R-40": Hunt(
        ("I-11",),
        Options(servers=5, duration=30 * T, change_every=T // 3, crash_every=T, partition_every=T),
    ),
    "R-41": Hunt(
        ("I-11",),
        Options(
            servers=4,
            duration=30 * T,
            change_every=T // 4,
            crash_every=T,
            partition_every=T,
            network=NetworkFaults(delay_min=5 * MS, delay_max=60 * MS, drop=0.05),
        ),
    ),
    # New servers on a slow network, under a load of writes.
    "R-43": Hunt(
        ("I-12",),
        Options(
            duration=10 * T,
            change_every=T // 4,
            clients=8,
            reads=0.0,
            think_time=10 * MS,
            network=NetworkFaults(delay_min=20 * MS, delay_max=80 * MS),
            entries_per_append=1,
            inflight_messages=1,
        ),
    ),
    "R-44": Hunt(("I-11",), Options(change_every=T // 3, clients=2)),
    "R-45": Hunt(("I-7", "I-12")),
    # The new leader and the old one cannot reach each other.
    "R-48": Hunt(
        ("I-15",),
        Options(
            duration=20 * T,
            transfer_every=T // 2,
            partition_every=T,
            partitions=("link", "mute", "heal"),
            network=NetworkFaults(tail=0.2, tail_delay_max=T, cuts_lose_under_way=False),
            clients=1,
            think_time=200 * MS,
            consistent=0.0,
            sync_max=MS,
        ),
        seed=5,
    ),
    "R-52": Hunt(("I-6", "I-5")),
}

#: Rules that random runs cannot test, because another rule hides their absence. Each has a scripted
#: scenario in `tests/unit/raft/test_regressions.py`.
HIDDEN = {
    "R-24": "a leader's first append to a follower cuts a stale tail before it could be counted",
    "R-25": "after exact backtracking (R-26) no stale tail outlives the first append",
    "R-26": "only speed depends on it",
}


def outcome(seed: int, options: Options, *missing_rules: str) -> str | None:
    """The result of a run: the violated invariant, the name of an error, or None if it succeeds."""
    try:
        with without(*missing_rules):
            Simulation(seed, options).run()
    except Violation as violation:
        return violation.invariant
    except InvariantViolated:
        return "BrokenPromise"
    return None


def test_every_rule_has_a_check() -> None:
    assert HUNTS.keys() | HIDDEN.keys() == CORE_RULES.keys()
    assert not HUNTS.keys() & HIDDEN.keys()


@pytest.mark.parametrize("rule", HUNTS)
def test_a_missing_rule_is_noticed(rule: str) -> None:
    hunt = HUNTS[rule]
    for seed in (hunt.seed, *SEEDS):
        found = outcome(seed, hunt.options, rule)
        if found is not None:
            assert found in hunt.found_as
            assert outcome(seed, hunt.options) is None, "it must succeed with the rule"
            return
    pytest.fail(
        f"nothing was noticed in {len(SEEDS)} runs without {rule}: {CORE_RULES[rule].damage}"
    )


class EndlessLeadership(Leadership):
    """Never ends, and always has the current term."""

    __slots__ = ()
    is_over = False
    term = property(lambda self: self._core.term, lambda self, term: None)


def test_a_snapshot_transfer_that_outlives_its_leadership_is_noticed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    options = replace(ROUGH, snapshot_max=T, compact_after=10, trailing=0)
    for seed in SEEDS:
        with monkeypatch.context() as patch:
            patch.setattr("support.simulation.snapshots.Leadership", EndlessLeadership)
            found = outcome(seed, options)
        if found is not None:
            assert found == "BrokenPromise"
            assert outcome(seed, options) is None, "it must succeed with the real leadership"
            return
    pytest.fail(f"nothing was noticed in {len(SEEDS)} runs")

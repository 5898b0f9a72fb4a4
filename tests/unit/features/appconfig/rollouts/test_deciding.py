"""What the leader makes of the evidence, with the default terms."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from registry.features.appconfig.files.policy import DEFAULT_TERMS
from registry.features.appconfig.rollouts.deciding import (
    Advance,
    Judgement,
    Stopwatch,
    Verdict,
    decide,
)
from registry.features.appconfig.rollouts.fleet import Candidate
from registry.features.appconfig.rollouts.records import (
    BAKING,
    CONFIRMING,
    GONE,
    STARTING,
    Instance,
    Rollout,
    State,
    Trial,
)
from registry.values.catalog import CRITICAL

ROLLOUT = Rollout(app="web", terms=DEFAULT_TERMS)
STEADY = Instance(
    app="web", node="n", id="", service="web", profiles=(), follows=True, is_attested=True
)
FLAPPING = replace(STEADY, is_flapping=True)
SILENT = replace(STEADY, profiles=None, follows=False)
EU = replace(STEADY, profiles=("eu",))


def trial(instance: Instance = STEADY, **fields: Any) -> Trial:
    return replace(
        Trial(instance=instance, number=1, step=0, has_release=True, was_ready=True), **fields
    )


READY = trial()
DOWN = trial(health=CRITICAL, is_recovering=True, was_ready=False)


def next_decision(
    trials: Sequence[Trial], others: Sequence[Instance] = (), **fields: Any
) -> tuple[int, Advance | Verdict]:
    """The seconds until the leader decides something if nothing changes, and that decision."""
    trials = [replace(it, instance=replace(it.instance, id=f"t{n}")) for n, it in enumerate(trials)]
    fleet = [Candidate(replace(each, id=f"o{n}")) for n, each in enumerate(others)]
    rollout, watch, now_ms = replace(ROLLOUT, **fields), Stopwatch(), 0
    while (due := decide(rollout, trials, fleet, Judgement(), watch, now_ms)) is None:
        assert watch.due_ms, "it would wait forever"
        now_ms = watch.due_ms
    return now_ms // 1000, due


@pytest.mark.parametrize(
    ("trials", "after_s", "reason"),
    [
        ([trial(failures=1)], 0, "failed a check"),
        ([trial(FLAPPING, failures=1)], 0, "failed a check"),
        ([trial(failures=1)] * 2 + [READY] * 17, 0, "2 of 19 instances failed"),
        ([trial(error="no")] + [READY] * 50, 0, "rejected it"),
        ([trial(health=CRITICAL)], 30, "longer than the grace period"),
        ([trial(has_release=False)], 120, "did not apply it"),
        ([trial(asked_index=1)], 120, "did not pass all health checks"),
        ([trial(health=GONE)] * 2 + [READY], 30, "2 of 3 instances deregistered"),
        pytest.param([trial(SILENT, health=GONE)] * 3, 30, "deregistered", id="may-be-restarting"),
        ([DOWN], 120, "did not recover from an earlier failure"),
        ([replace(DOWN, has_joined=True), READY], 120, "started with it"),
        ([trial(SILENT, health=CRITICAL)] + [trial(SILENT)] * 10, 120, "1 of 11"),
    ],
)
def test_a_release_is_rolled_back(trials: list[Trial], after_s: int, reason: str) -> None:
    at_s, due = next_decision(trials, step=2, phase=CONFIRMING, is_open=True)
    assert isinstance(due, Verdict)
    assert (at_s, due.state.is_published) == (after_s, False)
    assert reason in due.reason


@pytest.mark.parametrize(
    "trials",
    [
        [READY],
        [trial(health=GONE), READY],
        [trial(health=CRITICAL)] + [READY] * 9,
        [trial(FLAPPING, failures=5), READY],
        [trial(SILENT, failures=1)] + [trial(SILENT)] * 9,
        [trial(EU, health=GONE, has_joined=True), READY],
        [trial(FLAPPING, health=CRITICAL), READY],
    ],
)
def test_a_bake_ends_despite_noise(trials: list[Trial]) -> None:
    assert next_decision(trials, phase=BAKING) == (120, Advance(0, CONFIRMING))


@pytest.mark.parametrize(
    ("step", "trials", "others", "taken"),
    [
        pytest.param(0, [], [FLAPPING] * 9 + [STEADY, SILENT], [STEADY], id="best-evidence"),
        pytest.param(0, [READY], [STEADY] * 9 + [EU], [EU], id="each-profile"),
        pytest.param(0, [trial(health=GONE)], [STEADY] * 9, [STEADY], id="replacement"),
        pytest.param(1, [READY], [STEADY] * 11, [STEADY] * 2, id="share"),
        pytest.param(2, [READY], [STEADY] * 11 + [SILENT], [STEADY] * 3, id="paced"),
        pytest.param(2, [READY], [SILENT] * 9, [SILENT] * 9, id="watched-last"),
    ],
)
def test_a_step_takes(
    step: int, trials: list[Trial], others: list[Instance], taken: list[Instance]
) -> None:
    _, due = next_decision(trials, others, step=step, phase=STARTING)
    assert isinstance(due, Advance)
    assert [replace(each, id="") for each in due.taken] == taken


def test_the_instance_whose_checks_have_changed_least_comes_first() -> None:
    fleet = [Candidate(replace(STEADY, id=str(n)), changes=3 * (n != 7)) for n in range(20)]
    due = decide(ROLLOUT, [], fleet, Judgement(), Stopwatch(), 0)
    assert due == Advance(0, STARTING, [fleet[7].instance])


@pytest.mark.parametrize(
    ("down", "is_new", "healthy", "is_taken"),
    [
        (EU, True, [STEADY], True),
        (EU, False, [STEADY], False),
        (EU, False, [], True),
        (SILENT, True, [STEADY], False),
        (replace(SILENT, service="worker"), True, [STEADY], True),
    ],
)
def test_an_instance_that_is_down_is_taken_if_no_other_can_stand_for_it(
    down: Instance, is_new: bool, healthy: list[Instance], is_taken: bool
) -> None:
    fleet = [Candidate(replace(down, id="d"), CRITICAL, is_newly_down=is_new)]
    trials = [trial(each) for each in healthy]
    due = decide(replace(ROLLOUT, step=2), trials, fleet, Judgement(), Stopwatch(), 0)
    assert isinstance(due, Advance)
    assert bool(due.taken) == is_taken


def test_a_fix_reaches_failed_instances_that_are_only_watched() -> None:
    assert next_decision([replace(DOWN, instance=SILENT)], step=2) == (0, Advance(2, BAKING))


def test_the_first_step_waits_a_grace_time_for_instances_that_still_restart() -> None:
    down = Candidate(replace(STEADY, id="d"), CRITICAL, is_newly_down=True)
    fleet, watch = [down, Candidate(STEADY)], Stopwatch()
    assert decide(ROLLOUT, [], fleet, Judgement(), watch, 0) is None
    assert decide(ROLLOUT, [], fleet, Judgement(), watch, 30_000) == Advance(0, STARTING, [STEADY])


def test_the_last_instance_does_not_replace_one_that_has_vanished() -> None:
    verdict = Verdict(
        State.FAILED, "1 instance deregistered or went into maintenance after getting it, in step 1"
    )
    gone = trial(health=GONE)
    assert next_decision([replace(gone, was_ready=False)], [STEADY]) == (30, verdict)
    assert next_decision([replace(gone, was_ready=True)], [STEADY])[1].taken


@pytest.mark.parametrize(("has_restarted", "after_s"), [(True, 0), (False, 30)])
def test_after_one_restart_that_of_the_next_is_awaited(has_restarted: bool, after_s: int) -> None:
    trials = [trial(has_restarted=True), trial(has_restarted=has_restarted)]
    assert next_decision(trials, [STEADY] * 2, step=2)[0] == after_s


def test_new_instances_are_watched_until_the_last_bake_ends() -> None:
    rollout = replace(ROLLOUT, step=2, phase=BAKING, phase_index=5, is_open=True)
    fleet = [Candidate(replace(STEADY, id=str(n)), CRITICAL, create_index=n) for n in (4, 6)]
    watch = Stopwatch()
    found = [decide(rollout, [READY], fleet, Judgement(), watch, at) for at in (0, 120_000)]
    assert found == [Advance(2, BAKING, [fleet[1].instance]), Advance(2, CONFIRMING)]

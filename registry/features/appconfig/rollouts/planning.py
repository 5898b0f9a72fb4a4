"""Decides how a new release begins for one application: at once, or in which steps."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from msgspec.structs import replace

from registry.features.appconfig.rollouts.choosing import groups_of
from registry.features.appconfig.rollouts.fleet import (
    Candidate,
    gaps_of,
    health_by_place,
    read_fleet,
    services_of,
)
from registry.features.appconfig.rollouts.records import Gap, Instance, Rollout, State, Step, Trial
from registry.runtime.wall_clock import now_ms
from registry.storage.store import Reader
from registry.values.quote import first_few

_NAMED_MAX: Final = 10


class Planned(NamedTuple):
    rollout: Rollout  # with its first state, the reason for that state, its steps and its gaps
    instances: list[list[Instance]]  # that each of its planned steps takes


def plan_rollout(
    rollout: Rollout, changed_profiles: Collection[str], attesting: Collection[str], reader: Reader
) -> Planned:
    """Plan a rollout that has its terms, if its instances stay as they are."""
    fleet = list(read_fleet(reader, rollout, attesting, now_ms()))
    if not fleet:
        if any(health_by_place(reader, each) for each in services_of(rollout)):
            return _at_once(rollout, State.APPLIED, "no instance has a profile that changes")
        return _at_once(rollout, State.APPLIED, "no instance is known; nothing will roll this back")
    rollout = replace(rollout, gaps=tuple(_gaps(rollout, fleet, changed_profiles)))
    steps = list(_steps(rollout, fleet))
    if not any(each.follows for _, taken in steps for each in taken):
        return _at_once(rollout, State.UNTRIED, "no serving instance follows changes")
    planned = tuple(step for step, _ in steps)
    rollout = replace(rollout, state=State.RUNNING, planned_steps=planned)
    return Planned(rollout, [taken for _, taken in steps])


def _at_once(rollout: Rollout, state: State, reason: str) -> Planned:
    return Planned(replace(rollout, state=state, reason=reason), [])


def _gaps(
    rollout: Rollout, fleet: list[Candidate], changed_profiles: Collection[str]
) -> Iterator[Gap]:
    yield from gaps_of(fleet)
    labels = {name for each in fleet for name in each.labels}
    for step in (each for each in rollout.terms.steps if ":" in each and each not in labels):
        yield Gap(0, f"the step {step} names no instance whose result changes")
    used = {name for each in fleet for name in each.instance.profiles or ()}
    if unused := [name for name in changed_profiles if name not in used]:
        yield Gap(0, f"no instance reports the profile {first_few(unused, _NAMED_MAX)}")


def _steps(rollout: Rollout, fleet: list[Candidate]) -> Iterator[tuple[Step, list[Instance]]]:
    """Yield the steps that take instances."""
    trials: list[Trial] = []
    for position, name in enumerate(rollout.terms.steps):
        groups = groups_of(trials, fleet, rollout.salt)
        if taken := [each for group in groups for each in group.lacking(name)]:
            trials += (Trial(instance=each, number=0, step=position) for each in taken)
            yield Step(position, name, len(taken)), taken

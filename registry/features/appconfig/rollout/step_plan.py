"""Decides how a new release begins for one application: at once, or in which steps."""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from registry.api_objects.reasons import Cause, Reason
from registry.api_objects.rollouts import State
from registry.features.appconfig.rollout.canary_selection import groups_of
from registry.features.appconfig.rollout.fleet import (
    Candidate,
    has_members,
    read_fleet,
)
from registry.features.appconfig.rollout.records import Canary, Gap, Instance, Rollout, Step
from registry.features.appconfig.rollout.storage import canaries_of
from registry.state.catalog.records import instances_of
from registry.storage.store import Reader

#: Why an instance cannot fully test a release, in the order in which they are shown.
_WEAKNESSES: Final = {
    "unattested": "without an agent, a passing check may be older than the release",
    "unchecked": "no health check, so a bad release would go unnoticed",
    "silent": "an instance cannot be a canary, and gets the release last, unless it sends its "
    "instance id when it reads its configuration",
    "down": "the rollout ignores an instance that is already down",
    "static": "an instance that reads its configuration only at startup cannot be a canary; "
    "`registry appconfig exec` would restart it for each release",
}


class Planned(NamedTuple):
    rollout: Rollout  # with `state`, `reason`, `planned_steps` and `gaps` filled in
    instances: list[list[Instance]]  # the instances that get the release in each planned step


def plan_rollout(rollout: Rollout, attesting: Collection[str], reader: Reader) -> Planned:
    """Plan the steps of a rollout from its strategy, assuming that its instances do not change."""
    fleet = read_fleet(reader, rollout, attesting)
    canaries = canaries_of(reader, rollout.app)
    gaps = (*gaps_of(fleet), *_unmatched(reader, rollout, fleet))
    rollout = with_first_state(reader, replace(rollout, gaps=gaps))
    steps = forecast(rollout, canaries, fleet) if rollout.state is State.RUNNING else {}
    return Planned(replace(rollout, planned_steps=tuple(steps)), list(steps.values()))


def with_first_state(reader: Reader, rollout: Rollout) -> Rollout:
    """Decide whether the release is rolled out, or served at once because no instance can try it.

    A canary of an earlier rollout counts even if it is unhealthy, since this release may fix it.
    """
    fleet = read_fleet(reader, rollout)
    canaries = canaries_of(reader, rollout.app)
    followers = [each.instance for each in fleet if each.is_serving and each.instance.follows]
    followers += (each.instance for each in canaries if each.instance.follows)
    if any(each.profiles not in rollout.unchanged for each in followers):
        return rollout.in_state(State.RUNNING, Reason())
    if fleet:
        return rollout.in_state(State.UNTRIED, Reason("no-follower"))
    cause: Cause = "unused-profiles" if has_members(reader, rollout) else "no-instance"
    return rollout.in_state(State.APPLIED, Reason(cause))


def forecast(
    rollout: Rollout, canaries: Sequence[Canary], fleet: Sequence[Candidate]
) -> dict[Step, list[Instance]]:
    """Return the instances that have got, or will get, the release in each step.

    Steps without instances are left out.
    """
    own = [each for each in canaries if each.number == rollout.number and not each.has_left]
    earlier = [each for each in canaries if each.number != rollout.number and not each.has_left]
    steps: dict[Step, list[Instance]] = {}
    for position, name in enumerate(rollout.strategy.steps):
        if name == "all":
            places = {each.instance.place for each in own}
            new = [it for it in fleet if it.is_serving and it.instance.place not in places]
        else:
            groups = groups_of(rollout, own + earlier, fleet) if position >= rollout.step else []
            new = [each for group in groups for each in group.lacking(name)]
        own += (Canary(instance=it.instance, number=rollout.number, step=position) for it in new)
        taken = [each.instance for each in own if each.step == position]
        if taken or (name == "all" and (position == rollout.step or not steps)):
            steps[Step(position, name, len(taken))] = taken
    return steps


def gaps_of(fleet: Collection[Candidate]) -> list[Gap]:
    """Count, by reason, the instances on which a rollout cannot fully test the release."""
    counts = Counter(map(_weakness, fleet))
    return [Gap(counts[each], text) for each, text in _WEAKNESSES.items() if counts[each]]


def _weakness(candidate: Candidate) -> str:
    instance = candidate.instance
    if not candidate.is_serving:
        return "down"
    if not instance.has_checks:
        return "unchecked"
    if instance.profiles is None:
        return "silent"
    if not instance.follows:
        return "static"
    return "" if instance.is_attested else "unattested"


def _unmatched(reader: Reader, rollout: Rollout, fleet: list[Candidate]) -> Iterator[Gap]:
    """Find the services and steps that match no instance, and so may be mistyped."""
    for service in rollout.strategy.services:
        if next(instances_of(reader, service), None) is None:
            yield Gap(0, f"the service {service} has no instance")
    if not fleet:
        return
    labels = {name for each in fleet for name in each.labels}
    for step in (each for each in rollout.strategy.steps if ":" in each and each not in labels):
        yield Gap(0, f"the step {step} names no instance whose values change")

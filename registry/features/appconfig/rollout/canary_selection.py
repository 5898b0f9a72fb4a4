"""Chooses which instances get the release in a rollout step. All functions are pure."""

import hashlib
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Final, NamedTuple

from registry.features.appconfig.rollout.fleet import Candidate
from registry.features.appconfig.rollout.records import LEFT, Canary, Instance, Rollout
from registry.values.catalog import PASSING

#: At most one in this many instances restarts at a time, both per service and per group.
PACE: Final = 4


def grouped[T, K: Hashable](items: Iterable[T], key: Callable[[T], K]) -> dict[K, list[T]]:
    groups: dict[K, list[T]] = {}
    for each in items:
        groups.setdefault(key(each), []).append(each)
    return groups


class Group(NamedTuple):
    """The instances of a service with the same profiles."""

    service: str
    present: Sequence[Canary]  # the instances that have got the release and have not left
    departed: Sequence[Canary]  # the instances that have left during this step
    eligible: Sequence[Candidate]  # the instances that may get the release next, best first
    is_transient: bool = False  # whether its instances may all end, as jobs do; see `groups_of`

    @property
    def size(self) -> int:
        return len(self.present) + len(self.eligible)

    @property
    def departures_max(self) -> int:
        return max(1, len(self.present))

    @property
    def unexplained_departures(self) -> int:
        """How many instances the release may have made exit: none once a new instance runs it."""
        is_replaced = any(each.instance.is_new and each.runs_release for each in self.present)
        return 0 if is_replaced else len(self.departed)

    @property
    def is_deserted(self) -> bool:
        """Whether so many instances have left that only a new instance may get the release."""
        return self.unexplained_departures > self.departures_max

    def lacking(self, step: str) -> list[Candidate]:
        """Return the instances of this group that must still get the release in this step."""
        if self.is_deserted:
            return [each for each in self.eligible if each.instance.is_new][:1]
        if step == "all":
            return list(self.eligible) if self.present else self._dispensable()
        eligible = self._dispensable()
        if named := [each for each in eligible if step in each.labels]:
            return named
        count = 1 if ":" in step else int(step.rstrip("%"))
        if ":" not in step and step.endswith("%"):
            count = -(-self.size * count // 100)
        return eligible[: max(0, count - len(self.present))]

    def _dispensable(self) -> list[Candidate]:
        """Return the eligible instances, but after a departure not the last that served before.

        If the release makes programs exit, that instance keeps the service up.
        """
        old = [each for each in self.eligible if each.is_serving and not each.instance.is_new]
        spared = old[-1] if old and self.unexplained_departures else None
        return [each for each in self.eligible if each is not spared]


def groups_of(
    rollout: Rollout, canaries: Sequence[Canary], fleet: Sequence[Candidate]
) -> list[Group]:
    """Group a rollout's instances by service and profiles.

    `canaries` may include instances that still run an earlier, replaced release.

    A service that has joined only by its reports may consist of jobs, or scale to zero. So its
    departures count only while the release could still take an older instance of that group.
    """
    named, excluded = rollout.named_services, rollout.excluded_services
    canaries = [canary for canary in canaries if canary.instance.group[0] not in excluded]
    taken = {canary.instance.place for canary in canaries if canary.number == rollout.number}
    serving = (candidate.instance for candidate in fleet if candidate.is_serving)
    at_risk = {it.group for it in serving if not (it.is_new or it.place in taken)}
    changed = (each for each in canaries if each.instance.profiles not in rollout.unchanged)
    by_group = grouped(changed, lambda each: each.instance.group)
    eligible = grouped(_eligible(rollout, canaries, fleet), lambda each: each.instance.group)
    groups = []
    for key in {**by_group, **eligible}:
        own = [each for each in by_group.get(key, ()) if each.number == rollout.number]
        present = [each for each in own if not each.has_left]
        departed = [each for each in own if each.has_left and each.has_served]
        candidates = eligible.get(key, [])
        if is_transient := key[0] not in named and key not in at_risk:
            departed = [canary for canary in departed if canary.error]
        groups.append(Group(key[0], present, departed, candidates, is_transient))
    return groups


def _eligible(
    rollout: Rollout, canaries: Sequence[Canary], fleet: Sequence[Candidate]
) -> list[Candidate]:
    """Return the instances that may get the release next, best first.

    Instances that run a replaced release come first, especially if that release made them fail or
    warn. Then come passing instances, because an older warning would hide a new warning. New
    instances are preferred, because a deployment is least likely to replace them. Ties are broken
    in a different order for each release.
    """
    earlier = {it.instance.place: it for it in canaries if it.number != rollout.number}
    taken = {it.instance.place for it in canaries if it.number == rollout.number}
    found = {it.instance.place: it for it in fleet if it.is_serving and it.instance.follows}
    for place, each in earlier.items():
        if each.is_critical or (each.has_left and each.has_served):
            found[place] = Candidate(each.instance, each.health)

    def rank(each: Candidate) -> tuple[int | bytes, ...]:
        it = each.instance
        order = hashlib.sha256(f"{rollout.salt} {it.node} {it.id}".encode()).digest()
        canary = earlier.get(it.place)
        number = canary.number if canary else 0
        has_new_warning = canary is not None and canary.has_new_warning
        harm = -number, each.is_serving, each.health in LEFT, not has_new_warning
        weakness = not it.has_checks, each.health != PASSING, not it.is_attested
        return *harm, *weakness, not it.is_new, order

    return sorted((each for place, each in found.items() if place not in taken), key=rank)


def paced(groups: Sequence[tuple[int, Sequence[Instance]]]) -> list[Instance]:
    """Choose the instances of a service that may restart together: a quarter, but at least one.

    Each item of `groups` is a group's size and its instances that have yet to switch releases.
    """
    batch = [each for size, queue in groups for each in queue[: max(1, size // PACE)]]
    return batch[: max(1, sum(size for size, _ in groups) // PACE)]

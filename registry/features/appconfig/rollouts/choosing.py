"""Chooses the instances that a step takes. Nothing here reads a clock or the state."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Final, NamedTuple, TypeVar

from registry.features.appconfig.rollouts.fleet import Candidate
from registry.features.appconfig.rollouts.records import Instance, Trial, is_failure
from registry.values.catalog import PASSING, fold

T = TypeVar("T")
K = TypeVar("K", bound=Hashable)

#: At most one of this many instances restarts at a time, of a service and of each group in it.
PACE: Final = 4


def grouped(items: Iterable[T], key: Callable[[T], K]) -> dict[K, list[T]]:
    groups: dict[K, list[T]] = {}
    for each in items:
        groups.setdefault(key(each), []).append(each)
    return groups


class Group(NamedTuple):
    """Instances that are alike (`Instance.group`)."""

    trials: Sequence[Trial]
    others: Sequence[Candidate]  # without a trial, in the order in which they are taken
    reserve: Sequence[Candidate]  # those of the others that are down, but better than no evidence

    @property
    def sample(self) -> Instance:
        return (self.trials or self.others)[0].instance

    @property
    def tried(self) -> int:
        return sum(not each.has_left for each in self.trials)

    @property
    def eligible(self) -> list[Candidate]:
        passing = [each for each in self.others if each.health == PASSING]
        return passing if passing or self.tried else list(self.reserve)

    @property
    def size(self) -> int:
        return self.tried + len(self.eligible)

    def lacking(self, step: str) -> list[Instance]:
        """The instances that a step still needs. It has at least one of each group that follows."""
        eligible = self.eligible
        if step == "all":
            return [each.instance for each in eligible]
        if not (step and self.sample.follows):
            return []
        if named := [each.instance for each in eligible if step in each.labels]:
            return named
        count = 1 if ":" in step else int(step.rstrip("%"))
        if ":" not in step and step.endswith("%"):
            count = -(-self.size * count // 100)
        return [each.instance for each in eligible[: max(0, count - self.tried)]]


def groups_of(trials: Sequence[Trial], fleet: Iterable[Candidate], salt: str) -> list[Group]:
    """The best evidence comes first. Among equals, each release has another order.

    An instance that fails now and then comes late, when its step is large enough to tolerate that.
    """

    def rank(each: Candidate) -> tuple[bool, bool, bool, int, bytes]:
        it = each.instance
        order = hashlib.sha256(f"{salt} {it.node} {it.id}".encode()).digest()
        return not it.has_checks, it.is_flapping, not it.is_attested, each.changes, order

    taken = {each.instance.place for each in trials}
    free = [each for each in fleet if each.instance.place not in taken]
    tried = grouped(trials, lambda each: each.instance.group)
    others = grouped(sorted(free, key=rank), lambda each: each.instance.group)
    seen = [it.instance for it in trials if not it.has_left]
    seen += (it.instance for it in free if it.health == PASSING)
    services = {fold(each.service) for each in seen}
    has_life = bool(seen) or any(each.is_newly_down for each in free)

    def is_reserve(each: Candidate) -> bool:
        """A short failure must not exempt a group, nor any failure a whole application.

        Beside healthy instances, one that does not follow may only be too broken to report.
        """
        it = each.instance
        is_missed = each.is_newly_down and (it.follows or fold(it.service) not in services)
        return is_failure(each.health) and (is_missed or it.is_flapping or not has_life)

    pairs = ((tried.get(key, ()), others.get(key, ())) for key in {**tried, **others})
    return [Group(own, rest, list(filter(is_reserve, rest))) for own, rest in pairs]


def is_weakened(groups: Sequence[Group]) -> bool:
    """Whether some of these serve, while as many have just gone down as may restart at a time."""
    others = [each for group in groups for each in group.others]
    down, up = sum(it.is_newly_down for it in others), sum(it.health == PASSING for it in others)
    return up > 0 and down >= max(1, (down + up) // PACE)


def paced(lacking: Sequence[tuple[Group, list[Instance]]]) -> list[Instance]:
    """Those of one service that may restart together. `lacking` has each of its groups."""
    batch = [each for group, own in lacking for each in own[: max(1, group.size // PACE)]]
    return batch[: max(1, sum(group.size for group, _ in lacking) // PACE)]

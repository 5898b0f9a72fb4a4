"""The objects of rollouts in the API."""

from collections.abc import Iterable
from typing import Annotated

from msgspec import Meta, field

from registry.api_objects.base import ApiObject
from registry.api_objects.rollouts import (
    RolloutGapObject,
    RolloutInstanceObject,
    RolloutTermsObject,
)
from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.features.appconfig.rollout.decisions import duration_text
from registry.features.appconfig.rollout.records import Canary, Gap

_Name = Annotated[str, Meta(min_length=1, max_length=512)]


class RolloutBody(ApiObject, frozen=True, forbid_unknown_fields=True):
    """The terms of a rollout. Each field that is set overrides `rollout` in the manifest."""

    steps: list[_Name] = field(default_factory=list)
    bake: str = ""
    grace: str = ""
    timeout: str = ""

    def strategy(self) -> RolloutStrategy:
        """Convert to `RolloutStrategy`. Raises `InvalidInput`."""
        return RolloutStrategy.parse(self.steps, self.bake, self.grace, self.timeout, ())


def strategy_object(strategy: RolloutStrategy) -> RolloutTermsObject:
    bake, grace, timeout = map(
        duration_text, (strategy.bake_ms, strategy.grace_ms, strategy.timeout_ms)
    )
    return RolloutTermsObject(strategy.steps, bake, grace, timeout, strategy.services)


def gap_objects(gaps: Iterable[Gap]) -> list[RolloutGapObject]:
    return [RolloutGapObject.of(each) for each in gaps]


def instance_object(canary: Canary) -> RolloutInstanceObject:
    instance = canary.instance
    state = "applied" if canary.has_applied else "fetched" if canary.has_release else ""
    problem = canary.problem
    if canary.has_only_restarted:
        output = f": {problem}" if problem and instance.is_restart_problem else ""
        problem = (
            "" if canary.is_serving else f"it has not passed its check since its restart{output}"
        )
    return RolloutInstanceObject.of(
        canary,
        node=instance.node,
        instance=instance.id,
        service=instance.service,
        profiles=list(instance.profiles or ()),
        step=canary.step + 1,
        follows=instance.follows,
        has_checks=instance.has_checks,
        state="rejected" if canary.error else state,
        ready=canary.is_ready and not canary.has_new_warning,
        problem=problem,
    )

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
from registry.appconfig.files.rollout_strategy import Terms
from registry.features.appconfig.rollout.decisions import duration_text
from registry.features.appconfig.rollout.records import Gap, Trial

_Name = Annotated[str, Meta(min_length=1, max_length=512)]


class RolloutBody(ApiObject, frozen=True, forbid_unknown_fields=True):
    """The terms of a rollout. Each field that is set overrides `rollout` in the manifest."""

    steps: list[_Name] = field(default_factory=list)
    bake: str = ""
    grace: str = ""
    timeout: str = ""

    def terms(self) -> Terms:
        """Convert to `Terms`. Raises `InvalidInput`."""
        return Terms.parse(self.steps, self.bake, self.grace, self.timeout, ())


def terms_object(terms: Terms) -> RolloutTermsObject:
    bake, grace, timeout = map(duration_text, (terms.bake_ms, terms.grace_ms, terms.timeout_ms))
    return RolloutTermsObject(terms.steps, bake, grace, timeout, terms.services)


def gap_objects(gaps: Iterable[Gap]) -> list[RolloutGapObject]:
    return [RolloutGapObject.of(each) for each in gaps]


def instance_object(trial: Trial) -> RolloutInstanceObject:
    instance = trial.instance
    state = "applied" if trial.has_applied else "fetched" if trial.has_release else ""
    problem = trial.problem
    if trial.has_only_restarted:
        output = f": {problem}" if problem and instance.is_restart_problem else ""
        problem = (
            "" if trial.is_serving else f"it has not passed its check since its restart{output}"
        )
    return RolloutInstanceObject.of(
        trial,
        node=instance.node,
        instance=instance.id,
        service=instance.service,
        profiles=list(instance.profiles or ()),
        step=trial.step + 1,
        follows=instance.follows,
        has_checks=instance.has_checks,
        state="rejected" if trial.error else state,
        ready=trial.is_ready and not trial.has_new_warning,
        problem=problem,
    )

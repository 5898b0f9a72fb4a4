"""A canary in requests and responses of the API."""

from __future__ import annotations

from typing import Annotated, Final, Literal

from msgspec import Meta, field

from registry.features.appconfig.canaries.judging import DURATION_MS_MAX, Terms, duration_text
from registry.features.appconfig.canaries.queries import Progress
from registry.features.appconfig.canaries.starting import CHOSEN_MAX, SERVICES_MAX, CanaryRequest
from registry.http.schemas.objects import ApiObject
from registry.values.durations import MILLISECOND, parse_duration
from registry.values.times import time_text

_DEFAULT: Final = Terms()

_Name = Annotated[str, Meta(min_length=1, max_length=512)]


class CanaryBody(ApiObject, frozen=True, forbid_unknown_fields=True):
    """One of `Percent`, `Count` and `Instances` (`ID` or `NODE/ID`) chooses the instances.

    They belong to `Services`, or else to the service with the name of their application.
    """

    percent: Annotated[int, Meta(ge=0, le=100)] = 0
    count: Annotated[int, Meta(ge=0, le=CHOSEN_MAX)] = 0
    instances: Annotated[list[_Name], Meta(max_length=CHOSEN_MAX)] = field(default_factory=list)
    services: Annotated[list[_Name], Meta(max_length=SERVICES_MAX)] = field(default_factory=list)
    bake: str = duration_text(_DEFAULT.bake_ms)
    grace: str = duration_text(_DEFAULT.grace_ms)
    timeout: str = duration_text(_DEFAULT.timeout_ms)

    def request(self) -> CanaryRequest:
        """Raises `ValueError` with one sentence."""
        if sum(map(bool, (self.percent, self.count, self.instances))) != 1:
            raise ValueError("a canary needs one of Percent, Count and Instances")
        terms = Terms(
            _milliseconds("Bake", self.bake, 1),
            _milliseconds("Grace", self.grace, 0),
            _milliseconds("Timeout", self.timeout, 1),
        )
        return CanaryRequest(
            instances=tuple(self.instances),
            count=self.count,
            percent=self.percent,
            services=tuple(self.services),
            terms=terms,
        )


def _milliseconds(name: str, text: str, least_ms: int) -> int:
    duration_ms = parse_duration(text) // MILLISECOND
    if not least_ms <= duration_ms <= DURATION_MS_MAX:
        raise ValueError(f"{name} must be between {duration_text(least_ms)} and 24h")
    return duration_ms


class CanaryInstanceObject(ApiObject, frozen=True):
    """`Running`: it reports the release. `Problem` is its last failure, `Error` its rejection."""

    application: str
    node: str
    instance: str
    service: str
    has_checks: bool
    running: bool
    health: str
    failures: int
    problem: str
    error: str


class CanaryObject(ApiObject, frozen=True):
    """`Ready` of the `Chosen` instances run the release with passing checks.

    `Phase` is waiting, baking or failing, and `Until` is when the verdict is due if nothing
    changes. Both are empty after the end.
    """

    release: int
    state: str
    reason: str
    applications: list[str]
    phase: Literal["waiting", "baking", "failing", ""]
    until: str
    bake: str
    grace: str
    timeout: str
    chosen: int
    ready: int
    others: int
    other_failures: int
    instances: list[CanaryInstanceObject]


def canary_object(progress: Progress) -> CanaryObject:
    instances = progress.instances
    return CanaryObject.of(
        progress,
        until=time_text(progress.until_ms, digits_min=3) if progress.until_ms else "",
        bake=duration_text(progress.terms.bake_ms),
        grace=duration_text(progress.terms.grace_ms),
        timeout=duration_text(progress.terms.timeout_ms),
        instances=[CanaryInstanceObject.of(each, running=each.is_running) for each in instances],
    )

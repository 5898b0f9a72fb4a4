"""The responses of `/v1/drains` and `/v1/weights`."""

from typing import Literal

from registry.api_objects.base import ApiObject, AuthorObject
from registry.enums import OpenEnum


class TargetObject(ApiObject, frozen=True):
    service: str
    service_id: str
    node: str
    zone: str


class DrainObject(TargetObject, frozen=True):
    """A drain. The first four fields are its target, and `ExpiresAt` is "" for never.

    A drain with a `Label` was set by a program, which may end it.
    """

    label: str
    reason: str
    expires_at: str
    author: AuthorObject | None
    time: str


class DrainOutcomeObject(ApiObject, frozen=True):
    """The result of a drain. `Instances` is the number of instances that its target has now."""

    instances: int


class ObstacleObject(TargetObject, frozen=True):
    """A reason why an instance stays out of service. `Kind` is `drain` or `maintenance`."""

    kind: OpenEnum[Literal["drain", "maintenance"]]
    reason: str


class UndrainOutcomeObject(ApiObject, frozen=True):
    """The result of ending a drain.

    `Instances` counts the instances of the target, and `StillOut` those that stay out of service
    for other reasons. `Obstacles` lists up to 20 of these reasons, if the token may read them.
    """

    was_drained: bool
    instances: int
    still_out: int
    obstacles: list[ObstacleObject]


class TargetWeightObject(TargetObject, frozen=True):
    """A weight that an operator has set. The first four fields are its target."""

    weight: int
    reason: str
    author: AuthorObject | None
    time: str


class WeightOutcomeObject(ApiObject, frozen=True):
    """The result of setting a weight.

    `Instances` counts the instances of the target. `Shadowed` counts those that keep a different
    weight, which was set for another target.
    """

    had_weight: bool
    instances: int
    shadowed: int

"""JSON objects for the state of the log engine, used in several `/v1/operator` responses."""

from typing import TypedDict

from msgspec import UNSET, UnsetType

from registry.api_objects.base import ApiObject
from registry.api_objects.operator import LogStatusObject
from registry.http.schemas.objects import derived_from
from registry.raft.messages import EngineCondition
from registry.raft.shell.reports import LogStatus


def log_object(status: LogStatus) -> LogStatusObject:
    return LogStatusObject(
        Engine=status.engine,
        Available=status.available,
        Name=status.name,
        Epoch=status.epoch,
        Problem=status.problem,
        Failures=status.failures,
        Serving=status.serving,
        Host=status.host,
        Warnings=list(status.warnings),
        Waiting=status.waiting,
    )


@derived_from(EngineCondition)
class EngineConditionObject(ApiObject, frozen=True):
    pass


def condition_field(condition: EngineCondition) -> EngineConditionObject | UnsetType:
    """A server's field `LogEngine`. It is missing if there is nothing to report, as on Raft."""
    return UNSET if condition == EngineCondition() else EngineConditionObject.of(condition)


class WithLogStatus(TypedDict, total=False):
    Log: LogStatusObject


def log_field(status: LogStatus) -> WithLogStatus:
    """Return the field `Log`. With Raft it is omitted, so that the response matches Consul's."""
    return {"Log": log_object(status)} if status.is_on_engine else {}

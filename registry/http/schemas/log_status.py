"""The log engine and its state, as several responses under `/v1/operator` show it."""

from __future__ import annotations

from typing import TypedDict

from msgspec import UNSET, UnsetType

from registry.http.schemas.objects import ApiObject, derived_from
from registry.raft.messages import EngineCondition
from registry.raft.shell.reports import LogStatus


@derived_from(LogStatus)
class LogStatusObject(ApiObject, frozen=True):
    pass


@derived_from(EngineCondition)
class EngineConditionObject(ApiObject, frozen=True):
    pass


def condition_field(condition: EngineCondition) -> EngineConditionObject | UnsetType:
    """A server's field `LogEngine`. It is missing if there is nothing to report, as on Raft."""
    return UNSET if condition == EngineCondition() else EngineConditionObject.of(condition)


class WithLogStatus(TypedDict, total=False):
    Log: LogStatusObject


def log_field(status: LogStatus) -> WithLogStatus:
    """The field `Log`. Responses on Raft lack it, so that they equal those of Consul."""
    return {"Log": LogStatusObject.of(status)} if status.is_on_engine else {}

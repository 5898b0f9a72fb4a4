"""The response of `/v1/operator/compare`."""

from typing import Literal

from registry.api_objects.base import ApiObject
from registry.enums import OpenEnum


class ComparedServerObject(ApiObject, frozen=True):
    """One server's result in the comparison of states.

    `Status` is "equal", "different" or "not-compared". `Reason` says why the last comparison has no
    result for the server.

    The other fields describe the last comparison that included the server. `Tables` lists where it
    differed. If `HasMajority` is true, most servers agree on another state. If it is false, this
    server's state may be the correct one.
    """

    id: str
    name: str
    status: OpenEnum[Literal["equal", "different", "not-compared"]]
    reason: str
    tables: tuple[str, ...]
    has_majority: bool
    index: int
    time: str | None


class RunningComparisonObject(ApiObject, frozen=True):
    """A comparison in progress. `Rows` is the number of rows that the slowest server has read."""

    id: str
    rows: int


class ComparisonObject(ApiObject, frozen=True):
    """The results of comparing the servers' states.

    `Index` and `Time` belong to the last comparison, and are 0 and null if there was none.
    """

    index: int
    time: str | None
    servers: list[ComparedServerObject]
    running: RunningComparisonObject | None

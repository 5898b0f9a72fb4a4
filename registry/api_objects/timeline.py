"""The responses of `/v1/timeline`."""

from registry.api_objects.base import ApiObject, AuthorObject
from registry.enums import TimelineKind


class TimelineEntryObject(ApiObject, frozen=True, omit_defaults=True):
    """One change, or the last of `Count` similar changes since `FirstTime`.

    If `Prefix` is true, the entry covers the keys that start with `Key`. Empty fields are omitted.
    """

    id: str
    index: int
    time: str
    kind: TimelineKind
    action: str
    previous: str = ""
    node: str = ""
    service: str = ""
    service_id: str = ""
    check_id: str = ""
    key: str = ""
    prefix: bool = False
    name: str = ""
    output: str = ""
    author: AuthorObject | None = None
    reason: str = ""
    count: int = 0
    first_time: str = ""


class TimelineObject(ApiObject, frozen=True):
    entries: list[TimelineEntryObject]
    more: bool


class CheckHistoryObject(ApiObject, frozen=True, omit_defaults=True):
    """The history of a check.

    A check from a Consul snapshot has no `Since` and `Availability` until its status changes.
    """

    node: str
    check_id: str
    service_id: str
    service: str
    status: str
    changes: int
    flapping: bool
    since: str = ""
    availability: float | None = None
    downtime_s: int = 0
    recovered: bool = False

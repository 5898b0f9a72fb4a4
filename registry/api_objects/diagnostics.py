"""Why discovery returns an instance or not, as `registry status` and `registry why` show it.

`AbsentNode`, `BlockedRecord` and `ExternalCheck` are also sent between agents, so a change to them
needs a feature level.
"""

from typing import Literal

import msgspec

from registry.api_objects.base import ApiObject
from registry.enums import OpenEnum

BlockedKind = OpenEnum[Literal["node", "service", "check", "agent", "file", "plugin", "watch"]]

AbsenceReason = Literal["restarting", "no-gossip", "unknown"]


class AbsentNode(msgspec.Struct, frozen=True, rename="pascal"):
    """A node that is gone from gossip, but stays healthy in the catalog for `seconds_left`."""

    node: str
    reason: AbsenceReason
    seconds_left: int


Cause = Literal["unknown-token", "denied", "old-server", "rejected", "no-contact", "unchecked"]


#: The kinds of a `BlockedRecord` that are faults on its agent's host. They become findings.
HOST_FAULTS = ("file", "plugin", "watch")


class BlockedRecord(msgspec.Struct, frozen=True, rename="pascal"):
    """A node, service or check that its agent cannot write to the catalog.

    `kind` is "node", "service" or "check", or "agent" for all records of an agent that does not
    report to the leader, or one of `HOST_FAULTS`. `service` is the service's name, or "".
    """

    node: str
    kind: BlockedKind
    id: str = msgspec.field(name="ID")
    service: str
    cause: Cause
    error: str


class ExternalCheck(msgspec.Struct, frozen=True, rename="pascal"):
    """The state of an external check. `Problem` says why it is not run, or is "".

    `Probers` maps each agent that was assigned the check to its result: a status, "refused" or
    "pending".
    """

    node: str
    check_id: str = msgspec.field(name="CheckID")
    service: str
    problem: str
    probers: dict[str, str]


class DnsInstanceObject(ApiObject, frozen=True):
    node: str
    service_id: str
    included: bool
    reasons: list[str]


class DnsExplanationObject(ApiObject, frozen=True):
    name: str
    service: str
    tag: str
    datacenter: str
    connect: bool
    is_served: bool
    problems: list[str]
    notes: list[str]
    instances: list[DnsInstanceObject]

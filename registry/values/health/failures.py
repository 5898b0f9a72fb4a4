"""Groups failing instances by their likely common cause, so that an operator sees a few groups.

An instance that has failed with its zone or node is in the group of that zone or node. Any other is
in its service's group. Groups are ranked by their harm to services.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from statistics import median_low
from typing import Final, Literal

import msgspec

from registry.values.catalog import CRITICAL, Locality, fold
from registry.values.health.capacity import (
    MAINTENANCE,
    URGENCY,
    CheckState,
    Fact,
    InstanceState,
    ServiceState,
    Triage,
    is_severe,
    seconds_of,
)
from registry.values.steering import is_drain_id

#: Nodes of a zone that fail within this time have failed together.
WINDOW_MS: Final = 5 * 60_000
#: If an instance's check fails up to this long before gossip reports its node as failed, the node
#: is still taken as the cause.
NODE_LAG_MS: Final = 60_000
_NAMED_NODES_MAX: Final = 20
#: Matches the check output of a drain that covers a whole node or zone.
_DRAINED_PLACE: Final = re.compile(r"drained \((node|zone) ([^\s)]+)\)")

Kind = Literal["zone", "node", "service"]


class Symptom(msgspec.Struct, frozen=True, array_like=True):
    """A check that fails, warns or flaps. `instance` is "" for a check of a node."""

    check: CheckState
    instance: str = ""


class ExaminedService(ServiceState, frozen=True):
    """The state of a service, with the symptoms of its failing instances."""

    symptoms: list[Symptom] = msgspec.field(default_factory=list)

    def summary(self) -> ServiceState:
        return ServiceState(*msgspec.structs.astuple(self)[:-1])


class Harm(Fact, frozen=True):
    """The effect of one group of failures on a service. `lost` counts its failed instances."""

    name: str
    instances: int
    healthy: int
    maintenance: int
    lost: int


class FailureGroup(Fact, frozen=True):
    """Instances that have probably failed for the same reason.

    The group is "critical" if it leaves a service with under half of its instances. `nodes` lists
    the first few of `node_count` nodes. `services` begins with the worst hit. `since`, `check` and
    `instance` describe the oldest failure with the worst status.
    """

    kind: Kind
    name: str
    severity: Literal["critical", "warning"]
    since: datetime | None
    nodes: list[str]
    node_count: int
    services: list[Harm]
    check: CheckState
    instance: str


class Diagnosis(Triage, frozen=True):
    """The failing services and nodes, grouped by cause in `failures`, the most harmful first."""

    failures: list[FailureGroup]


def explaining_check(instance: InstanceState, service: ServiceState) -> CheckState | None:
    """Return the check that explains an instance's failure, or None if it has not failed.

    Maintenance counts only if it is the sole reason why the service has no healthy instance.
    """
    if not instance.checks or not (first := instance.checks[0]).is_notable:
        return None
    if first.status == MAINTENANCE and (service.healthy or service.critical):
        return None
    until_s = seconds_of(first.since) + NODE_LAG_MS / 1000
    alike = (each for each in instance.checks if each.is_notable and each.status == first.status)
    return next((it for it in alike if it.is_of_node and seconds_of(it.since) <= until_s), first)


class _Group(msgspec.Struct):
    symptoms: list[Symptom] = msgspec.field(default_factory=list)
    harms: dict[str, Harm] = msgspec.field(default_factory=dict)

    def add(self, symptom: Symptom, service: ServiceState | None) -> None:
        self.symptoms.append(symptom)
        if service:
            name = service.name
            known = self.harms.get(service.name)
            lost = (known.lost if known else 0) + (symptom.check.status in (CRITICAL, MAINTENANCE))
            self.harms[name] = Harm(
                name, service.instances, service.healthy, service.maintenance, lost
            )

    def summary(self, kind: Kind, name: str) -> FailureGroup:
        harms = sorted(self.harms.values(), key=lambda it: (it.healthy / it.instances, it.name))
        is_critical = any(each.lost and is_severe(each.healthy, each.instances) for each in harms)
        first = min(
            self.symptoms, key=lambda it: (URGENCY[it.check.status], seconds_of(it.check.since))
        )
        nodes = sorted({fold(each.check.node): each.check.node for each in self.symptoms}.values())
        return FailureGroup(
            kind=kind,
            name=name,
            severity="critical" if is_critical else "warning",
            since=first.check.since,
            nodes=nodes[:_NAMED_NODES_MAX],
            node_count=len(nodes),
            services=harms,
            check=first.check,
            instance=first.instance,
        )


def group_failures(
    services: Iterable[ExaminedService], nodes: Sequence[CheckState], zones: Mapping[str, Locality]
) -> list[FailureGroup]:
    """Group the failing services and nodes. `zones` has all nodes, by their lower-case names."""
    found = defaultdict[tuple[Kind, str], _Group](_Group)
    failed_zones = _failed_zones(nodes, zones)
    spellings = dict[str, str]()

    def add_to_node(check: CheckState, service: ServiceState | None) -> None:
        if zone := failed_zones.get(node := fold(check.node)):
            found["zone", zone].add(Symptom(check), service)
        else:
            found["node", spellings.setdefault(node, check.node)].add(Symptom(check), service)

    for check in nodes:
        add_to_node(check, None)
    for service in services:
        for each in service.symptoms:
            if each.check.is_of_node:
                add_to_node(each.check, service)
            else:
                found[_drained_place(each.check) or ("service", service.name)].add(each, service)
        if service.cause and not service.symptoms:
            for _ in range(service.critical or 1):
                found["service", service.name].add(Symptom(service.cause), service)
    return sorted((group.summary(*key) for key, group in found.items()), key=_rank)


def _drained_place(check: CheckState) -> tuple[Kind, str] | None:
    if is_drain_id(check.check_id) and (place := _DRAINED_PLACE.match(check.output)):
        return ("node", check.node) if place[1] == "node" else ("zone", place[2])
    return None


def _failed_zones(nodes: Sequence[CheckState], zones: Mapping[str, Locality]) -> dict[str, str]:
    """Find the zones in which most nodes failed together, and map those nodes to their zone.

    If that is true of every zone, the cause is not a zone, and the result is empty.
    """
    sizes = Counter(zones.values())
    down = defaultdict[tuple[Locality, str], dict[str, float]](dict)
    for each in nodes:
        if each.status == CRITICAL and (place := zones.get(fold(each.node))) and place.zone:
            down[place, each.name][fold(each.node)] = seconds_of(each.since)
    failed = {}
    for (place, _), times in down.items():
        middle = median_low(times.values())
        together = [node for node, at in times.items() if abs(at - middle) * 1000 <= WINDOW_MS]
        if len(together) > max(1, sizes[place] / 2):
            failed[place] = together
    if len(failed) == len(sizes):
        return {}
    names = Counter(each.zone for each in sizes)  # zone names can repeat across regions
    return {
        node: f"{place.region}/{place.zone}" if names[place.zone] > 1 else place.zone
        for place, together in failed.items()
        for node in together
    }


def _rank(group: FailureGroup) -> tuple[float, int, float, float, int, int, str]:
    """Sort key of a group, by the share of instances that services have lost in it.

    Services without any healthy instance count first, then the largest share of any one service.
    """
    shares = [each.lost / each.instances for each in group.services]
    return (
        -sum(each.lost / each.instances for each in group.services if not each.healthy),
        URGENCY[group.severity],
        -max(shares, default=0),
        -sum(shares),
        -sum(each.lost for each in group.services),
        URGENCY[group.check.status],
        group.name,
    )

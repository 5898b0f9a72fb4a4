"""Groups failing instances by their cause, and ranks the causes by their harm to services.

Each failing instance has one cause: its zone, its node, a release, or else its service.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from statistics import median_low
from typing import Annotated, Final, Literal

import msgspec

from registry.values.capacity import (
    MAINTENANCE,
    URGENCY,
    CheckState,
    Fact,
    InstanceState,
    ServiceState,
    Triage,
    seconds_of,
)
from registry.values.catalog import CRITICAL, Locality, fold
from registry.values.levels import Since

#: A change is a hint for this long. The nodes of a zone fail together within it.
WINDOW_MS: Final = 5 * 60_000
#: The check of an instance may notice the failure of its node this much earlier than gossip.
NODE_LAG_MS: Final = 60_000
#: The instances of one service whose hints are looked up.
_SAMPLES_MAX: Final = 20
_NAMED_NODES_MAX: Final = 20

Kind = Literal["zone", "node", "release", "service"]


class Failure(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """When an instance began to fail, or a node if `service` is "". `index` may be a later one."""

    time_ms: int
    index: int
    node: str
    service: str = ""
    service_id: str = ""


class Hint(Fact, frozen=True):
    """A change that concerns what has failed, and came shortly before. It is no proof.

    `kind` is such as "key", and `action` such as "written". Only a release has `app` and `release`.
    """

    kind: str
    action: str
    name: str
    time: datetime
    key: str = ""
    app: str = ""
    release: int = 0


class Symptom(msgspec.Struct, frozen=True, array_like=True):
    """An instance that fails, warns or flaps, with the check that explains it."""

    failure: Failure
    check: CheckState


class ExaminedService(ServiceState, frozen=True):
    """Servers of version 1.0 send no symptoms."""

    symptoms: Annotated[list[Symptom], Since(4)] = msgspec.field(default_factory=list)

    def summary(self) -> ServiceState:
        return ServiceState(*msgspec.structs.astuple(self)[:-1])


class Harm(Fact, frozen=True):
    """A service, with the number of instances that it has `lost` to one cause."""

    name: str
    instances: int
    healthy: int
    lost: int


class Cause(Fact, frozen=True):
    """It is critical if it leaves a service with less than half of its instances.

    `nodes` are the first of `node_count`, `check` is an example, and the worst service is first.
    """

    kind: Kind
    name: str
    severity: Literal["critical", "warning"]
    since: datetime | None
    nodes: list[str]
    node_count: int
    services: list[Harm]
    check: CheckState
    hint: Hint | None


class Diagnosis(Triage, frozen=True):
    """`causes` explain the failing services and nodes. The most harmful is the first."""

    causes: list[Cause]


def explaining_check(instance: InstanceState, service: ServiceState) -> CheckState | None:
    """None for a sound instance. Maintenance counts only if it alone has stopped the service."""
    if not instance.checks or not (first := instance.checks[0]).is_notable:
        return None
    if first.status == MAINTENANCE and (service.healthy or service.critical):
        return None
    until_s = seconds_of(first.since) + NODE_LAG_MS / 1000
    alike = (each for each in instance.checks if each.is_notable and each.status == first.status)
    return next((it for it in alike if it.is_of_node and seconds_of(it.since) <= until_s), first)


def failure_of(check: CheckState, index: int, service: str = "", service_id: str = "") -> Failure:
    return Failure(round(seconds_of(check.since) * 1000), index, check.node, service, service_id)


def samples(service: ExaminedService) -> Iterator[tuple[Failure, list[Symptom]]]:
    """The symptoms that no node explains. If there are many, neighbours in time share a hint."""
    own = [each for each in service.symptoms if not each.check.is_of_node]
    own.sort(key=lambda each: each.failure.time_ms)
    size = math.ceil(len(own) / _SAMPLES_MAX) or 1
    for at in range(0, len(own), size):
        yield own[at].failure, own[at : at + size]


@dataclass(slots=True)
class _Evidence:
    checks: list[CheckState] = field(default_factory=list)
    hints: list[Hint] = field(default_factory=list)
    harms: dict[str, Harm] = field(default_factory=dict)

    def add(self, check: CheckState, hint: Hint | None, service: ServiceState | None) -> None:
        self.checks.append(check)
        self.hints += [hint] if hint else []
        if service:
            name, known = service.name, self.harms.get(service.name)
            lost = (known.lost if known else 0) + (check.status in (CRITICAL, MAINTENANCE))
            self.harms[name] = Harm(name, service.instances, service.healthy, lost)

    def cause(self, kind: Kind, name: str) -> Cause:
        harms = sorted(self.harms.values(), key=lambda it: (it.healthy / it.instances, it.name))
        is_critical = any(each.lost and 2 * each.healthy < each.instances for each in harms)
        first = min(self.checks, key=lambda each: (URGENCY[each.status], seconds_of(each.since)))
        nodes = sorted({fold(each.node): each.node for each in self.checks}.values())
        votes = Counter(self.hints)
        return Cause(
            kind=kind,
            name=name,
            severity="critical" if is_critical else "warning",
            since=first.since,
            nodes=nodes[:_NAMED_NODES_MAX],
            node_count=len(nodes),
            services=harms,
            check=first,
            hint=max(votes, key=lambda each: (votes[each], each.time), default=None),
        )


def find_causes(
    services: Iterable[ExaminedService],
    nodes: Sequence[CheckState],
    zones: Mapping[str, Locality],
    hints: Mapping[Failure, Hint],
) -> list[Cause]:
    """Explain the failing services and nodes. `zones` has all nodes, by their lower-case names."""
    found = defaultdict[tuple[Kind, str], _Evidence](_Evidence)
    failed_zones, spellings = _failed_zones(nodes, zones), dict[str, str]()
    node_hints = {fold(each.node): hint for each, hint in hints.items() if not each.service}

    def blame_node(check: CheckState, service: ServiceState | None) -> None:
        if zone := failed_zones.get(node := fold(check.node)):
            found["zone", zone].add(check, None, service)
        else:
            name = spellings.setdefault(node, check.node)
            found["node", name].add(check, node_hints.get(node), service)

    for check in nodes:
        blame_node(check, None)
    for service in services:
        for each in service.symptoms:
            if each.check.is_of_node:
                blame_node(each.check, service)
        for failure, symptoms in samples(service):
            hint = hints.get(failure)
            for each in symptoms:
                if hint and hint.release and each.check.status != MAINTENANCE:
                    found["release", hint.name].add(each.check, hint, service)
                else:
                    found["service", service.name].add(each.check, hint, service)
        if service.cause and not service.symptoms:
            for _ in range(service.critical or 1):
                found["service", service.name].add(service.cause, None, service)
    return sorted((evidence.cause(*key) for key, evidence in found.items()), key=_rank)


def _failed_zones(nodes: Sequence[CheckState], zones: Mapping[str, Locality]) -> dict[str, str]:
    """The zone of each node that has failed together with most of that zone, unless all have."""
    sizes, down = Counter(zones.values()), defaultdict[Locality, dict[str, float]](dict)
    for each in nodes:
        if each.status == CRITICAL and (place := zones.get(fold(each.node))) and place.zone:
            down[place][fold(each.node)] = seconds_of(each.since)
    failed = {}
    for place, times in down.items():
        middle = median_low(times.values())
        together = [node for node, at in times.items() if abs(at - middle) * 1000 <= WINDOW_MS]
        if len(together) > max(1, sizes[place] / 2):
            failed[place] = together
    if len(failed) == len(sizes):
        return {}
    names = Counter(each.zone for each in sizes)  # some clouds repeat them in each region
    return {
        node: f"{place.region}/{place.zone}" if names[place.zone] > 1 else place.zone
        for place, together in failed.items()
        for node in together
    }


def _rank(cause: Cause) -> tuple[float, int, float, float, int, str]:
    """By its part in outages, then by the largest share that a service has lost to it."""
    shares = [each.lost / each.instances for each in cause.services]
    return (
        -sum(each.lost / each.instances for each in cause.services if not each.healthy),
        URGENCY[cause.severity],
        -max(shares, default=0),
        -sum(shares),
        URGENCY[cause.check.status],
        cause.name,
    )

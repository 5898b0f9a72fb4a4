"""Groups failing instances by their cause, and ranks the causes by their harm to services.

Each failing instance has one cause: its zone, its node, a release, or else its service.
"""

from __future__ import annotations

import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from statistics import median_low
from typing import Final, Literal, NamedTuple

import msgspec

from registry.values.capacity import (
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
from registry.values.catalog import CRITICAL, PASSING, WARNING, Locality, fold
from registry.values.steering import is_drain_id

#: A change is a hint for this long. The nodes of a zone fail together within it.
WINDOW_MS: Final = 5 * 60_000
#: The check of an instance may notice the failure of its node this much earlier than gossip.
NODE_LAG_MS: Final = 60_000
#: The instances of one service whose hints are looked up.
_SAMPLES_MAX: Final = 20
_NAMED_NODES_MAX: Final = 20
#: So many services that fail together on one node, and nowhere else, make it the cause.
_WITNESSES_MIN: Final = 3
#: The output of a drain whose target is a whole node or zone.
_DRAINED_PLACE: Final = re.compile(r"drained \((node|zone) ([^\s)]+)\)")

#: The action of a release's hint once the instance runs the rollback of that release.
UNDONE: Final = "undone"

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
    """The state of a service, with the symptoms of its failing instances."""

    symptoms: list[Symptom] = msgspec.field(default_factory=list)

    def summary(self) -> ServiceState:
        return ServiceState(*msgspec.structs.astuple(self)[:-1])


class Harm(Fact, frozen=True):
    """A service, with the number of instances that it has `lost` to one cause."""

    name: str
    instances: int
    healthy: int
    maintenance: int
    lost: int


class Cause(Fact, frozen=True):
    """It is critical if it leaves a service with less than half of its instances.

    `nodes` are the first of `node_count`, and the worst service is first. `since`, `check`,
    `instance` and `hint` are of one failure: the first of the largest wave.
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


def _got_worse(check: CheckState) -> bool:
    """Whether its last change surely was for the worse. The change that has helped is no hint."""
    return check.status != PASSING and not (check.status == WARNING and check.downtime_s)


def samples(service: ExaminedService) -> Iterator[tuple[Failure, list[Symptom]]]:
    """The symptoms that may have a hint. If there are many, neighbours in time share one."""
    own = [it for it in service.symptoms if _got_worse(it.check) and not it.check.is_of_node]
    own.sort(key=lambda each: each.failure.time_ms)
    size = math.ceil(len(own) / _SAMPLES_MAX) or 1
    for at in range(0, len(own), size):
        yield own[at].failure, own[at : at + size]


class _Case(NamedTuple):
    check: CheckState
    hint: Hint | None = None
    instance: str = ""

    @property
    def time_s(self) -> float:
        return seconds_of(self.check.since)

    @property
    def suspect(self) -> tuple[str, str] | None:
        """Equal for the instances of one deployment or release."""
        hint = self.hint
        return (hint.kind, "" if hint.release else hint.key) if hint else None


@dataclass(slots=True)
class _Evidence:
    cases: list[_Case] = field(default_factory=list)
    harms: dict[str, Harm] = field(default_factory=dict)

    def add(self, case: _Case, service: ServiceState | None) -> None:
        self.cases.append(case)
        if service:
            name, known = service.name, self.harms.get(service.name)
            lost = (known.lost if known else 0) + (case.check.status in (CRITICAL, MAINTENANCE))
            self.harms[name] = Harm(
                name, service.instances, service.healthy, service.maintenance, lost
            )

    def cause(self, kind: Kind, name: str) -> Cause:
        harms = sorted(self.harms.values(), key=lambda it: (it.healthy / it.instances, it.name))
        is_critical = any(each.lost and is_severe(each.healthy, each.instances) for each in harms)
        votes = Counter(each.suspect for each in self.cases)
        first = min(
            self.cases, key=lambda it: (URGENCY[it.check.status], -votes[it.suspect], it.time_s)
        )
        began_s = first.time_s - WINDOW_MS / 1000
        alike = (each for each in self.cases if each.check.status == first.check.status)
        first = min((it for it in alike if it.time_s >= began_s), key=lambda it: it.time_s)
        nodes = sorted({fold(each.check.node): each.check.node for each in self.cases}.values())
        return Cause(
            kind=kind,
            name=name,
            severity="critical" if is_critical else "warning",
            since=first.check.since,
            nodes=nodes[:_NAMED_NODES_MAX],
            node_count=len(nodes),
            services=harms,
            check=first.check,
            instance=first.instance,
            hint=first.hint,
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
    # A release is not the cause if the instance still fails after its rollback.
    hints = {each: hint for each, hint in hints.items() if hint.action != UNDONE}
    node_hints = {fold(each.node): hint for each, hint in hints.items() if not each.service}

    def blame_node(check: CheckState, service: ServiceState | None) -> None:
        if zone := failed_zones.get(node := fold(check.node)):
            found["zone", zone].add(_Case(check), service)
        else:
            name = spellings.setdefault(node, check.node)
            hint = node_hints.get(node) if _got_worse(check) else None
            found["node", name].add(_Case(check, hint), service)

    for check in nodes:
        blame_node(check, None)
    local = defaultdict[str, list[tuple[_Case, ServiceState]]](list)
    for service in services:
        is_local = len({fold(each.check.node) for each in service.symptoms}) == 1
        own_hints = {
            it.failure: hints.get(asked) for asked, same in samples(service) for it in same
        }
        for each in service.symptoms:
            if each.check.is_of_node:
                blame_node(each.check, service)
                continue
            case = _Case(each.check, own_hints.get(each.failure), each.failure.service_id)
            if is_local and each.check.status == CRITICAL and not case.hint:
                local[fold(each.check.node)].append((case, service))
            else:
                found[_culprit(case, service.name)].add(case, service)
        if service.cause and not service.symptoms:
            for _ in range(service.critical or 1):
                found["service", service.name].add(_Case(service.cause), service)
    for node, cases in local.items():
        together, name = _failed_together(cases), spellings.get(node, cases[0][0].check.node)
        for case, harmed in cases:
            found[("node", name) if case in together else ("service", harmed.name)].add(
                case, harmed
            )
    return sorted((evidence.cause(*key) for key, evidence in found.items()), key=_rank)


def _failed_together(cases: Sequence[tuple[_Case, ServiceState]]) -> set[_Case]:
    """The failures on one node that point to it, although its own checks pass."""
    middle = median_low(case.time_s for case, _ in cases)
    close = {case: it for case, it in cases if abs(case.time_s - middle) * 1000 <= NODE_LAG_MS}
    witnesses = {each.name for each in close.values() if each.healthy}
    return set(close) if len(witnesses) >= _WITNESSES_MIN else set()


def _culprit(case: _Case, service: str) -> tuple[Kind, str]:
    check, hint, _ = case
    if is_drain_id(check.check_id) and (place := _DRAINED_PLACE.match(check.output)):
        return ("node", check.node) if place[1] == "node" else ("zone", place[2])
    if hint and hint.release and check.status != MAINTENANCE:
        return "release", hint.name
    return "service", service


def _failed_zones(nodes: Sequence[CheckState], zones: Mapping[str, Locality]) -> dict[str, str]:
    """The zone of each node that has failed like most of that zone, unless all zones have."""
    sizes, down = Counter(zones.values()), defaultdict[tuple[Locality, str], dict[str, float]](dict)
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
    names = Counter(each.zone for each in sizes)  # some clouds repeat them in each region
    return {
        node: f"{place.region}/{place.zone}" if names[place.zone] > 1 else place.zone
        for place, together in failed.items()
        for node in together
    }


def _rank(cause: Cause) -> tuple[float, int, float, float, int, int, str]:
    """By its part in outages, then by the largest share that a service has lost to it."""
    shares = [each.lost / each.instances for each in cause.services]
    return (
        -sum(each.lost / each.instances for each in cause.services if not each.healthy),
        URGENCY[cause.severity],
        -max(shares, default=0),
        -sum(shares),
        -sum(each.lost for each in cause.services),
        URGENCY[cause.check.status],
        cause.name,
    )

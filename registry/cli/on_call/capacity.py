"""Judges checks, instances and services, and ranks services by their lost capacity.

An instance is healthy if no check of it or of its node is critical, as in DNS by default. An
instance in maintenance is not healthy, but it is no failure, whatever its other checks say.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

import msgspec

from registry.cli.commands.maint import NODE_CHECK, SERVICE_CHECK_PREFIX
from registry.cli.on_call import screen
from registry.cli.on_call.reading import Reader
from registry.client import ApiError, key_path
from registry.values.api_names import api_name
from registry.values.catalog import CRITICAL, PASSING, WARNING

MAINTENANCE = "maintenance"

#: Each status with its color, the most urgent first.
STYLES = {CRITICAL: screen.RED, WARNING: screen.YELLOW, MAINTENANCE: screen.CYAN, PASSING: ""}
URGENCY = {status: rank for rank, status in enumerate(STYLES)}

#: The rows of `/v1/timeline/checks` by the lower-case node name and check id.
Histories = Mapping[tuple[str, str], Any]


class Fact(msgspec.Struct, frozen=True, rename=api_name):
    """A part of a report, as `-format=json` shows it. Times are None if they are unknown."""


class CheckState(Fact, frozen=True):
    """`output` is the reason if this check stands for maintenance."""

    node: str
    check_id: str
    name: str
    is_of_node: bool
    status: str
    since: datetime | None
    flapping: bool
    output: str

    @property
    def is_notable(self) -> bool:
        return self.status != PASSING or self.flapping

    def describe(self) -> str:
        name = screen.check_title(self.name, self.check_id)
        title = f'{"node " if self.is_of_node else ""}check "{name}"'
        if self.status == MAINTENANCE:
            title = f"{'node' if self.is_of_node else 'service'} maintenance"
        flapping = " (flapping)" if self.flapping else ""
        return f"{title}{flapping}: {screen.excerpt(self.output)}".removesuffix(": ")


class InstanceState(Fact, frozen=True):
    """The check that decides the status is the first."""

    service: str
    id: str
    node: str
    address: str
    status: str
    since: datetime | None
    checks: list[CheckState]


class ServiceState(Fact, frozen=True):
    """`healthy` includes `warning`. `since` is the latest change among the instances with the
    service's status, and `cause` is the check of that instance.
    """

    name: str
    status: str
    instances: int
    healthy: int
    warning: int
    critical: int
    maintenance: int
    flapping: bool
    since: datetime | None
    cause: CheckState | None

    @property
    def is_failing(self) -> bool:
        return self.status in (CRITICAL, WARNING) or self.flapping

    def capacity(self) -> str:
        others = {"with a warning": self.warning, "in maintenance": self.maintenance}
        parts = [f"{count} {what}" for what, count in others.items() if count]
        return ", ".join([f"{self.healthy} of {self.instances} healthy", *parts])

    def row(self) -> tuple[str, list[str]]:
        style = STYLES[self.status]
        if self.is_failing:
            style = screen.YELLOW if self.healthy else screen.RED
        cause = f"{self.cause.node}: {self.cause.describe()}" if self.cause else ""
        return style, [self.name, self.capacity(), screen.since(self.since), cause]


def read_histories(reader: Reader, service: str = "") -> Histories:
    """Read since when checks have their status: all, or those of a service and its nodes."""
    try:
        rows = reader.get("/v1/timeline/checks", {"service": service or None}).json()
    except ApiError as error:
        reason = "this agent has no timeline" if error.status == 404 else error.text
        reader.notes.append(f"The times of changes are unknown: {reason}.")
        return {}
    return {_check_key(row): row for row in rows}


def read_instances(reader: Reader, service: str = "") -> list[Any]:
    """Read the instances of one service or of all, in the format of `/v1/health/service`."""
    if service:
        return list(reader.get(key_path("/v1/health/service", service)).json())
    try:
        return list(reader.get("/v1/internal/ui/instances").json())
    except ApiError as error:
        if error.status != 404:  # the feature `console` is turned off
            raise
    names = {name.lower(): name for name in reader.get("/v1/catalog/services").json() if name}
    return [each for name in names.values() for each in read_instances(reader, name)]


def _check_key(check: Any) -> tuple[str, str]:
    return check["Node"].lower(), check["CheckID"].lower()


def check_state(check: Any, histories: Histories) -> CheckState:
    check_id, status, output = check["CheckID"], check["Status"], check["Output"]
    history = histories.get(_check_key(check), {})
    # The two reads are not atomic: the history may be that of the next status.
    changed = history.get("Since") if history.get("Status") == status else None
    if status == CRITICAL and (check_id == NODE_CHECK or check_id.startswith(SERVICE_CHECK_PREFIX)):
        status, output = MAINTENANCE, check["Notes"]
    elif status not in (PASSING, CRITICAL):
        status = WARNING  # the catalog accepts any text, and queries treat it like a warning
    return CheckState(
        node=check["Node"],
        check_id=check_id,
        name=check["Name"] or check_id,
        is_of_node=not check["ServiceID"],
        status=status,
        since=datetime.fromisoformat(changed) if changed else None,
        flapping=history.get("Flapping", False),
        output=output,
    )


def deciding_first(checks: Iterable[CheckState]) -> list[CheckState]:
    """Sort the checks of an instance or node: maintenance, then the worst, then the oldest."""
    return sorted(
        checks,
        key=lambda each: (
            each.status != MAINTENANCE,
            URGENCY[each.status],
            not each.is_notable,
            _seconds(each.since),
        ),
    )


def instance_state(entry: Any, histories: Histories) -> InstanceState:
    node, service = entry["Node"], entry["Service"]
    checks = deciding_first(check_state(each, histories) for each in entry["Checks"] or ())
    status, since = (checks[0].status, checks[0].since) if checks else (PASSING, None)
    if status == PASSING:  # it passes since its last check does
        since = max((each.since for each in checks), key=_seconds, default=None)
    address = service["Address"] or node["Address"]
    if port := service.get("Port"):
        address = f"[{address}]:{port}" if ":" in address else f"{address}:{port}"
    name = service["Service"]
    return InstanceState(name, service["ID"], node["Node"], address, status, since, checks)


def instance_states(entries: Iterable[Any], histories: Histories) -> list[InstanceState]:
    """Return the instances, the most urgent first."""
    found = (instance_state(each, histories) for each in entries)
    return sorted(found, key=lambda each: (URGENCY[each.status], each.node, each.id))


def service_state(instances: Sequence[InstanceState]) -> ServiceState:
    counts = Counter(each.status for each in instances)
    status = min(counts, key=URGENCY.__getitem__)
    flapping = [
        check
        for each in instances
        for check in each.checks
        if check.flapping and each.status != MAINTENANCE
    ]
    worst = (each for each in instances if each.status == status)
    latest = max(worst, key=lambda each: _seconds(each.since))
    return ServiceState(
        name=instances[0].service,
        status=status,
        instances=len(instances),
        healthy=counts[PASSING] + counts[WARNING],
        warning=counts[WARNING],
        critical=counts[CRITICAL],
        maintenance=counts[MAINTENANCE],
        flapping=bool(flapping),
        since=latest.since,
        cause=next(iter(flapping), None) if status == PASSING else latest.checks[0],
    )


def service_states(instances: Iterable[InstanceState]) -> list[ServiceState]:
    """Return the services: failures by the share of healthy instances, maintenance, the rest."""
    by_name = defaultdict(list)
    for each in instances:
        by_name[each.service.lower()].append(each)
    return sorted(
        map(service_state, by_name.values()),
        key=lambda each: (
            not each.is_failing,
            URGENCY[each.status],
            each.healthy / each.instances,
            -each.critical,
            each.name,
        ),
    )


def _seconds(time: datetime | None) -> float:
    """An unknown time counts as long ago."""
    return time.timestamp() if time else 0

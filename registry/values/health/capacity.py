"""Summarizes the health of checks, instances, nodes and services, and ranks the failures.

The web UI and the command line share these rules. An instance is healthy if no check of it or of
its node is critical, as in DNS by default. An instance in maintenance, which includes a drained
one, is not healthy, but it is no failure, whatever its other checks say. A service without a
healthy instance is critical, unless it only waits for a restart by `appconfig exec`. Such a restart
counts as maintenance until another check of the instance is critical.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Final

import msgspec

from registry.values.catalog import CRITICAL, PASSING, WARNING, Check, is_restart_id
from registry.values.text.api_names import api_name

MAINTENANCE: Final = "maintenance"

#: The rank of each status, the most urgent first.
URGENCY: Final = {CRITICAL: 0, WARNING: 1, MAINTENANCE: 2, PASSING: 3}


class Fact(msgspec.Struct, frozen=True, rename=api_name):
    """Base class of the parts of a health report. Times are None if they are unknown."""


class CheckPast(Fact, frozen=True):
    """A summary of a check's history. The defaults mean that there is no history.

    `since` is the last change of the status. `availability` is the share of the last day in which
    the check was not critical, and `downtime_s` is the rest of that day. `recovered` means that the
    check began to pass again within the last hour.
    """

    since: datetime | None = None
    availability: float | None = None
    downtime_s: int = 0
    flapping: bool = False
    recovered: bool = False


class CheckState(CheckPast, frozen=True, kw_only=True):
    """One check in a health report. For a maintenance check, `output` is the reason."""

    node: str
    check_id: str
    name: str
    is_of_node: bool
    status: str
    output: str

    @property
    def is_notable(self) -> bool:
        return self.status != PASSING or self.flapping


class InstanceState(Fact, frozen=True):
    """One instance in a health report. Its first check is the check that decides its status."""

    service: str
    id: str
    node: str
    address: str
    status: str
    since: datetime | None
    checks: list[CheckState]


class ServiceState(Fact, frozen=True):
    """One service in a health report. The count `healthy` includes instances with a warning.

    `since` is the latest change among the instances with the worst status, and `cause` is the check
    of that instance. `availability` is the share of the last day in which the service had a healthy
    instance. `recovery` is the check that recovered last.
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
    availability: float | None
    cause: CheckState | None
    recovery: CheckState | None

    @property
    def is_failing(self) -> bool:
        return self.status in (CRITICAL, WARNING) or self.flapping


class Triage(Fact, frozen=True):
    """The services and nodes to look at. A node is shown by the check that decides its status.

    Failures are ordered by urgency, and recoveries by time, the latest first. The services of a
    recovered node are not listed separately, unless they had an outage.
    """

    failing_services: list[ServiceState]
    failing_nodes: list[CheckState]
    recovered_services: list[ServiceState]
    recovered_nodes: list[CheckState]


def check_state(check: Check, past: CheckPast) -> CheckState:
    status = check.status
    output = check.output
    if status == CRITICAL and (check.is_maintenance or is_restart_id(check.check_id)):
        status = MAINTENANCE
        output = check.notes
        past = CheckPast(past.since)
    elif status not in (PASSING, CRITICAL):
        status = WARNING  # the catalog accepts any text, and queries treat it like a warning
    return CheckState(
        *msgspec.structs.astuple(past),
        node=check.node,
        check_id=check.check_id,
        name=check.name or check.check_id,
        is_of_node=not check.service_id,
        status=status,
        output=output,
    )


def deciding_first(checks: Iterable[CheckState]) -> list[CheckState]:
    """Sort the checks of an instance or node: maintenance, then the worst, then the oldest."""
    if len(checks := list(checks)) < 2:
        return checks
    has_failed = any(each.status == CRITICAL for each in checks)
    return sorted(
        checks,
        key=lambda each: (
            each.status != MAINTENANCE or (has_failed and is_restart_id(each.check_id)),
            URGENCY[each.status],
            not each.is_notable,
            not each.recovered,
            seconds_of(each.since),
        ),
    )


def instance_state(
    service: str,
    service_id: str,
    node: str,
    address: str,
    checks: Iterable[CheckState],
) -> InstanceState:
    """Summarize an instance from `checks`, which include the checks of its node."""
    checks = deciding_first(checks)
    status, since = (checks[0].status, checks[0].since) if checks else (PASSING, None)
    # An instance has been passing since the moment that its last failing check recovered.
    if status == PASSING:
        is_known = any(each.recovered or not each.is_of_node for each in checks)
        since = max((each.since for each in checks if is_known), key=seconds_of, default=None)
    return InstanceState(service, service_id, node, address, status, since, checks)


def service_state(
    instances: Sequence[InstanceState], availability: float | None = None
) -> ServiceState:
    counts = Counter(each.status for each in instances)
    status = min(counts, key=URGENCY.__getitem__)
    in_use = [check for each in instances if each.status != MAINTENANCE for check in each.checks]
    flapping = next((check for check in in_use if check.flapping), None)
    recovered = (check for check in in_use if check.recovered)
    worst = (each for each in instances if each.status == status)
    latest = max(worst, key=lambda each: seconds_of(each.since))
    healthy = counts[PASSING] + counts[WARNING]
    is_restarting = any(is_restart_id(it.checks[0].check_id) for it in instances if it.checks)
    return ServiceState(
        name=instances[0].service,
        status=status if healthy or is_restarting else CRITICAL,
        instances=len(instances),
        healthy=healthy,
        warning=counts[WARNING],
        critical=counts[CRITICAL],
        maintenance=counts[MAINTENANCE],
        flapping=flapping is not None,
        since=latest.since,
        availability=availability,
        cause=flapping if status == PASSING else latest.checks[0],
        recovery=max(recovered, key=lambda each: seconds_of(each.since), default=None),
    )


def is_severe(healthy: int, instances: int) -> bool:
    """Whether a service with a failure is shown in red."""
    return 2 * healthy < instances


def ranked(services: Iterable[ServiceState]) -> list[ServiceState]:
    """Sort services: failing first, by share and number of lost instances, then maintenance."""
    return sorted(
        services,
        key=lambda each: (
            not each.is_failing,
            URGENCY[each.status],
            each.healthy / each.instances,
            -each.critical,
            each.name,
        ),
    )


def triage(services: Iterable[ServiceState], nodes: Iterable[CheckState]) -> Triage:
    """Pick out the failing and the recently recovered services and nodes.

    `nodes` has, for each node, the check that determines its status.
    """
    services = ranked(each for each in services if each.cause or each.recovery)
    nodes = sorted(nodes, key=lambda each: (URGENCY[each.status], each.node))
    others = [each for each in services if not each.is_failing]
    return Triage(
        failing_services=[each for each in services if each.is_failing],
        failing_nodes=[each for each in nodes if each.is_notable and each.status != MAINTENANCE],
        recovered_services=sorted(
            (each for each in others if _has_recovered(each)),
            key=lambda each: -seconds_of(each.recovery.since if each.recovery else None),
        ),
        recovered_nodes=sorted(
            (each for each in nodes if each.recovered and not each.is_notable),
            key=lambda each: -seconds_of(each.since),
        ),
    )


def _has_recovered(service: ServiceState) -> bool:
    had_outage = service.availability is not None and service.availability < 1
    return service.recovery is not None and (had_outage or not service.recovery.is_of_node)


def seconds_of(time: datetime | None) -> float:
    """Return the time as a sort key, in which an unknown time counts as long ago."""
    return time.timestamp() if time else 0

"""Reads service instances and the histories of their checks, and formats their health."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any

from registry.api_objects.timeline import CheckHistoryObject
from registry.cli.on_call import screen
from registry.cli.on_call.reader import Reader
from registry.cli.responses import decode
from registry.client import ApiError, key_path
from registry.values.catalog import CRITICAL, PASSING, WARNING, Check
from registry.values.health import capacity
from registry.values.health.capacity import (
    MAINTENANCE,
    URGENCY,
    CheckPast,
    CheckState,
    InstanceState,
    ServiceState,
)
from registry.values.steering import is_drain_id

#: The color of each status.
STYLES = {CRITICAL: screen.RED, WARNING: screen.YELLOW, MAINTENANCE: screen.CYAN, PASSING: ""}

#: The rows of `/v1/timeline/checks` by the lower-case node name and check id.
Histories = Mapping[tuple[str, str], CheckHistoryObject]


def check_title(check: CheckState) -> str:
    if check.status == MAINTENANCE:
        return f"{'node' if check.is_of_node else 'service'} maintenance"
    name = screen.check_title(check.name, check.check_id)
    return f'{"node " if check.is_of_node else ""}check "{name}"'


def check_text(check: CheckState) -> str:
    if is_drain_id(check.check_id):  # the output of a drain's check describes the drain
        return screen.excerpt(check.output)
    flapping = " (flapping)" if check.flapping else ""
    output = screen.excerpt(check.output) or ("" if check.status == MAINTENANCE else check.status)
    return f"{check_title(check)}{flapping}: {output}".removesuffix(": ")


def capacity_text(service: ServiceState) -> str:
    others = {"with a warning": service.warning, "out of service": service.maintenance}
    parts = [f"{count} {what}" for what, count in others.items() if count]
    return ", ".join([f"{service.healthy} of {service.instances} healthy", *parts])


def service_row(service: ServiceState) -> tuple[str, list[str]]:
    style = STYLES[service.status]
    if service.is_failing:
        style = (
            screen.RED if capacity.is_severe(service.healthy, service.instances) else screen.YELLOW
        )
    cause = f"{service.cause.node}: {check_text(service.cause)}" if service.cause else ""
    return style, [service.name, capacity_text(service), screen.since(service.since), cause]


def read_histories(reader: Reader, service: str = "", *, only_notable: bool = False) -> Histories:
    """Read the status histories of all checks, or of the checks of one service and its nodes."""
    wanted = {"service": service or None, "notable": only_notable or None}
    rows = reader.part("times and flapping", "/v1/timeline/checks", wanted)
    histories = decode(rows or [], list[CheckHistoryObject])
    return {(each.node.lower(), each.check_id.lower()): each for each in histories}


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


def past_of(histories: Histories, node: str, check_id: str, status: str) -> CheckPast:
    """Summarize the history of a check that has this status now."""
    history = histories.get((node.lower(), check_id.lower()))
    # The status may have changed between the two reads. Use the history only if it matches.
    if history is None or history.status != status:
        return CheckPast()
    return CheckPast(
        since=decode(history.since, datetime) if history.since else None,
        availability=history.availability,
        downtime_s=history.downtime_s,
        flapping=history.flapping,
        recovered=history.recovered,
    )


def check_state(row: Any, histories: Histories) -> CheckState:
    """Combine a check, in the format of the API, with its history."""
    check = Check(
        node=row["Node"],
        check_id=row["CheckID"],
        name=row["Name"],
        service_id=row["ServiceID"],
        status=row["Status"],
        notes=row["Notes"],
        output=row["Output"],
    )
    return capacity.check_state(check, past_of(histories, check.node, check.check_id, check.status))


def instance_state(entry: Any, histories: Histories) -> InstanceState:
    node = entry["Node"]
    service = entry["Service"]
    address = service["Address"] or node["Address"]
    if port := service.get("Port"):
        address = f"[{address}]:{port}" if ":" in address else f"{address}:{port}"
    checks = (check_state(each, histories) for each in entry["Checks"] or ())
    return capacity.instance_state(
        service["Service"],
        service["ID"],
        node["Node"],
        address,
        checks,
    )


def instance_states(entries: Iterable[Any], histories: Histories) -> list[InstanceState]:
    """Return the instances, the most urgent first."""
    found = (instance_state(each, histories) for each in entries)
    return sorted(found, key=lambda each: (URGENCY[each.status], each.node, each.id))


def service_states(instances: Iterable[InstanceState]) -> list[ServiceState]:
    """Return the services, the most urgent first."""
    by_name = defaultdict(list)
    for each in instances:
        by_name[each.service.lower()].append(each)
    return capacity.ranked(map(capacity.service_state, by_name.values()))

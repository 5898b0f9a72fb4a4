"""Finds the services that are down now. It reads only the services that have a failing check."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from registry.plugin_api import CRITICAL, Api, Check, InstanceHealth


@dataclass(frozen=True, slots=True)
class Outage:
    """A service that has a failing instance and no healthy one."""

    service: str
    reason: str
    failed_node: str = ""  # if all failing instances are on failed nodes, the node that failed last
    is_starting: bool = False


def is_healthy(instance: InstanceHealth) -> bool:
    return all(check.status != CRITICAL for check in instance.checks)


def _is_failure(check: Check) -> bool:
    return check.status == CRITICAL and not (check.is_maintenance or _is_restart(check))


def _is_restart(check: Check) -> bool:
    return check.check_id.startswith("_restart:")


async def find_outages(api: Api, starting: Collection[tuple[str, str]]) -> list[Outage]:
    """Find the services that are down.

    `starting` has the node and id of each instance that has not passed its checks yet.
    """
    failures = list(filter(_is_failure, await api.health.checks("critical")))
    names = {check.service_name for check in failures if check.service_name}
    for node in {check.node for check in failures if not check.service_id}:
        names.update(service.name for service in await api.catalog.node_services(node))
    outages = [
        _outage(name, await api.health.service(name), starting)
        for name in sorted(set(map(str.lower, names)))
    ]
    return [outage for outage in outages if outage]


def _outage(
    name: str, instances: Sequence[InstanceHealth], starting: Collection[tuple[str, str]]
) -> Outage | None:
    in_service = [
        instance
        for instance in instances
        if not any(check.is_maintenance for check in instance.checks)
    ]
    # An instance that `appconfig exec` restarts has no failure until its grace time is over.
    if not in_service or not all(any(map(_is_failure, each.checks)) for each in in_service):
        return None
    # Take each instance's first failing check. Node checks are listed before service checks.
    causes = [next(filter(_is_failure, instance.checks)) for instance in in_service]
    cause = min(causes, key=lambda check: (not check.service_id, -check.modify_index))
    return Outage(
        service=name,
        # Leave out the check's output, which may contain credentials.
        reason=f'"{cause.name or cause.check_id}" fails on {cause.node}',
        failed_node="" if cause.service_id else cause.node,
        is_starting=any((each.node.node, each.service.id) in starting for each in in_service),
    )

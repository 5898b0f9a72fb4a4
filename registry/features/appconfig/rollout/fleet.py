"""The instances of an application, as the catalog and their reports show them."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.appconfig.revisions.revision import Profiles
from registry.features.appconfig.rollout.records import (
    GONE,
    LEFT,
    SERVING,
    Canary,
    Instance,
    Place,
    Rollout,
)
from registry.features.appconfig.tables.reports import REPORTS, Report, reporting_services
from registry.features.appconfig.tables.served_releases import (
    ServedRelease,
    member_services,
    named_services,
)
from registry.membership.agent_tags import is_consul
from registry.state.catalog.health import ServiceHealth
from registry.storage.store import Reader
from registry.values.catalog import (
    CRITICAL,
    PASSING,
    SERF_CHECK_ID,
    WARNING,
    Check,
    InstanceHealth,
    fold,
    is_maintenance_id,
    is_restart_id,
)
from registry.values.health.capacity import MAINTENANCE
from registry.values.health.traffic import locality_of
from registry.values.leases import lease_node
from registry.values.members import Member

#: The type and name of a check that runs no code of the application: that of a worker under
#: `appconfig exec`, or that of the Python client without a function.
_BARE_HEARTBEAT = ("ttl", "Heartbeat")


class Candidate(NamedTuple):
    """An instance that a rollout may give the release to, with its current health."""

    instance: Instance
    health: str = PASSING  # see `own_health`
    # The step names that select this instance, such as "zone:a".
    labels: frozenset[str] = frozenset()
    create_index: int = 0  # the index at which the instance registered
    has_only_heartbeat: bool = False  # its check shows only that the process runs
    has_only_port_check: bool = False  # its checks show only that the program listens

    @property
    def is_serving(self) -> bool:
        return self.health in SERVING


def health_of(checks: Iterable[Check]) -> str:
    """Return an instance's health, given its own checks and its node's checks."""
    found = {MAINTENANCE if is_maintenance_id(each.check_id) else each.status for each in checks}
    found.discard(PASSING)
    worst = next((each for each in (MAINTENANCE, CRITICAL) if each in found), WARNING)
    return worst if found else PASSING


def own_health(checks: Sequence[Check]) -> str:
    """Return an instance's health as a rollout sees it.

    Node checks are ignored, except for maintenance and a failed agent.
    """
    if any(each.check_id == SERF_CHECK_ID and each.status == CRITICAL for each in checks):
        return GONE
    return health_of(each for each in checks if each.service_id or is_maintenance_id(each.check_id))


def _place(found: InstanceHealth) -> Place:
    return fold(found.service.node), fold(found.service.id)


def attesting_nodes(members: Iterable[Member]) -> set[str]:
    """Return the nodes whose agents can confirm that checks have run. Consul's agents cannot."""
    return {fold(each.name) for each in members if not is_consul(each.tags)}


def services_of(reader: Reader, rollout: Rollout) -> list[str]:
    """Return the services that have, or may get, instances that take part in a rollout."""
    members = rollout.named_services | reporting_services(reader, rollout.app)
    return sorted(members - rollout.excluded_services)


def _members(
    reader: Reader,
    app: str,
    services: Iterable[str],
    named: Collection[str],
    permissions: Permissions = ALL_PERMISSIONS,
) -> Iterator[tuple[InstanceHealth, Report | None]]:
    """Yield all instances of the `named` services, and those of the others that report `app`."""
    for service in services:
        for instance in ServiceHealth(name=service).run_as(permissions, reader)[1]:
            report = REPORTS.get(reader, app, *_place(instance))
            if report or service in named:
                yield instance, report


def instances_of_application(
    reader: Reader, current: ServedRelease, permissions: Permissions = ALL_PERMISSIONS
) -> dict[Place, InstanceHealth]:
    """Return the instances that the token may read, also those that rollouts exclude."""
    services = sorted(member_services(reader, current))
    members = _members(reader, current.app, services, named_services(reader, current), permissions)
    return {_place(instance): instance for instance, _ in members}


def has_members(reader: Reader, rollout: Rollout) -> bool:
    """Whether any instance would take part in the rollout if its configuration changed."""
    return any(_members(reader, rollout.app, services_of(reader, rollout), rollout.named_services))


def read_fleet(
    reader: Reader, rollout: Rollout, attesting: Collection[str] = ()
) -> list[Candidate]:
    """Return an application's instances, except those whose configuration does not change."""
    unchanged = set(rollout.unchanged)
    members = _members(reader, rollout.app, services_of(reader, rollout), rollout.named_services)
    return [
        _candidate(rollout, instance, report, _place(instance)[0] in attesting)
        for instance, report in members
        if report is None or report.profiles not in unchanged
    ]


def count_departures(
    rollout: Rollout, canaries: Iterable[Canary], fleet: Iterable[Candidate]
) -> int:
    """Count the instances that have left with the release, also those that were down before."""
    present = {each.instance.place for each in fleet if each.health not in LEFT}
    left = {it.instance.place for it in canaries if it.number == rollout.number and it.has_left}
    return len(left | (set(rollout.down) - present))


def reported_profiles(reader: Reader, app: str) -> list[Profiles]:
    """The distinct sets of profiles that the readers of an application report, sorted."""
    return sorted({each.profiles for each in REPORTS.scan(reader, app)})


def profiles_in_use(current: ServedRelease, reader: Reader) -> list[Profiles]:
    """The sets of profiles of an application's instances; empty if any has not reported."""
    places = instances_of_application(reader, current)
    reports = [REPORTS.get(reader, current.app, *place) for place in places]
    return sorted({each.profiles for each in reports if each}) if all(reports) else []


def _candidate(
    rollout: Rollout, found: InstanceHealth, report: Report | None, has_agent: bool
) -> Candidate:
    service = found.service
    checks = [it for it in found.checks if it.service_id and not it.is_maintenance]
    has_checks = bool(checks)
    instance = Instance(
        app=rollout.app,
        node=service.node,
        id=service.id,
        service=service.name,
        profiles=report.profiles if report else None,
        follows=report is not None and report.follows,
        has_checks=has_checks,
        is_attested=has_checks and (has_agent or service.node == lease_node(service.name)),
        is_new=service.create_index > rollout.began_index,
    )
    labels = frozenset(_labels(found))
    usual = [each for each in checks if not is_restart_id(each.check_id)]
    probes = [each.type for each in usual if (each.type, each.name) != _BARE_HEARTBEAT]
    return Candidate(
        instance,
        own_health(found.checks),
        labels,
        service.create_index,
        has_only_heartbeat=bool(usual) and not probes,
        has_only_port_check=bool(probes) and all(each in ("tcp", "udp") for each in probes),
    )


def _labels(found: InstanceHealth) -> Iterator[str]:
    service = found.service
    node = found.node
    yield from (f"id:{service.id}", f"id:{service.node}/{service.id}")
    yield from (f"tag:{each}" for each in service.tags or ())
    if zone := locality_of(node, service).zone:
        yield f"zone:{zone}"

"""The instances of an application, as the catalog and their reports show them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from registry.features.appconfig.rollouts.records import (
    Gap,
    Instance,
    Place,
    Rollout,
    is_failure,
)
from registry.features.appconfig.store.reports import REPORTS, Report
from registry.features.appconfig.store.revisions import Profiles
from registry.membership.agent_tags import is_consul
from registry.state.catalog.health import ServiceHealth
from registry.state.catalog.history import HOUR_MS, history_of
from registry.storage.store import Reader
from registry.values.capacity import MAINTENANCE
from registry.values.catalog import (
    CRITICAL,
    PASSING,
    WARNING,
    Check,
    InstanceHealth,
    fold,
    is_maintenance_id,
)
from registry.values.leases import lease_node
from registry.values.members import Member
from registry.values.traffic import locality_of

#: An instance that has been down for less time than this is expected back.
_RECENT_MS: Final = 10 * 60 * 1000


class Candidate(NamedTuple):
    """An instance whose configuration changes, or may change."""

    instance: Instance
    health: str = PASSING
    labels: frozenset[str] = frozenset()  # the steps that name it, such as "zone:a"
    failed_ms: int = 0  # when a check of its own, which still fails, stopped passing
    changes: int = 0  # of the status of its checks, in the last hour
    is_newly_down: bool = False
    create_index: int = 0  # of its registration


def health_of(checks: Iterable[Check]) -> str:
    """The health of an instance with these checks, its own and those of its node."""
    found = {MAINTENANCE if is_maintenance_id(each.check_id) else each.status for each in checks}
    found.discard(PASSING)
    worst = next((each for each in (MAINTENANCE, CRITICAL) if each in found), WARNING)
    return worst if found else PASSING


def health_by_place(reader: Reader, service: str) -> dict[Place, str]:
    """The health of each instance of a service."""
    return {_place(each): health_of(each.checks) for each in _instances(reader, service)}


def _instances(reader: Reader, service: str) -> Sequence[InstanceHealth]:
    found: Sequence[InstanceHealth] = ServiceHealth(name=service).run(reader)[1]
    return found


def _place(found: InstanceHealth) -> Place:
    return fold(found.service.node), fold(found.service.id)


def attesting_nodes(members: Iterable[Member]) -> set[str]:
    """The nodes whose agents confirm that checks have run. Those of Consul do not."""
    return {fold(each.name) for each in members if not is_consul(each.tags)}


def services_of(rollout: Rollout) -> list[str]:
    """The service with the name of the application, and those that the terms name."""
    return sorted(set(map(fold, (rollout.app, *rollout.terms.services))))


def read_fleet(
    reader: Reader, rollout: Rollout, attesting: Collection[str], now_ms: int
) -> Iterator[Candidate]:
    """Yield the instances of an application, except those whose configuration stays as it is."""
    app, unchanged = rollout.app, set(rollout.unchanged)
    for service in services_of(rollout):
        for each in _instances(reader, service):
            report = REPORTS.get(reader, app, *_place(each))
            if report is None or report.profiles not in unchanged:
                yield _candidate(reader, app, each, report, _place(each)[0] in attesting, now_ms)


def reported_profiles(reader: Reader, app: str) -> list[Profiles]:
    """The distinct sets of profiles that the readers of an application report, sorted."""
    return sorted({each.profiles for each in REPORTS.scan(reader, app)})


def _candidate(
    reader: Reader,
    app: str,
    found: InstanceHealth,
    report: Report | None,
    has_agent: bool,
    now_ms: int,
) -> Candidate:
    service = found.service
    checks = [it for it in found.checks if not is_maintenance_id(it.check_id)]
    histories = [(each, past) for each in checks if (past := history_of(reader, each))]
    has_checks = any(each.service_id for each in checks)
    instance = Instance(
        app=app,
        node=service.node,
        id=service.id,
        service=service.name,
        profiles=report.profiles if report else None,
        follows=report is not None and report.follows,
        has_checks=has_checks,
        is_attested=has_checks and (has_agent or service.node == lease_node(service.name)),
        is_flapping=any(past.is_flapping(now_ms) for _, past in histories),
    )
    # A check without any change has never passed.
    failing = (past for each, past in histories if each.service_id and each.status != PASSING)
    failed_ms = min((past.since_ms if past.changes_ms else 0 for past in failing), default=0)
    changes = sum(len(past.changes_within(HOUR_MS, now_ms)) for _, past in histories)
    health, labels = health_of(found.checks), frozenset(_labels(found, report))
    # One that has only ever failed is broken, but one without any result may be about to pass.
    down = ((past, each.output) for each, past in histories if each.status != PASSING)
    down_ms = min((it.since_ms if it.changes_ms or not said else 0 for it, said in down), default=0)
    is_newly_down = is_failure(health) and down_ms > now_ms - _RECENT_MS
    return Candidate(
        instance, health, labels, failed_ms, changes, is_newly_down, service.create_index
    )


def _labels(found: InstanceHealth, report: Report | None) -> Iterator[str]:
    service, node = found.service, found.node
    yield from (f"id:{service.id}", f"id:{service.node}/{service.id}")
    yield from (f"tag:{each}" for each in service.tags or ())
    yield from (f"profile:{each}" for each in (report.profiles if report else ()))
    if zone := locality_of(node, service).zone:
        yield f"zone:{zone}"


def gaps_of(fleet: Collection[Candidate]) -> list[Gap]:
    """What a rollout cannot show about these instances."""
    counts = Counter(filter(None, map(_weakness, fleet)))
    return [Gap(count, reason) for reason, count in sorted(counts.items())]


def _weakness(candidate: Candidate) -> str:
    instance = candidate.instance
    if candidate.health != PASSING:
        return "already unhealthy, so used only if its profile has no healthy instance"
    if not instance.has_checks:
        return "no health check, so a bad release would go unnoticed"
    if instance.profiles is None:
        return "not reporting a release, so only monitored in the last step"
    if not instance.follows:
        return "the configuration is read only at startup, so the release cannot be tested"
    return "" if instance.is_attested else "no agent confirms that the checks have run again"

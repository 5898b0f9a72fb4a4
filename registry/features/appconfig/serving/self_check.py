"""Reports passing instances that no longer load their configuration.

A program whose token is refused keeps its last values and passes its checks, but cannot restart.
Only programs that confirm each release count: others may skip one that changes nothing for them.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import TYPE_CHECKING, Final

from registry.acl.permissions import Permissions
from registry.features.appconfig.rollouts.fleet import health_of
from registry.features.appconfig.store.current import Current, known_applications, member_services
from registry.features.appconfig.store.reports import REPORTS, Report
from registry.runtime.wall_clock import now_ms
from registry.state.acl.declarations import needs
from registry.state.base import Query, ReadOptions
from registry.state.catalog.records import checks_of_instance, fold, get_service, node_level_checks
from registry.storage.store import Reader
from registry.values.catalog import PASSING
from registry.values.findings import Finding

if TYPE_CHECKING:
    from registry.agent.facade import AgentFacade

#: The time that an instance has to load a release.
_GRACE_MS: Final = 60_000
#: If this many outdated instances of a service fail, `status` lists the service anyway.
_EXAMINED_MAX: Final = 10


class OutdatedServices(Query, tag="config-outdated", frozen=True, kw_only=True):
    """The services with a passing instance that has missed a change from before `until_ms`."""

    until_ms: int

    is_slow = True
    filtered_by = ("service",)
    authorize = needs("operator", "read")

    def visible(self, permissions: Permissions, value: list[str]) -> list[str]:
        return [each for each in value if permissions.allows("service", each, "read")]

    def run(self, reader: Reader) -> tuple[int, list[str]]:
        found, examined = set[str](), Counter[str]()
        for own in list(known_applications(reader)):
            lowest, highest = self._expected_releases(own)
            members = member_services(reader, own)
            for each in (it for it in REPORTS.scan(reader, own.app) if fold(it.service) in members):
                if not each.confirms or lowest <= each.release <= highest or each.service in found:
                    continue
                examined[each.service] += 1
                if examined[each.service] <= _EXAMINED_MAX and _is_passing(reader, each):
                    found.add(each.service)
        return 0, sorted(found)

    def _expected_releases(self, current: Current) -> tuple[int, float]:
        """The lowest and the highest number. A higher one was aborted, or lost in a restore."""
        if current.time_ms >= self.until_ms:
            return 0, math.inf
        return current.number, current.rollout or current.number


def _is_passing(reader: Reader, report: Report) -> bool:
    if (service := get_service(reader, report.node, report.instance)) is None:
        return False
    checks = *node_level_checks(reader, service.node), *checks_of_instance(reader, service)
    return health_of(checks) == PASSING


async def outdated_instances(agent: AgentFacade) -> list[Finding]:
    query = OutdatedServices(until_ms=now_ms() - _GRACE_MS)
    return [
        Finding(
            severity="warning",
            text=f"Passing instances of {service} have not loaded their current configuration.",
            remedy="Run `registry release status APP` for the applications that they read, and "
            "look at their logs: they may reject a value, or their token may lack a permission.",
            service=service,
            is_public=True,
        )
        for service in (await agent.backend.read(query, ReadOptions())).value
    ]

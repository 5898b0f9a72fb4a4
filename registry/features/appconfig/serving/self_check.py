"""Reports passing instances that no longer load their configuration.

A program whose token is refused keeps its last values and passes its checks, but cannot restart.
Only programs that confirm each release count: others may skip one that changes nothing for them.
"""

from __future__ import annotations

from collections import defaultdict
from functools import cache, partial
from typing import TYPE_CHECKING, Final

from registry.acl.permissions import Permissions
from registry.features.appconfig.rollouts.fleet import health_by_place
from registry.features.appconfig.rollouts.records import Place
from registry.features.appconfig.rollouts.storage import get_rollout
from registry.features.appconfig.store.releases import get_release, released, served_release
from registry.features.appconfig.store.reports import REPORTS
from registry.runtime.wall_clock import now_ms
from registry.state.acl.declarations import needs
from registry.state.base import Query, ReadOptions
from registry.state.level import RELEASE_LEVEL
from registry.storage.store import Reader
from registry.values.catalog import PASSING, fold
from registry.values.findings import Finding

if TYPE_CHECKING:
    from registry.agent.facade import AgentFacade

#: The time that an instance has to load a release.
_GRACE_MS: Final = 60_000


class OutdatedServices(Query, tag="config-outdated", frozen=True, kw_only=True):
    """The services with a passing instance that lacks a release from before `until_ms`."""

    until_ms: int

    level = RELEASE_LEVEL
    is_slow = True
    filtered_by = ("service",)
    authorize = needs("operator", "read")

    def visible(self, permissions: Permissions, value: list[str]) -> list[str]:
        return [each for each in value if permissions.allows("service", each, "read")]

    def run(self, reader: Reader) -> tuple[int, list[str]]:
        behind = defaultdict[str, set[Place]](set)
        served_since_ms = cache(partial(_served_since_ms, reader))
        for app in [each.owner for each in released(reader)]:
            number = served_release(reader, app).number
            for each in REPORTS.scan(reader, app):
                is_behind = each.confirms and each.release < number
                if is_behind and served_since_ms(number) < self.until_ms:
                    behind[each.service].add((fold(each.node), fold(each.instance)))
        return 0, [
            service
            for service, places in sorted(behind.items())
            if PASSING in map(health_by_place(reader, service).get, places)
        ]


def _served_since_ms(reader: Reader, number: int) -> int:
    if rollout := get_rollout(reader, number):
        return rollout.phase_ms
    return release.time_ms if (release := get_release(reader, number)) else 0


async def outdated_instances(agent: AgentFacade) -> list[Finding]:
    query = OutdatedServices(until_ms=now_ms() - _GRACE_MS)
    return [
        Finding(
            severity="warning",
            text=f"Passing instances of {service} have not loaded their current configuration.",
            remedy="List them with `registry release status APP`, and read their logs: they may "
            "have rejected it, or their token may lack a permission.",
            service=service,
            is_public=True,
        )
        for service in (await agent.backend.read(query, ReadOptions())).value
    ]

"""Tells whether a service can spare an instance for a restart."""

import math
from collections.abc import Sequence
from typing import override

from registry.state.acl.declarations import needs, unfiltered
from registry.state.base import Query
from registry.state.catalog.records import (
    checks_of_instance,
    get_service,
    instances_of,
    node_level_checks,
)
from registry.storage.store import Reader
from registry.values.catalog import CRITICAL, PASSING, Check, Service, is_restart_id


class CanSpare(Query[bool], tag="catalog-can-spare", frozen=True, kw_only=True):
    """Whether an instance can leave discovery, because another that is as healthy stays.

    An instance announces its restart with a passing restart check, and then asks. Those that have
    announced theirs earlier count as gone. So if all restart at once, the last one stays.
    """

    service: str
    node: str
    id: str

    level = 7
    authorize = needs("service", "write", "service")
    visible = unfiltered

    @override
    def run(self, reader: Reader) -> tuple[int, bool]:
        own = get_service(reader, self.node, self.id)
        if own is None or own.name != self.service:
            return 0, True
        own_checks = _checks(reader, own)
        health = _health(own_checks)
        announced = _announced_index(own_checks)
        others = (
            _checks(reader, each)
            for each in instances_of(reader, own.name)
            if (each.node, each.id) != (own.node, own.id)
        )
        staying = (each for each in others if _announced_index(each) >= announced)
        return 0, not health or any(_health(each) >= health for each in staying)


def _checks(reader: Reader, instance: Service) -> list[Check]:
    return [*node_level_checks(reader, instance.node), *checks_of_instance(reader, instance)]


def _health(checks: Sequence[Check]) -> int:
    """Return 2 for a passing instance, 1 for one with a warning, and 0 for a critical one."""
    statuses = {each.status for each in checks}
    return (CRITICAL not in statuses) + (statuses <= {PASSING})


def _announced_index(checks: Sequence[Check]) -> float:
    indexes = (each.create_index for each in checks if is_restart_id(each.check_id))
    return min(indexes, default=math.inf)

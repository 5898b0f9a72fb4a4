"""Tells whether the checks of a service have passed since some time, and makes them run early.

A status does not tell: it may be restored, given in a definition, or kept by a threshold.
"""

from __future__ import annotations

from collections.abc import Iterator

from registry.agent.local.state import LocalState
from registry.agent.records import LocalCheck
from registry.values.catalog import PASSING, fold


def demand_passes(local: LocalState, service_id: str, since: float) -> bool:
    """Whether the service has checks, and each has passed since this monotonic time.

    The others run early, and their results wake `LocalState.waiting_for_any`.
    """
    checks = list(_with_aliased(local, service_id))
    missing = [each for each in checks if not each.has_passed_since(since)]
    for check in missing:
        check.run_early(since)
    return bool(checks) and not missing


def _with_aliased(local: LocalState, service_id: str) -> Iterator[LocalCheck]:
    """The checks of a service, and those of the services on this node that it is an alias of."""
    left, seen = [service_id], {service_id}
    while left:
        for check in local.checks_of(left.pop()):
            yield check
            target = local.service_ids.of(check.definition.alias_service)
            is_here = fold(check.definition.alias_node) in ("", fold(local.node_name))
            # An alias that may not read its target is critical.
            if target and is_here and check.status == PASSING and target not in seen:
                seen.add(target)
                left.append(target)

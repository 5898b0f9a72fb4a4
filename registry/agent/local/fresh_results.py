"""Tells whether a check of a service has passed since some time, and makes its checks run early.

A passing status does not prove a recent success: it may have been restored after a restart, set by
the definition, or held by a failure threshold.
"""

from collections.abc import Iterator

from registry.agent.local.state import LocalState
from registry.agent.records import LocalCheck
from registry.values.catalog import CRITICAL, fold


def demand_passes(local: LocalState, service_id: str, since: float) -> bool:
    """Whether a check of the service has passed since this monotonic time, and none is critical.

    If not, this makes the checks run early. Their results wake `LocalState.waiting_for_any`.
    """
    checks = list(_with_aliased(local, service_id))
    running = [each for each in checks if each.has_runs]
    # A program may send heartbeats while its requests fail, so a probe must pass if there is one.
    witnesses = [each for each in running if not each.definition.ttl_ns] or running or checks
    is_serving = all(each.status != CRITICAL for each in checks)
    if is_serving and any(each.has_passed_since(since) for each in witnesses):
        return True
    for check in checks:
        if not check.has_passed_since(since):
            check.run_early(since)
    return False


def _with_aliased(local: LocalState, service_id: str) -> Iterator[LocalCheck]:
    """Yield the checks of a service, and of each local service that its alias checks point to."""
    left = [service_id]
    seen = {service_id}
    while left:
        for check in local.checks_of(left.pop()):
            yield check
            target = local.service_ids.of(check.definition.alias_service)
            is_here = fold(check.definition.alias_node) in ("", fold(local.node_name))
            # Do not follow a critical alias check: its token may not be allowed to read the target.
            if target and is_here and check.status != CRITICAL and target not in seen:
                seen.add(target)
                left.append(target)

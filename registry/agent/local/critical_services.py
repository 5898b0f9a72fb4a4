"""Removes services whose check has been critical for longer than the check allows."""

import logging
import math
from typing import Protocol

from registry.agent.clock import Clock, pause
from registry.agent.records import FROM_FILE, LocalCheck, LocalService
from registry.config.values import AgentConfig
from registry.errors import RegistryError
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent")

#: Shortest pause of this task. After a restart it lets overdue checks run first, because their
#: services may have recovered.
PAUSE_S_MIN = 10.0


class CheckedServices(Protocol):
    """What this task needs of the local state."""

    config: AgentConfig
    clock: Clock
    services: dict[str, LocalService]
    checks: dict[str, LocalCheck]

    async def remove_service(self, service_id: str) -> bool: ...


async def deregister_critical(local: CheckedServices) -> None:
    """Remove each service that has been critical for too long, until cancelled."""
    while True:
        left_s = min((_left_s(local, check) for check in local.checks.values()), default=math.inf)
        interval_s = local.config.check_reap_interval_ns / SECOND
        await pause(local.clock, min(interval_s, max(left_s, PAUSE_S_MIN)))
        for check_id in list(local.checks):
            # Decide just before each removal: a service may recover during the earlier removals.
            if (check := local.checks.get(check_id)) and _left_s(local, check) <= 0:
                await _remove_service_of(local, check)


def _left_s(local: CheckedServices, check: LocalCheck) -> float:
    after_ns = check.definition.deregister_critical_service_after_ns
    if not after_ns or not check.service_id or check.critical_since is None:
        return math.inf
    service = local.services.get(check.service_id)
    if service and service.source == FROM_FILE:
        return math.inf  # no program would register it again
    after_s = max(after_ns, local.config.check_deregister_interval_min_ns) / SECOND
    return check.critical_since + after_s - local.clock.monotonic()


async def _remove_service_of(local: CheckedServices, check: LocalCheck) -> None:
    try:
        if await local.remove_service(check.service_id):
            logger.info(
                "Check for service has been critical for too long; deregistered service: "
                "service=%s check=%s",
                check.service_id,
                check.check_id,
            )
    except RegistryError as error:
        text = "failed to deregister a critical service: service=%s error=%s"
        logger.error(text, check.service_id, error)

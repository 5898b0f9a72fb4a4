"""Removes services whose check has been critical for longer than the check allows."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from registry.agent.clock import pause
from registry.agent.local.records import LocalCheck
from registry.errors import RegistryError
from registry.values.durations import SECOND

if TYPE_CHECKING:
    from registry.agent.local.state import LocalState

logger = logging.getLogger("registry.agent")


async def reap(local: LocalState) -> None:
    """Look for such services at intervals, until cancelled."""
    while True:
        await pause(local.clock, local.config.check_reap_interval_ns / SECOND)
        now, least_ns = local.clock.monotonic(), local.config.check_deregister_interval_min_ns
        for check in [each for each in local.checks.values() if _is_overdue(each, now, least_ns)]:
            await _remove_service_of(local, check)


def _is_overdue(check: LocalCheck, now: float, least_ns: int) -> bool:
    after_ns = check.definition.deregister_critical_service_after_ns
    if not after_ns or not check.service_id or check.critical_since is None:
        return False
    return now - check.critical_since >= max(after_ns, least_ns) / SECOND


async def _remove_service_of(local: LocalState, check: LocalCheck) -> None:
    try:
        if await local.remove_service(check.service_id):
            logger.info(
                "Check for service has been critical for too long; deregistered service: "
                "service=%s check=%s",
                check.service_id,
                check.check_id,
            )
    except RegistryError as problem:
        text = "failed to deregister a critical service: service=%s error=%s"
        logger.error(text, check.service_id, problem)

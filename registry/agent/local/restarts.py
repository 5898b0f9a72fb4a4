"""Keeps a service out of discovery while its program restarts, and leaves its definition alone.

The service gets the restart check, which is critical. The agent removes that check by itself once
the service's own checks have a verdict on the new program. So the caller may die at any moment,
and the check is never stored. A service without checks waits for the caller to report a start.
"""

import math
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from functools import partial
from typing import Final

from msgspec.structs import replace

from registry.agent.local.check_runs import CheckRuns
from registry.agent.local.installer import Installer
from registry.agent.local.maintenance import MAINTENANCE
from registry.agent.local.record_index import RecordIndex
from registry.agent.records import FROM_API, LocalCheck
from registry.errors import NotFound
from registry.runtime.tasks import is_set_within
from registry.state.base import WriteOrigin
from registry.values.catalog import (
    CRITICAL,
    PASSING,
    RESTART_LEASE_S,
    RESTART_NAME,
    RESTART_PATH,
    RESTART_PREFIX,
    RESTART_REASON,
)
from registry.values.definitions import CheckDefinition
from registry.values.text.quote import quote

#: How long after the start of the program the failures of its checks are held back. Together with
#: the stop of the old program, it fits into a rollout's default grace time.
STARTING_S: Final = 20.0
#: After a start, the longest wait for a heartbeat, if the service has only TTL checks.
HEARTBEAT_S: Final = 10.0
#: The time that a program without any check gets to start.
UNCHECKED_S: Final = 2.0

_STOPPED: Final = "stopped; start `appconfig exec`, or send DELETE {}/{}"


def restart_check(service_id: str, token: str) -> CheckDefinition:
    return CheckDefinition(
        id=RESTART_PREFIX + service_id,
        name=RESTART_NAME,
        notes=RESTART_REASON,
        service_id=service_id,
        status=PASSING,
        token=token,
    )


@dataclass(slots=True)
class _Restart:
    check: LocalCheck
    #: The monotonic time from which a check sees the new program. While the old program stops, it
    #: is the end of the caller's lease.
    since: float
    #: Until this time, a failure of the service's own checks does not count.
    excused_until: float
    #: Whether the caller has reported the start of the new program.
    has_started: bool = False

    @property
    def is_stopped(self) -> bool:
        return self.check.status == CRITICAL and not self.has_started


class Restarts:
    """The restarts in progress on this node. It holds `lock` while it adds or removes a check."""

    def __init__(
        self,
        records: RecordIndex,
        installer: Installer,
        runs: CheckRuns,
        lock: AbstractAsyncContextManager[object],
    ) -> None:
        self._records = records
        self._installer = installer
        self._runs = runs
        self._lock = lock
        self._by_service: dict[str, _Restart] = {}

    def is_out(self, service_id: str) -> bool:
        restart = self._of(service_id)
        return restart is not None and restart.check.status == CRITICAL

    async def announce(
        self, definition: CheckDefinition, authorize: Callable[[], None], origin: WriteOrigin | None
    ) -> None:
        """Add a `restart_check`, which passes until `leave`. Raises `NotFound`."""
        async with self._lock:
            service_id = definition.service_id
            if service_id not in self._records.services:
                raise NotFound(f"No service registered with ID {quote(service_id)}")
            authorize()
            self._installer.put_check(LocalCheck(definition, MAINTENANCE, FROM_API, origin=origin))
            end = self._records.clock.monotonic() + RESTART_LEASE_S
            self._by_service[service_id] = _Restart(self._records.checks[definition.id], end, end)
            self._records.wake_waiters_for_any()

    async def leave(self, service_id: str) -> None:
        """Take a service with an announced restart out of discovery, or renew its lease."""
        if restart := self._of(service_id):
            restart.since = self._records.clock.monotonic() + RESTART_LEASE_S
            restart.excused_until = restart.since
            restart.has_started = False
            self._runs.set_state(restart.check, CRITICAL, "")
            self._records.wake_waiters_for_any()

    async def withdraw(self, service_id: str) -> None:
        """Remove the restart check of a service that must stay in discovery."""
        async with self._lock:
            if restart := self._of(service_id):
                self._installer.drop_check(restart.check.check_id)

    def note_start(self, service_id: str) -> None:
        """Let the service return as soon as its checks pass, because its program has started."""
        if restart := self._of(service_id):
            restart.since = self._records.clock.monotonic()
            restart.excused_until = restart.since + STARTING_S
            restart.has_started = True
            self._records.wake_waiters_for_any()

    async def run(self) -> None:
        """End each restart when its time has come, until cancelled."""
        while True:
            with self._records.waiting_for_any() as waiter:
                due = math.inf
                if self._by_service:
                    async with self._lock:
                        due = min(map(self._advance, list(self._by_service)), default=due)
                left_s = due - self._records.clock.monotonic()
                await is_set_within(waiter.event, None if due == math.inf else max(0.0, left_s))

    def _of(self, service_id: str) -> _Restart | None:
        """Return a service's restart, unless its check was removed or replaced."""
        restart = self._by_service.get(self._records.service_ids.of(service_id))
        is_there = restart and self._records.checks.get(restart.check.check_id) is restart.check
        return restart if is_there else None

    def _advance(self, service_id: str) -> float:
        """End a restart if it is over. Return when time alone will next change something."""
        now = self._records.clock.monotonic()
        restart = self._of(service_id)
        checks = [each for each in self._records.checks_of(service_id) if each.has_runs]
        probes = [each for each in checks if not each.definition.ttl_ns]
        if restart is None or _is_over(restart, checks, probes, now):
            del self._by_service[service_id]
            for check in probes:
                check.excuse = None
            if restart:
                self._installer.drop_check(restart.check.check_id)
            return math.inf
        if restart.is_stopped and not checks and now >= restart.since:
            self._show_stop(restart)
        is_excused = restart.check.status == CRITICAL and now < restart.excused_until
        for check in probes:
            check.excuse = partial(self._show_failure, restart) if is_excused else None
        for check in checks:
            if now >= restart.since and not check.has_passed_since(restart.since):
                check.run_early(restart.since)
        times = restart.since, restart.excused_until, _last_moment(restart, checks, probes)
        return min((each for each in times if each > now), default=math.inf)

    def _show_stop(self, restart: _Restart) -> None:
        """Say how the service returns, in the notes, which `health` and `why` show."""
        check = restart.check
        notes = _STOPPED.format(RESTART_PATH, check.service_id)
        if check.definition.notes != notes:
            definition = replace(check.definition, notes=notes)
            restart.check = LocalCheck(definition, MAINTENANCE, FROM_API, origin=check.origin)
            self._installer.put_check(restart.check)

    def _show_failure(self, restart: _Restart, output: str) -> None:
        if self._of(restart.check.service_id) is restart:
            self._runs.set_output(restart.check, output)


def _is_over(
    restart: _Restart, checks: list[LocalCheck], probes: list[LocalCheck], now: float
) -> bool:
    """Whether the service's own checks can take over: they have passed, or keep it out."""
    witnesses = probes or checks
    if witnesses and all(each.has_passed_since(restart.since) for each in witnesses):
        return True
    if now >= restart.excused_until and any(each.status == CRITICAL for each in checks):
        return True
    return now >= _last_moment(restart, checks, probes)


def _last_moment(restart: _Restart, checks: list[LocalCheck], probes: list[LocalCheck]) -> float:
    """Return when the service returns without a verdict. A probe always ends in one.

    Only a probe notices a program that has exited. So without a start, the service waits for a
    heartbeat or for the end of the TTL, and without any check it stays out.
    """
    if probes or restart.is_stopped:
        return math.inf
    return restart.since + (HEARTBEAT_S if checks else UNCHECKED_S)

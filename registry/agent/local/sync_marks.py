"""Marks records that the catalog does not have yet; anti-entropy writes them.

If only the output of a check has changed, the catalog gets it later: `defer` and `release_due`.

A mark is removed after the catalog has stored the record, if the record's `version` is still the
same. A record that changed during the write keeps its mark, so that no change is lost.
"""

from __future__ import annotations

import heapq
import logging
import random
from typing import Protocol

from msgspec.structs import replace

from registry.agent.clock import Clock
from registry.agent.local.records import LocalCheck, LocalService, Records
from registry.errors import RegistryError
from registry.state.topics import Topic
from registry.values.durations import SECOND

logger = logging.getLogger("registry.agent")


class Synchroniser(Protocol):
    """Writes changes to the catalog; implemented by `AntiEntropy`."""

    def wake(self) -> None:
        """Announce a change; must not block."""
        ...

    async def sync_changes(self) -> None:
        """Write all changes now. Raises `RegistryError`."""
        ...


class SyncMarks:
    """The marks, and the synchroniser to wake after changes."""

    def __init__(self, records: Records, clock: Clock, chance: random.Random) -> None:
        self._records = records
        self._clock = clock
        self._chance = chance
        #: Records that were removed here and may still be in the catalog; checks with their
        #: service's id.
        self.removed_services: set[str] = set()
        self.removed_checks: dict[str, str] = {}
        # Ordered, and only marked records: a sync costs what changed, not what exists.
        self._services: dict[str, None] = {}
        self._checks: dict[str, None] = {}
        self._due: list[tuple[float, str]] = []  # deferred outputs, a heap with outdated entries
        self._synchroniser: Synchroniser | None = None

    # The synchroniser

    def attach(self, synchroniser: Synchroniser) -> None:
        """Set the synchroniser to wake after changes."""
        self._synchroniser = synchroniser

    def wake(self) -> None:
        if self._synchroniser is not None:
            self._synchroniser.wake()

    def changed(self, topic: Topic) -> None:
        """Wake the synchroniser and the waiters of the topic."""
        self._records.publish(topic)
        self.wake()

    async def flush(self) -> None:
        """Write changes to the catalog now. A failure is logged, because there will be a retry."""
        if self._synchroniser is None:
            return
        try:
            await self._synchroniser.sync_changes()
        except RegistryError as problem:
            logger.error("failed to sync changes: error=%s", problem)

    # Changes of the records

    def put_service(self, service: LocalService) -> None:
        self.removed_services.discard(service.definition.id)
        self._mark_service(service)
        self.changed(("service", service.definition.id))

    def put_check(self, check: LocalCheck) -> None:
        self.removed_checks.pop(check.check_id, None)
        self.mark_check(check)
        self.changed(("checks", check.service_id))

    def drop_service(self, service_id: str) -> None:
        self._services.pop(service_id, None)
        self.removed_services.add(service_id)
        self.changed(("service", service_id))

    def drop_check(self, check: LocalCheck) -> None:
        self._checks.pop(check.check_id, None)
        self.removed_checks[check.check_id] = check.service_id
        self.changed(("checks", check.service_id))

    def mark_check(self, check: LocalCheck) -> None:
        check.in_sync = False
        self._checks[check.check_id] = None

    def _mark_service(self, service: LocalService) -> None:
        service.in_sync = False
        self._services[service.definition.id] = None

    # Outputs to write later

    def defer(self, check: LocalCheck, interval_ns: int) -> None:
        """Write the output after half to one and a half intervals from the first change.

        The time is random: after an incident the checks of many agents change at once, and must not
        all write at once.
        """
        if check.output_due is not None:
            return
        interval_s = interval_ns / SECOND
        due = self._clock.monotonic() + interval_s * self._chance.uniform(0.5, 1.5)
        check.output_due = due
        heapq.heappush(self._due, (due, check.check_id))
        self.wake()

    def next_due(self) -> float | None:
        """Return the time of the next deferred write, on the clock's monotonic time, or None."""
        return self._due[0][0] if self._due else None

    def release_due(self) -> None:
        """Mark the checks whose deferred output is due."""
        now = self._clock.monotonic()
        while self._due and self._due[0][0] <= now:
            due, check_id = heapq.heappop(self._due)
            check = self._records.checks.get(check_id)
            if check is not None and check.output_due == due:
                check.output_due = None
                self.mark_check(check)

    # Used by anti-entropy

    def unsynced_services(self) -> list[LocalService]:
        return [self._records.services[each] for each in self._services]

    def unsynced_checks(self) -> list[LocalCheck]:
        return [self._records.checks[each] for each in self._checks]

    def service_synced(self, service_id: str, version: int) -> None:
        """Remove the mark if the service still has this version."""
        service = self._records.services.get(service_id)
        if service is not None and service.version == version:
            service.in_sync = True
            self._services.pop(service_id, None)

    def check_synced(self, check_id: str, version: int) -> None:
        check = self._records.checks.get(check_id)
        if check is not None and check.version == version:
            check.in_sync = True
            check.output_due = None
            self._checks.pop(check_id, None)

    def service_differs(self, service_id: str) -> None:
        """Mark a service that is missing or different in the catalog."""
        if (service := self._records.services.get(service_id)) is not None:
            self._mark_service(service)

    def check_differs(self, check_id: str) -> None:
        if (check := self._records.checks.get(check_id)) is not None:
            self.mark_check(check)

    def take_tags(self, service_id: str, tags: tuple[str, ...]) -> None:
        """Use the tags of the catalog, for a service with EnableTagOverride."""
        service = self._records.services.get(service_id)
        if service is not None and service.definition.tags != tags:
            service.definition = replace(service.definition, tags=tags)
            for check in self._records.checks_of(service_id):
                check.service_tags = tags
            self._records.publish(("service", service_id))

"""Maintenance mode: a check that is always critical takes a service or the node out of service."""

from collections.abc import Iterable

from msgspec.structs import replace

from registry.agent.clock import Clock
from registry.values.catalog import NODE_MAINTENANCE_ID, SERVICE_MAINTENANCE_PREFIX, fold
from registry.values.definitions import CheckDefinition

#: The type of these checks.
MAINTENANCE = "maintenance"

#: A service that returns to the files within this time is in maintenance again.
ABSENCE_S_MAX = 600.0

DEFAULT_REASON = (
    "Maintenance mode is enabled for this {}, but no reason was provided. "
    "This is a default message."
)


def maintenance_id(service_id: str) -> str:
    """Return the id of the check for maintenance mode of a service, or of the node if it is ""."""
    return SERVICE_MAINTENANCE_PREFIX + service_id if service_id else NODE_MAINTENANCE_ID


def maintenance_check(service_id: str, reason: str) -> CheckDefinition:
    owner = "service" if service_id else "node"
    return CheckDefinition(
        id=maintenance_id(service_id),
        name=f"{owner.capitalize()} Maintenance Mode",
        notes=reason or DEFAULT_REASON.format(owner),
        service_id=service_id,
        status="critical",
    )


class Absences:
    """The maintenance of services that have left the files, as when one moves to another file."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        #: By folded service id: when the service left, and its maintenance check.
        self._left: dict[str, tuple[float, CheckDefinition]] = {}

    def note(self, check: CheckDefinition) -> None:
        self._left[fold(check.service_id)] = self._clock.monotonic(), check

    def checks_for(self, service_ids: Iterable[str]) -> list[CheckDefinition]:
        """Return the maintenance checks that these services get back."""
        oldest_s = self._clock.monotonic() - ABSENCE_S_MAX
        self._left = {key: each for key, each in self._left.items() if each[0] >= oldest_s}
        return [
            replace(found[1], id=maintenance_id(each), service_id=each)
            for each in service_ids
            if (found := self._left.get(fold(each)))
        ]

    def end(self, service_id: str) -> None:
        self._left.pop(fold(service_id), None)

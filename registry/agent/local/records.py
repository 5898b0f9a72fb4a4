"""The records of the services and checks of this node."""

from __future__ import annotations

from dataclasses import dataclass

from registry.agent.clock import ScheduledCall
from registry.config.definitions import CheckDefinition, ServiceDefinition
from registry.hooks import CheckRunner
from registry.values.catalog import CRITICAL

#: The source of a record.
FROM_API, FROM_FILE = "api", "file"


@dataclass(slots=True)
class LocalService:
    """One service instance. Read-only for callers; only `LocalState` changes it."""

    definition: ServiceDefinition  # complete; tags may be those of the catalog (EnableTagOverride)
    given: ServiceDefinition  # complete, as registered
    source: str
    client: str = ""  # the address of the client that registered it; "" for this machine


@dataclass(slots=True)
class LocalCheck:
    """One check and its state. Read-only for callers; only `LocalState` changes it."""

    definition: CheckDefinition  # complete
    type_name: str
    source: str
    runner: CheckRunner | None = None  # None: maintenance
    status: str = CRITICAL
    output: str = ""
    service_name: str = ""
    service_tags: tuple[str, ...] = ()
    critical_since: float | None = None  # on the clock's monotonic time
    #: Runs while a changed output is held back from the catalog, because the status is the same.
    output_timer: ScheduledCall | None = None

    @property
    def given(self) -> CheckDefinition:
        """The definition as it was registered; unlike that of a service, it never changes."""
        return self.definition

    @property
    def check_id(self) -> str:
        return self.definition.id

    @property
    def name(self) -> str:
        return self.definition.name

    @property
    def service_id(self) -> str:
        return self.definition.service_id

    def set_state(self, status: str, output: str, now: float) -> None:
        """Set the status and output, and since when the check is critical."""
        self.status, self.output = status, output
        if status != CRITICAL:
            self.critical_since = None
        elif self.critical_since is None:
            self.critical_since = now

    def stop_output_timer(self) -> None:
        if self.output_timer is not None:
            self.output_timer.cancel()
            self.output_timer = None

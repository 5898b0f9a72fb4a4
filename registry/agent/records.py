"""The records of the services and checks of this node. `local` owns them, `checks` runs them."""

import zlib
from collections.abc import Callable
from dataclasses import dataclass, field

import msgspec

from registry.agent.clock import ScheduledCall, Wakeup
from registry.hooks import CheckRunner, SourcedService
from registry.state.base import WriteOrigin
from registry.values.catalog import CRITICAL
from registry.values.definitions import CheckDefinition, ServiceDefinition

#: Where a service or check was defined.
FROM_API, FROM_FILE, FROM_PLUGIN = "api", "file", "plugin"

#: If a stored check cannot run, it is replaced by an always critical check of this type.
UNUSABLE = "unusable"


class Listing(msgspec.Struct, frozen=True):
    """A service as the service source of a plugin lists it."""

    source: str  # "PLUGIN/NAME"
    service: SourcedService


def listing_check_id(service_id: str) -> str:
    """Return the id of the check that shows the status of a listed service."""
    return f"_source:{service_id}"


class LocalService(msgspec.Struct):
    """One service instance. Read-only for callers; only `LocalState` changes it."""

    # The definition in effect. It equals `given`, unless EnableTagOverride has replaced the tags.
    definition: ServiceDefinition
    given: ServiceDefinition  # as registered, with defaults filled in
    source: str
    listing: Listing | None = None  # set if a plugin's service source lists the service
    #: True if it was registered again without a change, so that its sync need not be logged as new.
    is_repeated: bool = False
    #: Who registered the service. Cleared once it is written to the catalog.
    origin: WriteOrigin | None = None


class CheckProgress(msgspec.Struct):
    """When a check last ran, and its streak of equal results. It survives a restart of the task."""

    ran_at: float | None = None  # monotonic; for a TTL check, when its TTL began
    successes: int = 0
    failures: int = 0
    extensions: int = 0  # restarts that have extended its TTL since the last report
    #: The time of the last run or heartbeat, or None if its result was critical. It is not stored.
    passed_at: float | None = None


@dataclass(slots=True)
class LocalCheck:
    """One check and its state. Read-only for callers; only `LocalState` changes it."""

    definition: CheckDefinition  # with defaults filled in
    type_name: str
    source: str
    # None for checks that run nothing: maintenance, `UNUSABLE`, and the status of a `Listing`.
    runner: CheckRunner | None = None
    status: str = CRITICAL
    output: str = ""
    service_name: str = ""
    service_tags: tuple[str, ...] = ()
    critical_since: float | None = None  # on the clock's monotonic time
    #: Set while a change of only the output, not the status, is held back from the catalog.
    output_timer: ScheduledCall | None = None
    #: State of the rate limit on writing output changes to the catalog. Each change advances this
    #: time by about `check_update_interval`. If it gets too far ahead of now, writes are delayed.
    outputs_written_by: float = 0.0
    progress: CheckProgress = field(default_factory=CheckProgress)
    #: The check was taken over from Consul, and has neither a result nor the catalog's state yet.
    awaits_state: bool = False
    #: Whether the check has had a result since the agent started. Until then its status is a guess.
    has_result: bool = False
    #: Whether `output` tells of an expired TTL, and is no result or report. None if unknown.
    has_expired: bool | None = None
    #: Who registered the check. Cleared once it is written to the catalog.
    origin: WriteOrigin | None = None
    #: If set, the check runs ahead of schedule until it has passed after this monotonic time.
    wanted_since: float | None = None
    #: Tells the task of a check with an interval that `wanted_since` has changed.
    wakeup: Wakeup | None = None
    #: Set while the service restarts. A result that is worse than the status then does not count,
    #: and this function gets its output.
    excuse: Callable[[str], None] | None = None
    #: A hash of what the check tests, without its intervals, thresholds and descriptions.
    probe: int = field(init=False)

    def __post_init__(self) -> None:
        probe = msgspec.structs.replace(
            self.definition, name="", notes="", token="", status="", interval_ns=0,
            ttl_ns=min(self.definition.ttl_ns, 1), success_before_passing=0,
            failures_before_warning=0, failures_before_critical=0,
            deregister_critical_service_after_ns=0,
        )  # fmt: skip
        self.probe = zlib.crc32(msgspec.json.encode(probe, order="deterministic", enc_hook=repr))

    def continue_from(self, before: LocalCheck) -> None:
        """Take the state of the check that this one replaces."""
        self.status = before.status
        self.output = before.output
        self.has_expired = before.has_expired
        self.critical_since = before.critical_since
        self.awaits_state = before.awaits_state
        if self.probe == before.probe:
            self.progress = before.progress
            self.has_result = before.has_result

    def run_early(self, since: float) -> None:
        """Make the check run soon, until it has passed since this monotonic time."""
        if self.wanted_since is None or self.wanted_since < since:
            self.wanted_since = since
            if self.wakeup is not None:
                self.wakeup.set()

    @property
    def has_runs(self) -> bool:
        """Whether the check has probes or heartbeats, unlike an alias, for example."""
        return bool(self.definition.ttl_ns) or not (
            self.runner is None or hasattr(self.runner, "follow")
        )

    def has_passed_since(self, since: float) -> bool:
        """Whether the check has passed since this monotonic time. A warning counts as a pass."""
        if not self.has_runs:
            return self.status != CRITICAL and self.has_result
        passed_at = self.progress.passed_at
        return self.status != CRITICAL and passed_at is not None and passed_at > since

    @property
    def has_verdict(self) -> bool:
        """Whether enough runs in a row have had the same result to decide the status."""
        definition = self.definition
        progress = self.progress
        if not definition.interval_ns or progress.ran_at is None:
            return False
        has_failed = progress.failures >= definition.failures_before_critical
        return self.status != CRITICAL or (has_failed and not progress.successes)

    @property
    def given(self) -> CheckDefinition:
        """The check's definition as it was registered. A check's definition never changes."""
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
        self.status = status
        self.output = output
        if status != CRITICAL:
            self.critical_since = None
        elif self.critical_since is None:
            self.critical_since = now

    def stop_output_timer(self) -> None:
        if self.output_timer is not None:
            self.output_timer.cancel()
            self.output_timer = None

"""The changes of this node that are not yet written to the catalog."""

from registry.agent.clock import Clock, Wakeup
from registry.agent.records import (
    LocalCheck,
    LocalService,
)
from registry.state.base import WriteOrigin


class Unsynced:
    """What the next sync must write, so that it need not scan all records.

    Anti-entropy removes an entry after writing it.
    """

    def __init__(self, clock: Clock) -> None:
        self.services: dict[str, LocalService] = {}
        self.checks: dict[str, LocalCheck] = {}
        self.removed_services: dict[str, str] = {}  # id -> service name, or "" if unknown
        self.removed_checks: dict[str, str] = {}  # check id -> service id
        #: The tokens for these removals, by ("service", id) or ("check", id).
        self.removal_tokens: dict[tuple[str, str], str] = {}
        #: The author of each removal, by the same keys as `removal_tokens`.
        self.removal_origins: dict[tuple[str, str], WriteOrigin | None] = {}
        #: Incremented by each change that must be written to the catalog.
        self.version = 0
        self.sync_wanted = Wakeup(clock)

    def add_check(self, check: LocalCheck) -> None:
        """Make the next sync write this check."""
        check.stop_output_timer()
        self.checks[check.check_id] = check
        self.want_sync()

    def want_sync(self) -> None:
        self.version += 1
        self.sync_wanted.set()

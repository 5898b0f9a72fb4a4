"""The registered services and checks by id, and waiting for their changes."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from types import MappingProxyType

from registry.agent.checks.base import CRITICAL
from registry.config.definitions import CheckDefinition, ServiceDefinition
from registry.errors import NotFound, Rejected
from registry.hooks import CheckRunner
from registry.state.topics import Topic, TopicHub, Waiter
from registry.values.quote import quote

#: The source of a record.
FROM_API, FROM_FILE = "api", "file"


@dataclass(slots=True)
class LocalService:
    """One service instance. Read-only for callers; only `LocalState` changes it.

    `version` increases with every change. A sync compares it to detect changes during a write.
    """

    definition: ServiceDefinition  # complete; tags may be those of the catalog (EnableTagOverride)
    given: ServiceDefinition  # complete, as registered
    source: str
    version: int
    in_sync: bool = False
    client: str = ""  # the address of the client that registered it; "" for this machine


@dataclass(slots=True)
class LocalCheck:
    """One check and its state. Read-only for callers; only `LocalState` changes it."""

    definition: CheckDefinition  # complete
    type_name: str
    source: str
    runner: CheckRunner | None  # None: maintenance
    status: str
    output: str
    service_name: str
    service_tags: tuple[str, ...]
    version: int
    in_sync: bool = False
    critical_since: float | None = None  # on the clock's monotonic time
    #: When to write a changed output to the catalog, if the status did not change.
    output_due: float | None = None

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


class Records:
    """The services and checks of this node. Implements `LocalView` for alias checks."""

    def __init__(self) -> None:
        self._services: dict[str, LocalService] = {}
        self._checks: dict[str, LocalCheck] = {}
        self._check_ids: dict[str, dict[str, None]] = {}  # by service id; "" = the node
        self._versions = 0
        #: Topics of changes: ("service", id) and ("checks", service id or "").
        self._topics = TopicHub()
        self.services: Mapping[str, LocalService] = MappingProxyType(self._services)
        self.checks: Mapping[str, LocalCheck] = MappingProxyType(self._checks)

    # Reading

    def check_views(self) -> Mapping[str, LocalCheck]:
        return self.checks

    def has_service(self, service_id: str) -> bool:
        return service_id in self._services

    def require_service(self, service_id: str) -> None:
        """Raise `NotFound` if there is no such service."""
        if service_id not in self._services:
            raise NotFound(f"No service registered with ID {quote(service_id)}")

    def require_owner(self, service_id: str) -> None:
        """Raise `Rejected` if a check cannot belong to this service; "" means the node."""
        if service_id and service_id not in self._services:
            raise Rejected(f"ServiceID {quote(service_id)} does not exist")

    def checks_of(self, service_id: str, *, with_node: bool = False) -> list[LocalCheck]:
        """Return the service's checks, and with `with_node` also those of the node."""
        owners = (service_id, "") if with_node else (service_id,)
        return [self._checks[each] for owner in owners for each in self._check_ids.get(owner, ())]

    # Changing

    def next_version(self) -> int:
        self._versions += 1
        return self._versions

    def put_service(self, service: LocalService) -> None:
        self._services[service.definition.id] = service

    def put_check(self, check: LocalCheck) -> None:
        if (before := self._checks.get(check.check_id)) is not None:
            self._unlist(before)
        self._checks[check.check_id] = check
        self._check_ids.setdefault(check.service_id, {})[check.check_id] = None

    def drop_service(self, service_id: str) -> None:
        del self._services[service_id]

    def drop_check(self, check_id: str) -> LocalCheck | None:
        """Remove a check and return it, or None if there is none."""
        check = self._checks.pop(check_id, None)
        if check is not None:
            self._unlist(check)
        return check

    def _unlist(self, check: LocalCheck) -> None:
        siblings = self._check_ids[check.service_id]
        del siblings[check.check_id]
        if not siblings:
            del self._check_ids[check.service_id]

    # Waiting

    def waiting(self, service_id: str) -> AbstractContextManager[Waiter]:
        """Return a waiter for changes of the service, its checks, and the checks of the node."""
        return self._topics.waiting(
            (("service", service_id), ("checks", service_id), ("checks", ""))
        )

    def waiting_for_service(self, service_id: str) -> AbstractContextManager[Waiter]:
        """Return a waiter for the service: its registration, removal, or a changed definition."""
        return self._topics.waiting((("service", service_id),))

    def publish(self, topic: Topic) -> None:
        """Wake the waiters of this topic."""
        self._topics.publish(frozenset({topic}))

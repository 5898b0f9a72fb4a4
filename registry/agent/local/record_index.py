"""Finds the services and checks of this node, and tells their readers of changes."""

from collections.abc import Iterable, Mapping
from contextlib import AbstractContextManager

from msgspec.structs import replace

from registry.agent.acl.tokens import AgentTokens
from registry.agent.clock import Clock
from registry.agent.local.case_insensitive_ids import Spellings
from registry.agent.local.unsynced_changes import Unsynced
from registry.agent.records import (
    FROM_API,
    FROM_FILE,
    LocalCheck,
    LocalService,
)
from registry.config.values import AgentConfig
from registry.errors import Rejected
from registry.state.topics import TopicHub, Waiter
from registry.values.catalog import (
    Adjustment,
    fold,
)
from registry.values.definitions import CheckDefinition, ServiceDefinition
from registry.values.telemetry.publisher import Publisher
from registry.values.text.quote import quote

_ANY = ("any",)


class RecordIndex:
    """The records of this node. Implements `LocalRecords` for checks."""

    def __init__(self, config: AgentConfig, clock: Clock, tokens: AgentTokens) -> None:
        self.config = config
        self.clock = clock
        self.tokens = tokens
        self.node_name = config.node_name
        #: The records by id. Only the `Installer` adds and removes them.
        self.services: dict[str, LocalService] = {}
        self.checks: dict[str, LocalCheck] = {}
        self.checks_by_service: dict[str, dict[str, LocalCheck]] = {}  # "" = the node
        #: Map an id in any letter case to the id of the record.
        self.service_ids, self.check_ids = Spellings(), Spellings()
        #: The services as the files define them, by folded id, also if a caller has replaced one.
        self.filed_services: dict[str, ServiceDefinition] = {}
        self.unsynced = Unsynced(clock)
        #: The effect of drains and weights on each service, by id, as last reported by the leader.
        self.adjustments: dict[str, Adjustment] = {}
        self.adjustment_changes = Publisher[None]()
        #: Topics of changes: ("service", id) and ("checks", service id or "").
        self._topics = TopicHub()

    def tags_by_service(self) -> dict[str, list[str]]:
        """Return the tags of all instances by service name."""
        tags: dict[str, list[str]] = {}
        for service in self.services.values():
            tags.setdefault(service.definition.name, []).extend(service.definition.tags)
        return tags

    def service(self, service_id: str) -> LocalService | None:
        return self.services.get(self.service_ids.of(service_id))

    def is_from_file(self, service_id: str) -> bool:
        service = self.service(service_id)
        return service is not None and service.source == FROM_FILE

    def check(self, check_id: str) -> LocalCheck | None:
        return self.checks.get(self.check_ids.of(check_id))

    def checks_of(self, service_id: str, *, with_node: bool = False) -> list[LocalCheck]:
        """Return the service's checks, and with `with_node` also those of the node."""
        own = list(self.checks_by_service.get(service_id, {}).values())
        return own + self.checks_of("") if with_node else own

    def check_views(self) -> Mapping[str, LocalCheck]:
        return self.checks

    def waiting(self, service_id: str) -> AbstractContextManager[Waiter]:
        """Return a waiter for changes of the service, its checks, and the checks of the node."""
        topics = (("service", fold(service_id)), ("checks", fold(service_id)), ("checks", ""))
        return self._topics.waiting(topics)

    def waiting_for_service(self, service_id: str) -> AbstractContextManager[Waiter]:
        """Return a waiter for the service: its registration, removal, or a changed definition."""
        return self._topics.waiting((("service", fold(service_id)),))

    def waiting_for_any(self) -> AbstractContextManager[Waiter]:
        """Return a waiter for any change. It also wakes when a check that was run early passes."""
        return self._topics.waiting((_ANY,))

    @property
    def has_service_checks(self) -> bool:
        return len(self.checks) > len(self.checks_by_service.get("", ()))

    def token_of(self, record: LocalService | LocalCheck) -> str:
        """Return the token that writes a record to the catalog; "" if it has none of its own."""
        if record.source != FROM_API and not record.definition.token:
            return self.tokens.config_file_service_registration
        return record.definition.token

    def validate_owner(self, service_id: str) -> None:
        """Raise `Rejected` if a check cannot belong to this service; "" means the node."""
        if service_id and self.service(service_id) is None:
            raise Rejected(f"ServiceID {quote(service_id)} does not exist")

    def respelled(
        self, services: Iterable[ServiceDefinition], checks: Iterable[CheckDefinition]
    ) -> tuple[list[ServiceDefinition], list[CheckDefinition]]:
        """Return the definitions with each id in the letter case of its first registration."""
        first: dict[tuple[Spellings, str], str] = {}

        def canonical(ids: Spellings, given: str) -> str:
            return first.setdefault((ids, fold(given)), ids.of(given))

        return [replace(each, id=canonical(self.service_ids, each.id)) for each in services], [
            replace(
                each,
                id=canonical(self.check_ids, each.id),
                service_id=canonical(self.service_ids, each.service_id),
            )
            for each in checks
        ]

    def override_tags(self, service: LocalService, tags: tuple[str, ...]) -> None:
        """Use the tags of the catalog, for a service with EnableTagOverride."""
        if service.definition.tags != tags:
            service.definition = replace(service.definition, tags=tags)
            for check in self.checks_of(service.definition.id):
                check.service_tags = tags
                self.unsynced.add_check(check)
            self.changed("service", service.definition.id)

    def take_adjustments(self, adjustments: dict[str, Adjustment]) -> None:
        if adjustments != self.adjustments:
            self.adjustments = adjustments
            self.adjustment_changes.publish(None)

    def changed(self, kind: str, service_id: str) -> None:
        """Wake the waiters of this topic, and anti-entropy."""
        self._topics.publish(frozenset({(kind, fold(service_id)), _ANY}))
        self.unsynced.want_sync()

    def wake_waiters_for_any(self) -> None:
        self._topics.publish(frozenset({_ANY}))

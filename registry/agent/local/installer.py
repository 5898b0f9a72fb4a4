"""Adds and removes the records of this node, once a change is validated and stored."""

from registry.agent.local.change_queue import LocalChange
from registry.agent.local.check_runs import CheckRuns, capped, close_runner
from registry.agent.local.definition_records import (
    FindCheckType,
    complete_check,
    critical_placeholder,
    listed_check,
    prepare_check,
)
from registry.agent.local.persistence import (
    StoredService,
)
from registry.agent.local.record_index import RecordIndex
from registry.agent.records import (
    FROM_API,
    FROM_PLUGIN,
    UNUSABLE,
    Listing,
    LocalCheck,
    LocalService,
    listing_check_id,
)
from registry.config.definition_rules import DefinitionRefused
from registry.errors import Rejected
from registry.state.base import WriteOrigin
from registry.values.catalog import (
    CRITICAL,
)
from registry.values.definitions import CheckDefinition


class Installer:
    """Changes the records. No method awaits, so other tasks never see a partial change."""

    def __init__(self, records: RecordIndex, runs: CheckRuns, check_types: FindCheckType) -> None:
        self._records = records
        self._runs = runs
        self._check_types = check_types

    def install(self, change: LocalChange) -> None:
        if change.removed_service:
            self.drop_service(change.removed_service, change.token, change.origin)
            return
        for check_id in change.removed_checks:
            self.drop_check(check_id, change.token, change.origin)
        if change.service is not None:
            self.put_stored(change.service)
            self._records.services[change.service.service.id].origin = change.origin
        for check in change.checks:
            check.origin = change.origin
            self.put_check(check)

    def put_stored(self, stored: StoredService) -> None:
        definition = stored.service
        listing = stored.listing
        source = FROM_PLUGIN if listing else FROM_API
        self.put_service(LocalService(definition, definition, source, listing))
        if listing is not None:
            self._put_listed_checks(definition.id, listing)

    def _put_listed_checks(self, service_id: str, listing: Listing) -> None:
        """Add the checks of a service that a plugin's service source lists.

        They are not stored on disk, because they can be rebuilt from `listing`.
        """
        check_id = listing_check_id(service_id)
        name = f"Status from {listing.source}"
        status = CheckDefinition(id=check_id, name=name, service_id=service_id)
        wanted = {check_id: LocalCheck(status, "source", FROM_PLUGIN)}
        if given := listed_check(listing.service, service_id):
            wanted[given.id] = self._prepare_listed(given)
        for check in self._records.checks_of(service_id):
            if check.source == FROM_PLUGIN and check.check_id not in wanted:
                self.drop_check(check.check_id)
        for check in wanted.values():
            self.put_check(check)
            if check.type_name == UNUSABLE:
                self._runs.set_state(
                    self._records.checks[check.check_id], CRITICAL, check.definition.notes
                )
        output = capped(listing.service.output, self._runs.output_bytes_max(status))
        self._runs.set_state(self._records.checks[check_id], listing.service.status, output)

    def _prepare_listed(self, given: CheckDefinition) -> LocalCheck:
        definition = complete_check(given, self._records.config)
        try:
            return prepare_check(definition, FROM_PLUGIN, self._records.config, self._check_types)
        except (Rejected, DefinitionRefused) as error:
            return LocalCheck(critical_placeholder(definition, error), UNUSABLE, FROM_PLUGIN)

    def put_service(self, service: LocalService) -> None:
        definition = service.definition
        if (before := self._records.services.get(definition.id)) and before.given == service.given:
            service.is_repeated = (
                before.is_repeated or definition.id not in self._records.unsynced.services
            )
        self._records.services[definition.id] = self._records.unsynced.services[definition.id] = (
            service
        )
        self._records.service_ids.add(definition.id)
        self._records.unsynced.removed_services.pop(definition.id, None)
        for check in self._records.checks_of(definition.id):
            if check.source == FROM_PLUGIN and service.listing is None:
                self.drop_check(check.check_id)  # the service no longer comes from a plugin
            elif (check.service_name, check.service_tags) != (definition.name, definition.tags):
                check.service_name = definition.name
                check.service_tags = definition.tags
                self._records.unsynced.add_check(check)
            self._runs.follow_target(check)
        self._records.changed("service", definition.id)

    def put_check(self, check: LocalCheck) -> None:
        """Add a check, and run it.

        The check starts with the state of the check that it replaces. Otherwise it starts with its
        stored state from before a restart, or with the status in its definition.
        """
        check_id = check.check_id
        if service := self._records.services.get(check.service_id):
            check.service_name = service.definition.name
            check.service_tags = service.definition.tags
        check.status = check.definition.status or CRITICAL
        if before := self._records.checks.get(check_id):
            if (before.definition, before.source) == (check.definition, check.source):
                return self._records.unsynced.add_check(before)  # unchanged, so let it keep running
            check.continue_from(before)
            self._unlist(before)
            close_runner(before)
        elif stored := self._runs.stored_states.get(check_id):
            self._runs.states.restore(check, stored)
        check.set_state(check.status, check.output, self._records.clock.monotonic())
        self._records.checks[check_id] = self._records.unsynced.checks[check_id] = check
        self._records.checks_by_service.setdefault(check.service_id, {})[check_id] = check
        self._records.check_ids.add(check_id)
        self._records.unsynced.removed_checks.pop(check_id, None)
        self._runs.start(check)
        self._runs.states.note(check_id)
        self._records.changed("checks", check.service_id)

    def drop_service(
        self, service_id: str, token: str = "", origin: WriteOrigin | None = None
    ) -> None:
        """Remove a service and its checks."""
        for check in self._records.checks_of(service_id):
            self.drop_check(check.check_id)
        service = self._records.services.pop(service_id)
        self._records.service_ids.remove(service_id)
        self._records.unsynced.removal_tokens["service", service_id] = (
            token or self._records.token_of(service)
        )
        self._records.unsynced.removal_origins["service", service_id] = origin
        self._records.checks_by_service.pop(service_id, None)
        self._records.unsynced.services.pop(service_id, None)
        self._records.unsynced.removed_services[service_id] = service.definition.name
        self._records.changed("service", service_id)

    def drop_check(self, check_id: str, token: str = "", origin: WriteOrigin | None = None) -> None:
        check = self._records.checks.pop(check_id)
        self._records.check_ids.remove(check_id)
        self._unlist(check)
        self._runs.stop(check)
        self._records.unsynced.checks.pop(check_id, None)
        self._records.unsynced.removal_tokens["check", check_id] = token or self._records.token_of(
            check
        )
        self._records.unsynced.removal_origins["check", check_id] = origin
        self._records.unsynced.removed_checks[check_id] = check.service_id
        self._records.changed("checks", check.service_id)

    def _unlist(self, check: LocalCheck) -> None:
        del self._records.checks_by_service[check.service_id][check.check_id]
        check.stop_output_timer()

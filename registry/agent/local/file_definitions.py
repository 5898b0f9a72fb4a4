"""Keeps the services and checks from files equal to what the files define."""

from collections.abc import Container, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager

from registry.agent.local.check_runs import CheckRuns
from registry.agent.local.definition_records import (
    FindCheckType,
    complete_check,
    complete_service,
    plugin_runner,
    prepare_check,
    service_checks,
)
from registry.agent.local.installer import Installer
from registry.agent.local.maintenance import MAINTENANCE, Absences, maintenance_id
from registry.agent.local.persistence import (
    Persistence,
    StoredCheck,
    encode_change,
)
from registry.agent.local.record_index import RecordIndex
from registry.agent.records import (
    FROM_API,
    FROM_FILE,
    UNUSABLE,
    LocalCheck,
    LocalService,
)
from registry.config.definition_rules import DefinitionRefused
from registry.errors import ConfigError, Rejected
from registry.values.catalog import (
    CRITICAL,
    fold,
)
from registry.values.definitions import CheckDefinition, ServiceDefinition

_Records = Mapping[str, LocalService | LocalCheck]


class FileDefinitions:
    """Applies the definitions from files. It holds `lock`, so no registration comes between."""

    def __init__(
        self,
        records: RecordIndex,
        installer: Installer,
        runs: CheckRuns,
        check_types: FindCheckType,
        persistence: Persistence,
        lock: AbstractAsyncContextManager[object],
    ) -> None:
        self._records = records
        self._installer = installer
        self._runs = runs
        self._check_types = check_types
        self._persistence = persistence
        self._lock = lock
        self._absences = Absences(records.clock)

    async def apply(
        self,
        services: Sequence[ServiceDefinition],
        checks: Iterable[CheckDefinition],
        placeholder_checks: Sequence[CheckDefinition] = (),
        *,
        only: str = "",
    ) -> None:
        """Make the records from files equal to these definitions.

        With `only`, it changes just the service with this id and its checks, and only if a file
        owns that service now.

        Unchanged definitions are not touched: their checks keep running and keep their state. A
        changed check keeps its state until its next run. Records that no file defines any more are
        removed. Registrations over HTTP stay, unless a file now defines the same id.
        `placeholder_checks` are always critical, and replace the checks with their ids. A service
        in maintenance that leaves the files and returns soon is still in maintenance.

        Raises `ConfigError` if a definition is invalid; then nothing has changed.
        """
        given = [*(check for each in services for check in service_checks(each)), *checks]
        completed = (
            complete_check(check, self._records.config) for check in (*given, *placeholder_checks)
        )
        unusable = {fold(each.id) for each in placeholder_checks}
        async with self._lock:
            filed_services, filed_checks = self._records.respelled(
                map(complete_service, services), completed
            )
            all_checks = {check.id: check for check in filed_checks}
            all_services = {service.id: service for service in filed_services}
            new_services, gone_services = _differences(self._records.services, all_services)
            new_checks, gone_checks = _differences(self._records.checks, all_checks)
            if only:
                if not self._records.is_from_file(only):
                    return
                only = self._records.service_ids.of(only)
                new_services, gone_services = [it for it in new_services if it == only], []
                new_checks = [it for it in new_checks if all_checks[it].service_id == only]
                gone_checks = [
                    it for it in gone_checks if self._records.checks[it].service_id == only
                ]
            prepared = [
                LocalCheck(all_checks[each], UNUSABLE, FROM_FILE)
                if fold(each) in unusable
                else await self._prepare_filed(all_checks[each], all_services)
                for each in new_checks
            ]
            orphans = [
                check.check_id for each in gone_services for check in self._records.checks_of(each)
            ]
            obsolete_services = _stored_files(self._records.services, new_services)
            resumed = self._absences.checks_for(
                each for each in new_services if each not in self._records.services
            )
            prepared += (LocalCheck(each, MAINTENANCE, FROM_API) for each in resumed)
            stored_checks = {
                **_stored_files(self._records.checks, new_checks + orphans),
                **{each.id: StoredCheck(check=each, type=MAINTENANCE) for each in resumed},
            }
            if obsolete_services or stored_checks:
                await self._persistence.save(encode_change(obsolete_services, stored_checks))
            self._records.filed_services = {fold(key): each for key, each in all_services.items()}
            for service_id in new_services:
                filed = all_services[service_id]
                self._installer.put_service(LocalService(filed, filed, FROM_FILE))
                self._absences.end(service_id)
            for check in prepared:
                before = self._records.checks.get(check.check_id)
                if before and before.service_id != check.service_id:
                    self._installer.drop_check(
                        check.check_id
                    )  # its state is that of another service
                self._installer.put_check(check)
                if check.type_name == UNUSABLE:
                    self._runs.set_state(check, CRITICAL, check.definition.notes)
            for check_id in gone_checks:
                self._installer.drop_check(check_id)
            for service_id in gone_services:
                if maintenance := self._records.checks.get(maintenance_id(service_id)):
                    self._absences.note(maintenance.definition)
                self._installer.drop_service(service_id)
            for check in self._records.checks.values():  # a file may have lost a service that stays
                self._runs.follow_target(check)

    async def _prepare_filed(
        self, check: CheckDefinition, filed_services: Container[str]
    ) -> LocalCheck:
        try:
            if check.service_id not in filed_services:
                self._records.validate_owner(check.service_id)
            runner = await plugin_runner(check, FROM_FILE, self._records.config, self._check_types)
            return prepare_check(check, FROM_FILE, self._records.config, self._check_types, runner)
        except (Rejected, DefinitionRefused) as error:
            raise ConfigError(str(error), field=f"check {check.id}") from error


def _differences(records: _Records, defined: Mapping[str, object]) -> tuple[list[str], list[str]]:
    """Return the ids that are new or changed in the files, and the ids that were removed there."""
    had = {key: record.given for key, record in records.items() if record.source == FROM_FILE}
    new = [key for key, definition in defined.items() if had.get(key) != definition]
    return new, [key for key in had if key not in defined]


def _stored_files(records: _Records, ids: Iterable[str]) -> dict[str, None]:
    """Return the changes that delete the stored copies of these records."""
    return {key: None for key in ids if key in records and records[key].source != FROM_FILE}

"""`LocalState`: the services and checks of this node, for the rest of the agent."""

import asyncio
import json
import logging
import random
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from registry.agent.acl.tokens import AgentTokens
from registry.agent.checks.base import CheckContext, timeout_of
from registry.agent.checks.probes import Probes
from registry.agent.checks.scheduler import CheckScheduler, StartQueue, failure_result, run_check
from registry.agent.checks.ttl import TtlRunner
from registry.agent.clock import Clock, LoopClock, Wakeup
from registry.agent.local.change_queue import ChangeQueue, LocalChange
from registry.agent.local.check_states import CheckState, CheckStates
from registry.agent.local.critical_services import deregister_critical
from registry.agent.local.maintenance import (
    MAINTENANCE,
    maintenance_check,
    maintenance_id,
)
from registry.agent.local.persistence import (
    Persistence,
    StoredCheck,
    StoredService,
    encode_change,
)
from registry.agent.local.preparing import (
    FindCheckType,
    complete_check,
    complete_service,
    counts_as_script,
    critical_placeholder,
    has_plugin_type,
    listed_check,
    plugin_runner,
    prepare_check,
    service_checks,
    stored_readings,
    validate_script_rules,
)
from registry.agent.local.spellings import Spellings
from registry.agent.outbound.dialer import Dialer, client_tls
from registry.agent.outbound.scripts import Scripts
from registry.agent.protocols import Backend, PermissionsSource
from registry.agent.records import (
    FROM_API,
    FROM_FILE,
    FROM_PLUGIN,
    UNUSABLE,
    Listing,
    LocalCheck,
    LocalService,
    listing_check_id,
)
from registry.agent.telemetry.metrics import Metrics
from registry.config.definition_rules import DefinitionRefused
from registry.config.values import AgentConfig
from registry.enums import KnownStatus
from registry.errors import ConfigError, NotFound, Rejected, escape_bytes
from registry.hooks import CheckResult, CheckRunner, CheckTarget
from registry.plugins.isolation import IsolatedRunner
from registry.redaction import redact_urls
from registry.runtime.supervisor import supervise
from registry.state.base import WriteOrigin
from registry.state.topics import TopicHub, Waiter
from registry.values.catalog import (
    CRITICAL,
    PASSING,
    Adjustment,
    Check,
    fold,
    is_maintenance_id,
    is_restart_id,
)
from registry.values.definitions import CheckDefinition, ServiceDefinition
from registry.values.reporting.publisher import Publisher
from registry.values.sizes.limits import shortened
from registry.values.text.durations import SECOND
from registry.values.text.quote import quote

logger = logging.getLogger("registry.agent")

#: Room beyond the output limit for text that the check adds itself, such as the HTTP status.
_WORDS_BYTES_MAX = 1024

#: How many output changes of one check may be written to the catalog in a burst. After that, only
#: one is written per `check_update_interval`, because each write wakes all readers of the service.
OUTPUT_BURST = 10

_ANY = ("any",)

_Records = Mapping[str, LocalService | LocalCheck]

#: A permission check that raises to refuse a change. It runs just before the change is validated.
_Authorize = Callable[[], None]


def _allow() -> None:
    """The default `authorize` callback, which allows every change."""


#: A long output is truncated. This many more characters are scanned first, so that a password in a
#: URL that spans the cut is still redacted.
_URL_CHARACTERS = 1024


class LocalState:
    """The services and checks of this node. Implements `LocalRecords` for checks.

    Args:
        backend: lets alias checks read other nodes; None: they cannot.
        data_dir: where registrations are stored; None: they are lost at a restart.
        clock, rng: time and randomness; tests pass their own.
        tokens: the agent's tokens, of which one registers the definitions from files.

    Use: `await start(services, checks)` once, then `await run()` in a task, which runs the checks.
    Services and checks can be registered at any time after `start`.

    Registrations pass a `ChangeQueue`. A registration that is rejected or cannot be stored has no
    effect. The methods that change the records do not await, so other tasks never see a partial
    change. The `origin` of a change is its author in the catalog. It is not stored: after a
    restart, the agent is the author.
    """

    def __init__(
        self,
        config: AgentConfig,
        check_types: FindCheckType,
        backend: Backend | None = None,
        data_dir: Path | None = None,
        clock: Clock | None = None,
        rng: random.Random | None = None,
        tokens: AgentTokens | None = None,
        resolver: PermissionsSource | None = None,
        metrics: Metrics | None = None,
    ) -> None:
        self.config = config
        self.tokens = tokens or AgentTokens()
        self._resolver = resolver
        self.node_name = config.node_name
        self.dialer = Dialer(client_tls(config))
        #: For checks from service sources. Third parties write these checks, so they must not
        #: present the agent's certificate.
        self._anonymous_dialer = Dialer()
        self.scripts = Scripts()
        self.clock = clock or LoopClock()
        self.rng = rng or random.Random()
        #: The records by id; read-only for callers.
        self.services: dict[str, LocalService] = {}
        self.checks: dict[str, LocalCheck] = {}
        #: Map an id in any letter case to the id of the record.
        self.service_ids, self.check_ids = Spellings(), Spellings()
        #: Changes not yet written to the catalog, so that a sync need not scan all records.
        #: Anti-entropy removes an entry after writing it.
        self.unsynced_services: dict[str, LocalService] = {}
        self.unsynced_checks: dict[str, LocalCheck] = {}
        self.removed_services: dict[str, str] = {}  # id -> service name, or "" if unknown
        self.removed_checks: dict[str, str] = {}  # check id -> service id
        #: The tokens for these removals, by ("service", id) or ("check", id).
        self.removal_tokens: dict[tuple[str, str], str] = {}
        #: The author of each removal, by the same keys as `removal_tokens`.
        self.removal_origins: dict[tuple[str, str], WriteOrigin | None] = {}
        #: The effect of drains and weights on each service, by id, as last reported by the leader.
        self.adjustments: dict[str, Adjustment] = {}
        self.adjustment_changes = Publisher[None]()
        #: Incremented by each change that must be written to the catalog.
        self.version = 0
        self.sync_wanted = Wakeup(self.clock)
        self._checks_by_service: dict[str, dict[str, LocalCheck]] = {}  # "" = the node
        #: The services as the files define them, by folded id, also if a caller has replaced one.
        self._filed_services: dict[str, ServiceDefinition] = {}
        #: Topics of changes: ("service", id) and ("checks", service id or "").
        self._topics = TopicHub()
        self._check_types = check_types
        self._backend = backend
        self._persistence = Persistence(data_dir)
        self._scheduler = CheckScheduler()
        self._changes = ChangeQueue(self._persistence, self.check, self._install)
        #: While it is set, registrations and their removals raise `Unavailable`.
        self.is_held = self._changes.is_held
        self._starts = StartQueue(self.clock, self.rng)
        self._alias_turn = asyncio.Lock()
        # Always the real clock, even in tests, because probes wait for real targets.
        self.probes = Probes(metrics or Metrics(), LoopClock())
        self._states = CheckStates(data_dir, self.checks, self.clock)
        #: The states from before a restart, until their checks are restored.
        self._stored_states: dict[str, CheckState] = {}
        #: Whether a check lost its state in the restart, so that the catalog may wrongly show it as
        #: healthy.
        self.has_lost_states = False
        #: Whether `adopt_states` must be called before any check is written to the catalog.
        self.needs_catalog_states = False

    # Reading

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
        own = list(self._checks_by_service.get(service_id, {}).values())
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
        return len(self.checks) > len(self._checks_by_service.get("", ()))

    # Start and stop

    async def start(
        self,
        services: Sequence[ServiceDefinition] = (),
        checks: Iterable[CheckDefinition] = (),
        placeholder_checks: Sequence[CheckDefinition] = (),
    ) -> None:
        """Install the definitions from files, then the registrations over HTTP from before a
        restart.

        If both have the same id, the file wins and the registration is deleted. Raises
        `ConfigError` if a definition is invalid.
        """
        stored_services, stored_checks = await self._persistence.load()
        self._stored_states = await self._states.load()
        # Stored services come before the files, because checks in files may belong to them. Stored
        # checks come last, because they may belong to services from files.
        for service in stored_services:
            self._put_stored(service)
        await self.apply_definitions(services, checks, placeholder_checks)
        overridden = [each.check.id for each in stored_checks if each.check.id in self.checks]
        for stored in stored_checks:
            if stored.check.id not in self.checks:
                await self._restore_check(stored)
        if overridden:
            logger.info("files define checks that were registered over HTTP: checks=%s", overridden)
            await self._persistence.save(encode_change({}, dict.fromkeys(overridden)))
        for check_id, state in self._stored_states.items():
            self._states.note(check_id)  # deletes the stored state if the check is gone
            check = self.checks.get(check_id)
            is_lost = check is None or (check.status == CRITICAL and not check.awaits_state)
            if state.status != CRITICAL and is_lost:
                self.has_lost_states = True
        self._stored_states = {}
        self.needs_catalog_states = any(each.awaits_state for each in self.checks.values())

    async def _restore_check(self, stored: StoredCheck) -> None:
        """Install a stored check. Without a stored state, it is critical until its first run."""
        definition = stored.check
        unknown = CheckState(check_id=definition.id, status="unknown")
        if not stored.type:
            self._stored_states.setdefault(definition.id, unknown)
        if definition.service_id and self.service(definition.service_id) is None:
            text = "the service of a stored check is missing, so it is skipped: check=%s service=%s"
            logger.error(text, definition.id, definition.service_id)
            return
        check = LocalCheck(definition, stored.type, FROM_API)
        if not stored.type:
            try:
                check = await self._prepare_stored(definition)
            # Install a critical placeholder. The definition stays on disk for a later start.
            except (Rejected, DefinitionRefused) as error:
                check = LocalCheck(critical_placeholder(definition, error), UNUSABLE, FROM_API)
        if check.type_name == UNUSABLE:
            logger.error("%s: check=%s", check.definition.notes, definition.id)
            check.output = check.definition.notes
            self._stored_states[definition.id] = unknown
        self._put_check(check)

    async def _prepare_stored(self, check: CheckDefinition) -> LocalCheck:
        """Prepare a check from the disk. Raises `Rejected` or `DefinitionRefused`."""
        errors = []
        for each in stored_readings(check):
            try:
                (runner,) = await self._plugin_runners([each])
                return self._prepare(each, runner)
            except DefinitionRefused as error:
                errors.append(error)
        raise errors[0]

    async def run(self) -> None:
        """Run checks, store their states and remove critical services, until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(supervise(self._scheduler.run))
                group.create_task(supervise(partial(deregister_critical, self)))
                group.create_task(supervise(self._states.run))
                erase = partial(self._persistence.erase_old_values, self.clock)
                group.create_task(supervise(erase))
        finally:
            for check in self.checks.values():
                _close_runner(check)
            self.dialer.close()
            self._anonymous_dialer.close()
            self.scripts.close()
            await self._states.flush()
            await self._persistence.aclose()

    async def hold(self) -> None:
        """Refuse further registrations and removals, and wait for those in progress."""
        self.is_held.set()
        async with self._changes.lock:
            pass

    def expect_restart(self, grace_s: float) -> None:
        """Keep the stored states of the checks valid for as long as the catalog keeps the node."""
        self._states.expect_restart(grace_s)

    def token_of(self, record: LocalService | LocalCheck) -> str:
        """Return the token that writes a record to the catalog; "" if it has none of its own."""
        if record.source != FROM_API and not record.definition.token:
            return self.tokens.config_file_service_registration
        return record.definition.token

    def reconfigure(self, config: AgentConfig) -> None:
        """Apply reloaded settings. Running checks keep their old limits."""
        self.config = config
        if tls := client_tls(config):
            self.dialer.configure(tls)
        if config.discard_check_output:
            for check in self.checks.values():
                self._set_state(check, check.status, "")

    # Registering

    async def add_service(
        self,
        definition: ServiceDefinition,
        *,
        replace_checks: bool = False,
        is_stored: bool = True,
        authorize: _Authorize = _allow,
        origin: WriteOrigin | None = None,
    ) -> None:
        """Register a service with its checks, or update the one with the same id.

        Existing checks stay, with their state, unless `replace_checks` is set; maintenance mode
        always stays. Without `is_stored`, the service ends with the agent. Raises `Rejected` or
        `DefinitionRefused` if a definition is invalid, and `StorageError` if it cannot be stored;
        then nothing has changed.
        """
        sent = [complete_check(check, self.config) for check in service_checks(definition)]
        runners = await self._plugin_runners(sent, authorize)

        def plan() -> LocalChange:
            authorize()
            (service,), given = self._respelled([complete_service(definition)], sent)
            ids = {check.id for check in given}
            old = self._checks_by_service.get(service.id, {}) if replace_checks else {}
            stale = [each for each in old if each not in ids and not is_maintenance_id(each)]
            stored = StoredService(service=service)
            checks = list(map(self._prepare, given, runners, strict=False))
            return LocalChange(
                service=stored,
                checks=checks,
                removed_checks=stale,
                is_stored=is_stored,
                origin=origin,
            )

        await self._changes.submit(
            plan, definition.id or definition.name, *(each.id for each in sent)
        )

    async def add_listed(
        self, definition: ServiceDefinition, listing: Listing, authorize: _Authorize
    ) -> None:
        """Register a service of a service source. Raises like `add_service`."""
        check_ids = [listing_check_id(definition.id), *(each.id for each in definition.checks)]

        def plan() -> LocalChange:
            authorize()
            for check_id in check_ids:
                if (check := self.check(check_id)) and check.source != FROM_PLUGIN:
                    raise Rejected(f"the id of its check {quote(check_id)} is in use")
            (service,), _ = self._respelled([complete_service(definition)], ())
            return LocalChange(service=StoredService(service=service, listing=listing))

        await self._changes.submit(plan, definition.id, *check_ids)

    async def remove_service(
        self,
        service_id: str,
        token: str = "",
        authorize: _Authorize = _allow,
        origin: WriteOrigin | None = None,
    ) -> bool:
        """Remove a service and its checks. Returns False if there is none. Raises `Rejected`."""

        def plan() -> LocalChange | None:
            authorize()
            if not service_id:
                raise Rejected("ServiceID missing")
            if (known := self.service_ids.of(service_id)) in self.services:
                checks = [check.check_id for check in self.checks_of(known)]
                return LocalChange(
                    removed_service=known, removed_checks=checks, token=token, origin=origin
                )
            logger.warning(
                "Failed to deregister service, it is not registered: service=%s", service_id
            )
            return None

        return await self._changes.submit(plan, service_id)

    async def add_check(
        self,
        definition: CheckDefinition,
        authorize: _Authorize = _allow,
        origin: WriteOrigin | None = None,
    ) -> None:
        """Register a check of the node or of an existing service. Raises like `add_service`."""
        definition = complete_check(definition, self.config)
        (runner,) = await self._plugin_runners([definition], authorize)

        def plan() -> LocalChange:
            authorize()
            _, (given,) = self._respelled([], [definition])
            check = self._prepare(given, runner)
            self.validate_owner(check.service_id)
            return LocalChange(checks=[check], origin=origin)

        await self._changes.submit(plan, definition.service_id, definition.id)

    def _respelled(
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

    def validate_caller(self, checks: Iterable[CheckDefinition], authorize: _Authorize) -> None:
        """Raise unless a caller's token and the rules for scripts allow a whole registration.

        Call it before a plugin sees any part of the registration, because the plugin may act on it.
        """
        authorize()
        for check in checks:
            validate_script_rules(check, FROM_API, self.config, self._check_types)

    async def _plugin_runners(
        self, checks: Sequence[CheckDefinition], authorize: _Authorize = _allow
    ) -> list[CheckRunner | None]:
        """Let plugins create the checks' runners. That may be slow, so it is outside the queue."""
        types = self._check_types
        if not any(has_plugin_type(check, types) for check in checks):
            return [None] * len(checks)
        self.validate_caller(checks, authorize)
        return [await plugin_runner(check, FROM_API, self.config, types) for check in checks]

    def _prepare(self, definition: CheckDefinition, runner: CheckRunner | None) -> LocalCheck:
        return prepare_check(definition, FROM_API, self.config, self._check_types, runner)

    def counts_as_script(self, definition: CheckDefinition) -> bool:
        return counts_as_script(definition, self._check_types)

    def validate_owner(self, service_id: str) -> None:
        """Raise `Rejected` if a check cannot belong to this service; "" means the node."""
        if service_id and self.service(service_id) is None:
            raise Rejected(f"ServiceID {quote(service_id)} does not exist")

    async def remove_check(
        self,
        check_id: str,
        token: str = "",
        authorize: _Authorize = _allow,
        origin: WriteOrigin | None = None,
    ) -> bool:
        """Remove a check. Returns False if there is none. Raises `Rejected`."""

        def plan() -> LocalChange | None:
            authorize()
            if not check_id:
                raise Rejected("CheckID missing")
            return self._check_removal(check_id, token, origin)

        return await self._changes.submit(plan, "", check_id)

    def _check_removal(
        self, check_id: str, token: str, origin: WriteOrigin | None
    ) -> LocalChange | None:
        check = self.check(check_id)
        if check is None:
            return None
        return LocalChange(removed_checks=[check.check_id], token=token, origin=origin)

    async def enter_maintenance(
        self,
        service_id: str = "",
        reason: str = "",
        token: str = "",
        authorize: _Authorize = _allow,
        origin: WriteOrigin | None = None,
    ) -> None:
        """Take a service, or the node if `service_id` is "", out of service by a check that is
        always critical.

        Repeated calls have no effect: the first reason stays. Raises `NotFound`.
        """
        service_id = self.service_ids.of(service_id)
        definition = replace(maintenance_check(service_id, reason), token=token)

        def plan() -> LocalChange | None:
            authorize()
            self._validate_maintenance(service_id)
            check = LocalCheck(definition, MAINTENANCE, FROM_API)
            return None if self.check(definition.id) else LocalChange(checks=[check], origin=origin)

        if await self._changes.submit(plan, service_id, definition.id):
            _log_maintenance("entered", service_id)

    async def leave_maintenance(
        self,
        service_id: str = "",
        token: str = "",
        authorize: _Authorize = _allow,
        origin: WriteOrigin | None = None,
    ) -> None:
        """End the maintenance mode of a service or of the node. Raises `NotFound`."""
        service_id = self.service_ids.of(service_id)

        def plan() -> LocalChange | None:
            authorize()
            self._validate_maintenance(service_id)
            return self._check_removal(maintenance_id(service_id), token, origin)

        if await self._changes.submit(plan, service_id, maintenance_id(service_id)):
            _log_maintenance("left", service_id)

    def _validate_maintenance(self, service_id: str) -> None:
        if service_id and service_id not in self.services:
            raise NotFound(f"No service registered with ID {quote(service_id)}")

    # Definitions from files

    async def apply_definitions(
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
        `placeholder_checks` are always critical, and replace the checks with their ids.

        Raises `ConfigError` if a definition is invalid; then nothing has changed.
        """
        given = [*(check for each in services for check in service_checks(each)), *checks]
        completed = (complete_check(check, self.config) for check in (*given, *placeholder_checks))
        unusable = {fold(each.id) for each in placeholder_checks}
        async with self._changes.lock:
            filed_services, filed_checks = self._respelled(
                map(complete_service, services), completed
            )
            all_checks = {check.id: check for check in filed_checks}
            all_services = {service.id: service for service in filed_services}
            new_services, gone_services = _differences(self.services, all_services)
            new_checks, gone_checks = _differences(self.checks, all_checks)
            if only:
                if not self.is_from_file(only):
                    return
                only = self.service_ids.of(only)
                new_services, gone_services = [it for it in new_services if it == only], []
                new_checks = [it for it in new_checks if all_checks[it].service_id == only]
                gone_checks = [it for it in gone_checks if self.checks[it].service_id == only]
            prepared = [
                LocalCheck(all_checks[each], UNUSABLE, FROM_FILE)
                if fold(each) in unusable
                else await self._prepare_filed(all_checks[each], all_services)
                for each in new_checks
            ]
            orphans = [check.check_id for each in gone_services for check in self.checks_of(each)]
            obsolete_services = _stored_files(self.services, new_services)
            obsolete_checks = _stored_files(self.checks, new_checks + orphans)
            if obsolete_services or obsolete_checks:
                await self._persistence.save(encode_change(obsolete_services, obsolete_checks))
            self._filed_services = {fold(key): each for key, each in all_services.items()}
            for service_id in new_services:
                filed = all_services[service_id]
                self._put_service(LocalService(filed, filed, FROM_FILE))
            for check in prepared:
                before = self.checks.get(check.check_id)
                if before and before.service_id != check.service_id:
                    self._drop_check(check.check_id)  # its state is that of another service
                self._put_check(check)
                if check.type_name == UNUSABLE:
                    self._set_state(check, CRITICAL, check.definition.notes)
            for check_id in gone_checks:
                self._drop_check(check_id)
            for service_id in gone_services:
                self._drop_service(service_id)
            for check in self.checks.values():  # a file may have lost a service that stays
                self._follow_target(check)

    async def _prepare_filed(
        self, check: CheckDefinition, filed_services: Container[str]
    ) -> LocalCheck:
        try:
            if check.service_id not in filed_services:
                self.validate_owner(check.service_id)
            runner = await plugin_runner(check, FROM_FILE, self.config, self._check_types)
            return prepare_check(check, FROM_FILE, self.config, self._check_types, runner)
        except (Rejected, DefinitionRefused) as error:
            raise ConfigError(str(error), field=f"check {check.id}") from error

    # Changing the records

    def _install(self, change: LocalChange) -> None:
        if change.removed_service:
            self._drop_service(change.removed_service, change.token, change.origin)
            return
        for check_id in change.removed_checks:
            self._drop_check(check_id, change.token, change.origin)
        if change.service is not None:
            self._put_stored(change.service)
            self.services[change.service.service.id].origin = change.origin
        for check in change.checks:
            check.origin = change.origin
            self._put_check(check)

    def _put_stored(self, stored: StoredService) -> None:
        definition = stored.service
        listing = stored.listing
        source = FROM_PLUGIN if listing else FROM_API
        self._put_service(LocalService(definition, definition, source, listing))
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
        for check in self.checks_of(service_id):
            if check.source == FROM_PLUGIN and check.check_id not in wanted:
                self._drop_check(check.check_id)
        for check in wanted.values():
            self._put_check(check)
            if check.type_name == UNUSABLE:
                self._set_state(self.checks[check.check_id], CRITICAL, check.definition.notes)
        output = _capped(listing.service.output, self.output_bytes_max(status))
        self._set_state(self.checks[check_id], listing.service.status, output)

    def _prepare_listed(self, given: CheckDefinition) -> LocalCheck:
        definition = complete_check(given, self.config)
        try:
            return prepare_check(definition, FROM_PLUGIN, self.config, self._check_types)
        except (Rejected, DefinitionRefused) as error:
            return LocalCheck(critical_placeholder(definition, error), UNUSABLE, FROM_PLUGIN)

    def _put_service(self, service: LocalService) -> None:
        definition = service.definition
        if (before := self.services.get(definition.id)) and before.given == service.given:
            service.is_repeated = before.is_repeated or definition.id not in self.unsynced_services
        self.services[definition.id] = self.unsynced_services[definition.id] = service
        self.service_ids.add(definition.id)
        self.removed_services.pop(definition.id, None)
        for check in self.checks_of(definition.id):
            if check.source == FROM_PLUGIN and service.listing is None:
                self._drop_check(check.check_id)  # the service no longer comes from a plugin
            elif (check.service_name, check.service_tags) != (definition.name, definition.tags):
                check.service_name = definition.name
                check.service_tags = definition.tags
                self.mark_unsynced(check)
            self._follow_target(check)
        self._changed("service", definition.id)

    def _follow_target(self, check: LocalCheck) -> None:
        """Restart a plugin's check if its target has changed."""
        runner = check.runner
        if isinstance(runner, IsolatedRunner) and runner.target != self._target_of(check):
            runner.close()  # it may be connected to the old address
            self._start_check(check)

    def _target_of(self, check: LocalCheck) -> CheckTarget:
        if check.source == FROM_FILE:  # it may send a password, so no caller may choose where
            service = self._filed_services.get(fold(check.service_id))
        else:
            registered = self.services.get(check.service_id)
            service = registered.definition if registered else None
        return CheckTarget(
            address=(service and service.address) or self.config.advertise_addr,
            port=service.port if service else 0,
            timeout_s=timeout_of(check.definition) / SECOND,
        )

    def override_tags(self, service: LocalService, tags: tuple[str, ...]) -> None:
        """Use the tags of the catalog, for a service with EnableTagOverride."""
        if service.definition.tags != tags:
            service.definition = replace(service.definition, tags=tags)
            for check in self.checks_of(service.definition.id):
                check.service_tags = tags
                self.mark_unsynced(check)
            self._changed("service", service.definition.id)

    def _put_check(self, check: LocalCheck) -> None:
        """Add a check, and run it.

        The check starts with the state of the check that it replaces. Otherwise it starts with its
        stored state from before a restart, or with the status in its definition.
        """
        check_id = check.check_id
        if service := self.services.get(check.service_id):
            check.service_name = service.definition.name
            check.service_tags = service.definition.tags
        check.status = check.definition.status or CRITICAL
        if before := self.checks.get(check_id):
            if (before.definition, before.source) == (check.definition, check.source):
                return self.mark_unsynced(before)  # unchanged, so let it keep running
            check.continue_from(before)
            self._unlist(before)
            _close_runner(before)
        elif stored := self._stored_states.get(check_id):
            self._states.restore(check, stored)
        check.set_state(check.status, check.output, self.clock.monotonic())
        self.checks[check_id] = self.unsynced_checks[check_id] = check
        self._checks_by_service.setdefault(check.service_id, {})[check_id] = check
        self.check_ids.add(check_id)
        self.removed_checks.pop(check_id, None)
        self._start_check(check)
        self._states.note(check_id)
        self._changed("checks", check.service_id)

    def _start_check(self, check: LocalCheck) -> None:
        """Run the check instead of an earlier one with the same id."""
        runner = check.runner
        definition = check.definition
        if runner is None:
            self._scheduler.stop(check.check_id)
            return
        if isinstance(runner, IsolatedRunner):
            runner.target = self._target_of(check)
        if hasattr(runner, "bind"):  # `NeedsContext`; `isinstance` is slow with protocols
            runner.bind(
                CheckContext(
                    check_id=check.check_id,
                    node_name=self.node_name,
                    output_bytes_max=self.output_bytes_max(definition),
                    local=self,
                    backend=self._backend,
                    clock=self.clock,
                    dialer=self._anonymous_dialer if check.source == FROM_PLUGIN else self.dialer,
                    scripts=self.scripts,
                    resolver=self._resolver,
                    tokens=self.tokens,
                    is_from_file=check.source == FROM_FILE,
                    rng=self.rng,
                    alias_turn=self._alias_turn,
                )
            )
        if isinstance(runner, TtlRunner):
            if check.progress.ran_at is None:
                check.progress.ran_at = self.clock.monotonic()
            if expired := runner.resume(check.progress.ran_at, check.output, check.has_expired):
                check.has_expired = True
                self._set_state(check, expired.status, expired.output)

        def report(result: CheckResult) -> None:
            # The check may have been replaced or removed during the run.
            if self.checks.get(check.check_id) is check:
                check.has_expired = isinstance(runner, TtlRunner)  # it reports nothing else
                limit = self.output_bytes_max(definition) + _WORDS_BYTES_MAX
                self._set_state(check, result.status, _capped(result.output, limit))

        def ran(has_counted: bool) -> None:
            if check.awaits_state and check.has_verdict and self.checks.get(definition.id) is check:
                check.awaits_state = False
                self.mark_unsynced(check)
            self._states.note(check.check_id, is_urgent=has_counted)
            self._note_run(check)

        def failed(error: Exception) -> None:
            check.progress.successes = 0
            check.progress.passed_at = None
            report(failure_result(error))

        job = partial(
            run_check,
            check,
            report,
            ran,
            clock=self.clock,
            rng=self.rng,
            starts=self._starts,
            probes=self.probes,
        )
        self._scheduler.start(check.check_id, job, failed)

    def _drop_service(
        self, service_id: str, token: str = "", origin: WriteOrigin | None = None
    ) -> None:
        """Remove a service and its checks."""
        for check in self.checks_of(service_id):
            self._drop_check(check.check_id)
        service = self.services.pop(service_id)
        self.service_ids.remove(service_id)
        self.removal_tokens["service", service_id] = token or self.token_of(service)
        self.removal_origins["service", service_id] = origin
        self._checks_by_service.pop(service_id, None)
        self.unsynced_services.pop(service_id, None)
        self.removed_services[service_id] = service.definition.name
        self._changed("service", service_id)

    def _drop_check(
        self, check_id: str, token: str = "", origin: WriteOrigin | None = None
    ) -> None:
        check = self.checks.pop(check_id)
        self.check_ids.remove(check_id)
        self._unlist(check)
        self._scheduler.stop(check_id)
        _close_runner(check)
        self._states.note(check_id)
        self.unsynced_checks.pop(check_id, None)
        self.removal_tokens["check", check_id] = token or self.token_of(check)
        self.removal_origins["check", check_id] = origin
        self.removed_checks[check_id] = check.service_id
        self._changed("checks", check.service_id)

    def _unlist(self, check: LocalCheck) -> None:
        del self._checks_by_service[check.service_id][check.check_id]
        check.stop_output_timer()

    def take_adjustments(self, adjustments: dict[str, Adjustment]) -> None:
        if adjustments != self.adjustments:
            self.adjustments = adjustments
            self.adjustment_changes.publish(None)

    def _changed(self, kind: str, service_id: str) -> None:
        """Wake the waiters of this topic, and anti-entropy."""
        self._topics.publish(frozenset({(kind, fold(service_id)), _ANY}))
        self.version += 1
        self.sync_wanted.set()

    # States of checks

    def update_ttl(self, check_id: str, status: KnownStatus, output: str) -> None:
        """Store a report of the application. Raises `Rejected` if the check has no TTL."""
        check_id = self.check_ids.of(check_id)
        check = self.checks.get(check_id)
        if check is None or not isinstance(check.runner, TtlRunner):
            raise Rejected(f"CheckID {quote(check_id)} does not have associated TTL")
        output = _capped(output, self.output_bytes_max(check.definition))
        check.runner.refresh(output)
        check.awaits_state = check.has_expired = False
        self._set_state(check, status, output)
        check.progress.ran_at = self.clock.monotonic()
        check.progress.extensions = 0
        check.progress.passed_at = None if status == CRITICAL else check.progress.ran_at
        self._states.note(check_id)
        self._note_run(check)

    def _note_run(self, check: LocalCheck) -> None:
        if check.wanted_since is not None and check.has_passed_since(check.wanted_since):
            check.wanted_since = None
            self._topics.publish(frozenset({_ANY}))

    def adopt_states(self, in_catalog: Mapping[str, Check]) -> None:
        """Give each check that was taken over from Consul its last state in the catalog.

        With ACLs, a service's check that is missing from `in_catalog` may just be hidden from the
        agent token. If that check runs at an interval, it keeps `awaits_state` until its first
        result.
        """
        self.needs_catalog_states = False
        for check in [each for each in self.checks.values() if each.awaits_state]:
            there = in_catalog.get(check.check_id)
            may_be_hidden = self.config.acl.enabled and check.service_id and there is None
            check.awaits_state = bool(may_be_hidden and check.definition.interval_ns)
            self._states.note(check.check_id)
            if there is not None:
                check.has_expired = None
                self._set_state(check, there.status, there.output)
                if not check.definition.interval_ns:
                    # restart it, because alias and TTL checks report only changes
                    self._start_check(check)

    def output_bytes_max(self, definition: CheckDefinition) -> int:
        limit = self.config.check_output_max_size
        return min(definition.output_max_size or limit, limit)

    def _set_state(self, check: LocalCheck, status: str, output: str) -> None:
        """Set a check's status and output. Syncs of output-only changes are rate limited."""
        if self.config.discard_check_output:
            output = ""
        output_only = check.status == status
        # Log each change of status, and also a failing first result. A new check starts as
        # critical, so that failure would otherwise go unlogged.
        if not output_only or (status != PASSING and not check.has_result):
            _log_status(check, status, output)
        check.has_result = True
        if output_only and check.output == output:
            return
        now = self.clock.monotonic()
        check.set_state(status, output, now)
        self._states.note(check.check_id, is_urgent=not output_only)
        if output_only and check.check_id not in self.unsynced_checks:
            if check.output_timer is not None:
                return
            # Rate-limit the writes of changed output. The jitter keeps agents from all writing at
            # once after an incident has changed their checks together.
            interval_s = self.config.check_update_interval_ns / SECOND
            paid_s = interval_s * self.rng.uniform(0.5, 1.5)
            check.outputs_written_by = max(check.outputs_written_by, now) + paid_s
            if (delay_s := check.outputs_written_by - now - OUTPUT_BURST * interval_s) > 0:
                check.output_timer = self.clock.call_later(
                    delay_s, lambda: self.mark_unsynced(check)
                )
                return
        self.mark_unsynced(check)
        self._changed("checks", check.service_id)

    def mark_unsynced(self, check: LocalCheck) -> None:
        """Make the next sync write this check."""
        check.stop_output_timer()
        self.unsynced_checks[check.check_id] = check
        self.version += 1
        self.sync_wanted.set()


def _differences(records: _Records, defined: Mapping[str, object]) -> tuple[list[str], list[str]]:
    """Return the ids that are new or changed in the files, and the ids that were removed there."""
    had = {key: record.given for key, record in records.items() if record.source == FROM_FILE}
    new = [key for key, definition in defined.items() if had.get(key) != definition]
    return new, [key for key in had if key not in defined]


def _stored_files(records: _Records, ids: Iterable[str]) -> dict[str, None]:
    """Return the changes that delete the stored copies of these records."""
    return {key: None for key in ids if key in records and records[key].source != FROM_FILE}


def _log_status(check: LocalCheck, status: str, output: str) -> None:
    is_expected = status == PASSING or is_restart_id(check.check_id)
    logger.log(
        logging.INFO if is_expected else logging.WARNING,
        "Check is now %s: check=%s output=%s",
        status,
        check.check_id,
        json.dumps(shortened(output.strip()), ensure_ascii=False),
    )


def _log_maintenance(change: str, service_id: str) -> None:
    if service_id:
        logger.info("Service %s maintenance mode: service=%s", change, service_id)
    else:
        logger.info("Node %s maintenance mode", change)


def _capped(output: str, limit: int) -> str:
    """Return the output with secrets in URLs hidden, and cut at `limit` bytes with a note."""
    size = len(output.encode("utf-8", "replace"))
    # A URL may span the cut. An output that UTF-8 cannot encode would keep the status from syncing.
    redacted = redact_urls(escape_bytes(output[: limit + _URL_CHARACTERS]))
    if size <= limit:
        return redacted
    beginning = redacted.encode()[:limit].decode("utf-8", "ignore")
    return f"{beginning} ... (captured {limit} of {size} bytes)"


def _close_runner(check: LocalCheck) -> None:
    if isinstance(check.runner, IsolatedRunner):
        check.runner.close()

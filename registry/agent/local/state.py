"""`LocalState`: the services and checks of this node, for the rest of the agent."""

import asyncio
import logging
import random
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from registry.agent.acl.tokens import AgentTokens
from registry.agent.clock import Clock, LoopClock
from registry.agent.local.change_queue import ChangeQueue, LocalChange
from registry.agent.local.check_runs import CheckRuns
from registry.agent.local.check_states import CheckState
from registry.agent.local.critical_services import deregister_critical
from registry.agent.local.definition_records import (
    FindCheckType,
    complete_check,
    complete_service,
    counts_as_script,
    critical_placeholder,
    has_plugin_type,
    plugin_runner,
    prepare_check,
    service_checks,
    stored_readings,
    validate_script_rules,
)
from registry.agent.local.file_definitions import FileDefinitions
from registry.agent.local.installer import Installer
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
from registry.agent.local.record_index import RecordIndex
from registry.agent.local.restarts import Restarts
from registry.agent.outbound.dialer import client_tls
from registry.agent.protocols import Backend, PermissionsSource
from registry.agent.records import (
    FROM_API,
    FROM_PLUGIN,
    UNUSABLE,
    Listing,
    LocalCheck,
    listing_check_id,
)
from registry.agent.telemetry.metrics import Metrics
from registry.config.definition_rules import DefinitionRefused
from registry.config.values import AgentConfig
from registry.errors import NotFound, Rejected
from registry.hooks import CheckRunner
from registry.runtime.supervisor import supervise
from registry.state.base import WriteOrigin
from registry.values.catalog import (
    CRITICAL,
    is_maintenance_id,
)
from registry.values.definitions import CheckDefinition, ServiceDefinition
from registry.values.text.quote import quote

logger = logging.getLogger("registry.agent")


#: A permission check that raises to refuse a change. It runs just before the change is validated.
_Authorize = Callable[[], None]


def _allow() -> None:
    """The default `authorize` callback, which allows every change."""


class LocalState(RecordIndex):
    """Registers the services and checks of this node, and restores them after a restart.

    Args:
        backend: lets alias checks read other nodes; None: they cannot.
        data_dir: where registrations are stored; None: they are lost at a restart.
        clock, rng: time and randomness; tests pass their own.
        tokens: the agent's tokens, of which one registers the definitions from files.

    Use: `await start(services, checks)` once, then `await run()` in a task, which runs the checks.
    Services and checks can be registered at any time after `start`.

    Registrations pass a `ChangeQueue`. A registration that is rejected or cannot be stored has no
    effect. The `origin` of a change is its author in the catalog. It is not stored: after a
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
        super().__init__(config, clock or LoopClock(), tokens or AgentTokens())
        self.rng = rng or random.Random()
        self.runs = CheckRuns(self, backend, resolver, data_dir, self.rng, metrics or Metrics())
        self._check_types = check_types
        self._persistence = Persistence(data_dir)
        self._installer = Installer(self, self.runs, check_types)
        self._changes = ChangeQueue(self._persistence, self.check, self._installer.install)
        self.files = FileDefinitions(
            self, self._installer, self.runs, check_types, self._persistence, self._changes.lock
        )
        self.restarts = Restarts(self, self._installer, self.runs, self._changes.lock)
        #: While it is set, registrations and their removals raise `Unavailable`.
        self.is_held = self._changes.is_held
        #: Whether a check lost its state in the restart, so that the catalog may wrongly show it as
        #: healthy.
        self.has_lost_states = False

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
        self.runs.stored_states = await self.runs.states.load()
        # Stored services come before the files, because checks in files may belong to them. Stored
        # checks come last, because they may belong to services from files.
        for service in stored_services:
            self._installer.put_stored(service)
        await self.files.apply(services, checks, placeholder_checks)
        overridden = [each.check.id for each in stored_checks if each.check.id in self.checks]
        for stored in stored_checks:
            if stored.check.id not in self.checks:
                await self._restore_check(stored)
        if overridden:
            logger.info("files define checks that were registered over HTTP: checks=%s", overridden)
            await self._persistence.save(encode_change({}, dict.fromkeys(overridden)))
        for check_id, state in self.runs.stored_states.items():
            self.runs.states.note(check_id)  # deletes the stored state if the check is gone
            check = self.checks.get(check_id)
            is_lost = check is None or (check.status == CRITICAL and not check.awaits_state)
            if state.status != CRITICAL and is_lost:
                self.has_lost_states = True
        self.runs.stored_states = {}
        self.runs.needs_catalog_states = any(each.awaits_state for each in self.checks.values())

    async def _restore_check(self, stored: StoredCheck) -> None:
        """Install a stored check. Without a stored state, it is critical until its first run."""
        definition = stored.check
        unknown = CheckState(check_id=definition.id, status="unknown")
        if not stored.type:
            self.runs.stored_states.setdefault(definition.id, unknown)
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
            self.runs.stored_states[definition.id] = unknown
        self._installer.put_check(check)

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
                group.create_task(supervise(self.runs.run))
                group.create_task(supervise(partial(deregister_critical, self)))
                group.create_task(supervise(self.runs.states.run))
                group.create_task(supervise(self.restarts.run))
                erase = partial(self._persistence.erase_old_values, self.clock)
                group.create_task(supervise(erase))
        finally:
            await self.runs.aclose()
            await self._persistence.aclose()

    async def hold(self) -> None:
        """Refuse further registrations and removals, and wait for those in progress."""
        self.is_held.set()
        async with self._changes.lock:
            pass

    def expect_restart(self, grace_s: float) -> None:
        """Keep the stored states of the checks valid for as long as the catalog keeps the node."""
        self.runs.states.expect_restart(grace_s)

    def reconfigure(self, config: AgentConfig) -> None:
        """Apply reloaded settings. Running checks keep their old limits."""
        self.config = config
        if tls := client_tls(config):
            self.runs.dialer.configure(tls)
        if config.discard_check_output:
            for check in self.checks.values():
                self.runs.set_state(check, check.status, "")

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
            (service,), given = self.respelled([complete_service(definition)], sent)
            ids = {check.id for check in given}
            old = self.checks_by_service.get(service.id, {}) if replace_checks else {}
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
            (service,), _ = self.respelled([complete_service(definition)], ())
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
            _, (given,) = self.respelled([], [definition])
            check = self._prepare(given, runner)
            self.validate_owner(check.service_id)
            return LocalChange(checks=[check], origin=origin)

        await self._changes.submit(plan, definition.service_id, definition.id)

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


def _log_maintenance(change: str, service_id: str) -> None:
    if service_id:
        logger.info("Service %s maintenance mode: service=%s", change, service_id)
    else:
        logger.info("Node %s maintenance mode", change)

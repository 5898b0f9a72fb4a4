"""`LocalState`: the services and checks of this node, for the rest of the agent."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING

from msgspec.structs import replace

from registry.agent.checks.base import CRITICAL, CheckContext, NeedsContext
from registry.agent.checks.scheduler import CheckScheduler, run_check
from registry.agent.checks.ttl import TtlRunner
from registry.agent.clock import Clock, LoopClock, pause
from registry.agent.http_clients import HttpClients
from registry.agent.local.check_factory import CheckFactory, PreparedCheck
from registry.agent.local.file_definitions import DefinitionChanges, plan_definitions
from registry.agent.local.records import FROM_API, FROM_FILE, LocalCheck, LocalService, Records
from registry.agent.local.settings import LocalSettings
from registry.agent.local.sync_marks import SyncMarks
from registry.agent.persistence import Changes, Persistence, StoredCheck, StoredService, TtlState
from registry.agent.services import (
    complete_service,
    is_maintenance_id,
    maintenance_check,
    maintenance_id,
)
from registry.config.definition_rules import DefinitionRefused
from registry.config.definitions import CheckDefinition, ServiceDefinition
from registry.errors import RegistryError, Rejected
from registry.hooks import CheckResult, CheckType
from registry.state.topics import Waiter
from registry.values.durations import SECOND
from registry.values.quote import quote

if TYPE_CHECKING:
    from registry.agent.facade import Backend

logger = logging.getLogger("registry.agent")

MAINTENANCE = "maintenance"
#: Bytes that a check may add to an output that is already limited, for its own text.
_WORDS_BYTES_MAX = 1024


class LocalState:
    """The services and checks of this node.

    Args:
        node_name: the name of this node.
        check_types: returns the check type that is registered under a key, or None.
        settings: see `LocalSettings`.
        backend: lets alias checks read other nodes; None: they cannot.
        persistence: stores registrations; by default they are lost at a restart.
        clock, chance: time and randomness; tests pass their own.

    Use: `await start(services, checks)` once, then `await run()` in a task, which runs the checks.
    Services and checks can be registered at any time after `start`.

    Registrations run one at a time, because each one waits for the disk between reading and
    changing the records. One that is rejected or cannot be stored has no effect. The methods that
    change the records do not await, so other tasks never see a partial change.
    """

    def __init__(
        self,
        *,
        node_name: str,
        check_types: Callable[[str], CheckType | None],
        settings: LocalSettings | None = None,
        backend: Backend | None = None,
        persistence: Persistence | None = None,
        clock: Clock | None = None,
        chance: random.Random | None = None,
    ) -> None:
        self.node_name = node_name
        self.settings = settings or LocalSettings()
        self.http_clients = HttpClients(self.settings.tls)
        self._backend = backend
        self._persistence = persistence or Persistence(None)
        self._clock = clock or LoopClock()
        self._chance = chance or random.Random()
        self._records = Records()
        self.services, self.checks = self._records.services, self._records.checks
        #: For anti-entropy: the records that the catalog does not have yet, and when more are due.
        self.sync_marks = SyncMarks(self._records, self._clock, self._chance)
        self._factory = CheckFactory(check_types, lambda: self.settings)
        self._scheduler = CheckScheduler()
        self._changing = asyncio.Lock()
        #: Reports from before a restart, until their checks are restored.
        self._stored_states: dict[str, TtlState] = {}

    # Reading

    def tags_by_service(self) -> dict[str, list[str]]:
        """Return the tags of all instances by service name."""
        tags: dict[str, list[str]] = {}
        for service in self.services.values():
            tags.setdefault(service.definition.name, []).extend(service.definition.tags)
        return tags

    def checks_of(self, service_id: str, *, with_node: bool = False) -> list[LocalCheck]:
        """Return the service's checks, and with `with_node` also those of the node."""
        return self._records.checks_of(service_id, with_node=with_node)

    def waiting_for_service(self, service_id: str) -> AbstractContextManager[Waiter]:
        """Return a waiter for the service: its registration, removal, or a changed definition."""
        return self._records.waiting_for_service(service_id)

    # Start and stop

    async def start(
        self, services: Iterable[ServiceDefinition] = (), checks: Iterable[CheckDefinition] = ()
    ) -> None:
        """Install the definitions from files, then the registrations over HTTP from before a
        restart.

        If both have the same id, the file wins and the registration is deleted. Raises
        `ConfigError` if a definition is invalid.
        """
        stored = await self._persistence.load()
        now = self._clock.wall()
        self._stored_states = {
            check_id: state for check_id, state in stored.states.items() if state.expires > now
        }
        # Stored services come before the files, because checks in files may belong to them. Stored
        # checks come last, because they may belong to services from files.
        for service in stored.services:
            self._put_service(service.service, FROM_API, service.client)
        await self.apply_definitions(services, checks)
        await self._restore_checks(stored.checks)
        for check_id in stored.states.keys() - self.checks.keys():
            self._persistence.drop_state(check_id)
        self._stored_states = {}

    async def _restore_checks(self, stored: Iterable[StoredCheck]) -> None:
        overridden: list[str] = []
        for item in stored:
            if item.check.id in self.checks:
                overridden.append(item.check.id)
            else:
                self._restore_check(item)
        if overridden:
            logger.info("files define checks that were registered over HTTP: checks=%s", overridden)
            await self._persistence.apply(Changes(drop_checks=tuple(overridden)))

    def _restore_check(self, stored: StoredCheck) -> None:
        """Install a stored check. It is critical until its first run, because its old status may be
        wrong by now."""
        definition = replace(stored.check, status="")
        try:
            self._records.require_owner(definition.service_id)
            if stored.type:
                prepared = PreparedCheck(definition, stored.type, None)
            else:
                prepared = self._factory.prepare(definition, FROM_API)
        except (Rejected, DefinitionRefused) as problem:
            logger.error(
                "cannot restore a check, it is skipped and kept on disk: check=%s error=%s",
                definition.id,
                problem,
            )
            return
        self._put_check(prepared, FROM_API)

    async def run(self) -> None:
        """Run checks, write TTL states and remove services that stay critical, until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._scheduler.run())
                group.create_task(self._reap())
                group.create_task(self._persistence.run())
        finally:
            await self.http_clients.aclose()
            await self._persistence.aclose()

    def reconfigure(self, settings: LocalSettings) -> None:
        """Apply reloaded settings. Running checks keep their old limits."""
        self.settings = settings
        if settings.tls is not None:
            self.http_clients.configure(settings.tls)
        if settings.discard_output:
            for check in self.checks.values():
                self._set_state(check, check.status, "")

    async def flush(self) -> None:
        """Write changes to the catalog now, if possible.

        A failure is logged, not raised: the registration itself is complete and durable, and
        anti-entropy retries.
        """
        await self.sync_marks.flush()

    # Registering

    async def add_service(
        self,
        definition: ServiceDefinition,
        *,
        source: str = FROM_API,
        client: str = "",
        replace_checks: bool = False,
    ) -> None:
        """Register a service with its checks, or update the one with the same id.

        Existing checks stay, with their state, unless `replace_checks` is set; maintenance mode
        always stays. `client` is the address of the client that registers the service, "" for this
        machine. Raises `Rejected` or `DefinitionRefused` if a definition is invalid, and
        `StorageError` if it cannot be stored; then nothing has changed.
        """
        service = complete_service(definition)
        async with self._changing:
            prepared = [
                self._factory.prepare(check, source)
                for check in self._factory.complete_of(definition)
            ]
            new_ids = {check.definition.id for check in prepared}
            stale = tuple(
                check.check_id
                for check in self.checks_of(service.id)
                if replace_checks
                and check.check_id not in new_ids
                and not is_maintenance_id(check.check_id)
            )
            if source == FROM_API:
                await self._persistence.apply(
                    Changes(
                        save_services=(StoredService(service=service, client=client),),
                        save_checks=tuple(StoredCheck(check=each.definition) for each in prepared),
                        drop_checks=stale,
                    )
                )
            self._put_service(service, source, client)
            for check_id in stale:
                self._drop_check(check_id)
            for check in prepared:
                self._put_check(check, source)

    async def remove_service(self, service_id: str) -> bool:
        """Remove a service and its checks. Returns False if there is none. Raises `Rejected`."""
        if not service_id:
            raise Rejected("ServiceID missing")
        async with self._changing:
            if service_id not in self.services:
                logger.warning(
                    "Failed to deregister service, it is not there: service=%s", service_id
                )
                return False
            check_ids = tuple(check.check_id for check in self.checks_of(service_id))
            await self._persistence.apply(
                Changes(drop_services=(service_id,), drop_checks=check_ids)
            )
            self._drop_service(service_id)
        return True

    async def add_check(self, definition: CheckDefinition, *, source: str = FROM_API) -> None:
        """Register a check of the node or of an existing service. Raises the errors of
        `add_service`."""
        async with self._changing:
            prepared = self._factory.prepare(self._factory.complete(definition), source)
            self._records.require_owner(prepared.definition.service_id)
            if source == FROM_API:
                stored = StoredCheck(check=prepared.definition)
                await self._persistence.apply(Changes(save_checks=(stored,)))
            self._put_check(prepared, source)

    async def remove_check(self, check_id: str) -> bool:
        """Remove a check. Returns False if there is none. Raises `Rejected`."""
        if not check_id:
            raise Rejected("CheckID missing")
        async with self._changing:
            if check_id not in self.checks:
                return False
            await self._persistence.apply(Changes(drop_checks=(check_id,)))
            self._drop_check(check_id)
        return True

    async def enter_maintenance(self, service_id: str = "", reason: str = "") -> None:
        """Take a service, or the node if `service_id` is "", out of service by a check that is
        always critical.

        Repeated calls have no effect: the first reason stays. Raises `NotFound`.
        """
        definition = maintenance_check(service_id, reason)
        async with self._changing:
            if service_id:
                self._records.require_service(service_id)
            if definition.id in self.checks:
                return
            stored = StoredCheck(check=definition, type=MAINTENANCE)
            await self._persistence.apply(Changes(save_checks=(stored,)))
            self._put_check(PreparedCheck(definition, MAINTENANCE, None), FROM_API)
        _log_maintenance("entered", service_id)

    async def leave_maintenance(self, service_id: str = "") -> None:
        """End the maintenance mode of a service or of the node. Raises `NotFound`."""
        if service_id:
            self._records.require_service(service_id)
        if await self.remove_check(maintenance_id(service_id)):
            _log_maintenance("left", service_id)

    async def apply_definitions(
        self, services: Iterable[ServiceDefinition], checks: Iterable[CheckDefinition]
    ) -> DefinitionChanges:
        """Make the records from files equal to these definitions.

        Unchanged definitions are not touched: their checks keep running and keep their state. A
        changed check keeps its state until its next run. Records that no file defines any more are
        removed. Registrations over HTTP stay, unless a file now defines the same id.

        Raises `ConfigError` if a definition is invalid; then nothing has changed.
        """
        async with self._changing:
            plan = plan_definitions(self._records, self._factory, services, checks)
            if plan.obsolete != Changes():
                await self._persistence.apply(plan.obsolete)
            for service in plan.services.values():
                self._put_service(service, FROM_FILE)
            for check in plan.checks.values():
                self._put_check(check, FROM_FILE)
            for check_id in plan.removed_checks:
                self._drop_check(check_id)
            for service_id in plan.removed_services:
                self._drop_service(service_id)
            return plan.changes

    async def _reap(self) -> None:
        """Remove services whose check has been critical for longer than the check allows."""
        while True:
            await pause(self._clock, self.settings.reap_interval_ns / SECOND)
            now = self._clock.monotonic()
            for check in [each for each in self.checks.values() if self._is_overdue(each, now)]:
                try:
                    removed = await self.remove_service(check.service_id)
                except RegistryError as problem:
                    logger.error(
                        "failed to deregister a critical service: service=%s error=%s",
                        check.service_id,
                        problem,
                    )
                    continue
                if removed:
                    logger.info(
                        "Check for service has been critical for too long; deregistered service: "
                        "service=%s check=%s",
                        check.service_id,
                        check.check_id,
                    )

    def _is_overdue(self, check: LocalCheck, now: float) -> bool:
        after_ns = check.definition.deregister_critical_service_after_ns
        if not after_ns or not check.service_id or check.critical_since is None:
            return False
        after_s = max(after_ns, self.settings.deregister_after_min_ns) / SECOND
        return now - check.critical_since >= after_s

    # Changing the records

    def _put_service(self, definition: ServiceDefinition, source: str, client: str = "") -> None:
        version = self._records.next_version()
        service = LocalService(definition, definition, source, version, client=client)
        self._records.put_service(service)
        if source == FROM_FILE:
            # Files define all checks of a service. A registration over HTTP defines only the checks
            # in its body; the other checks keep the name and tags that they were registered with.
            for check in self.checks_of(definition.id):
                check.service_name, check.service_tags = definition.name, definition.tags
        self.sync_marks.put_service(service)

    def _put_check(self, prepared: PreparedCheck, source: str) -> None:
        """Add a check, and run it.

        Its first state is that of the check that it replaces, or the stored state of a TTL check
        after a restart, or the status in its definition.
        """
        definition = prepared.definition
        service = self.services.get(definition.service_id)
        check = LocalCheck(
            definition=definition,
            type_name=prepared.type_name,
            source=source,
            runner=prepared.runner,
            status=definition.status or CRITICAL,
            output="",
            service_name=service.definition.name if service else "",
            service_tags=service.definition.tags if service else (),
            version=self._records.next_version(),
        )
        before: LocalCheck | TtlState | None = self.checks.get(check.check_id)
        if isinstance(before, LocalCheck):
            check.critical_since = before.critical_since
        elif definition.ttl_ns:
            before = self._stored_states.get(check.check_id)
        state = before or check
        check.set_state(state.status, state.output, self._clock.monotonic())
        self._records.put_check(check)
        self._start_check(check)
        self.sync_marks.put_check(check)

    def _start_check(self, check: LocalCheck) -> None:
        """Run the check instead of an earlier one with the same id."""
        runner, definition = check.runner, check.definition
        if runner is None:
            self._scheduler.stop(check.check_id)
            return
        if isinstance(runner, NeedsContext):
            runner.bind(
                CheckContext(
                    check_id=check.check_id,
                    node_name=self.node_name,
                    output_bytes_max=self._output_bytes_max(definition),
                    local=self._records,
                    backend=self._backend,
                    clock=self._clock,
                    http=self.http_clients,
                )
            )
        if isinstance(runner, TtlRunner):
            runner.remember(check.output)

        def report(result: CheckResult) -> None:
            # The check may have been replaced or removed during the run.
            if self.checks.get(check.check_id) is check:
                limit = self._output_bytes_max(definition) + _WORDS_BYTES_MAX
                self._set_state(check, result.status, _capped(result.output, limit))

        self._scheduler.start(
            check.check_id,
            lambda: run_check(runner, definition, report, clock=self._clock, chance=self._chance),
        )

    def _drop_service(self, service_id: str) -> None:
        """Remove a service and its checks."""
        for check in self.checks_of(service_id):
            self._drop_check(check.check_id)
        self._records.drop_service(service_id)
        self.sync_marks.drop_service(service_id)

    def _drop_check(self, check_id: str) -> None:
        check = self._records.drop_check(check_id)
        if check is None:
            return
        self._scheduler.stop(check_id)
        if isinstance(check.runner, TtlRunner):
            self._persistence.drop_state(check_id)
        self.sync_marks.drop_check(check)

    # States of checks

    def update_ttl(self, check_id: str, status: str, output: str) -> None:
        """Store a report of the application. Raises `Rejected` if the check has no TTL."""
        check = self.checks.get(check_id)
        if check is None or not isinstance(check.runner, TtlRunner):
            raise Rejected(f"CheckID {quote(check_id)} does not have associated TTL")
        output = _capped(output, self._output_bytes_max(check.definition))
        check.runner.refresh(output)
        self._set_state(check, status, output)
        expires = self._clock.wall() + check.definition.ttl_ns / SECOND
        self._persistence.note_state(
            TtlState(check_id=check_id, status=status, output=output, expires=expires)
        )

    def _output_bytes_max(self, definition: CheckDefinition) -> int:
        limit = self.settings.output_bytes_max
        return min(definition.output_max_size or limit, limit)

    def _set_state(self, check: LocalCheck, status: str, output: str) -> None:
        """Set the state. A change of the output alone reaches the catalog only after a while."""
        if self.settings.discard_output:
            output = ""
        output_only = check.status == status
        if output_only and check.output == output:
            return
        check.set_state(status, output, self._clock.monotonic())
        check.version = self._records.next_version()
        if output_only and check.in_sync and self.settings.update_interval_ns > 0:
            self.sync_marks.defer(check, self.settings.update_interval_ns)
        else:
            check.output_due = None
            self.sync_marks.mark_check(check)
            self.sync_marks.changed(("checks", check.service_id))


def _log_maintenance(change: str, service_id: str) -> None:
    if service_id:
        logger.info("Service %s maintenance mode: service=%s", change, service_id)
    else:
        logger.info("Node %s maintenance mode", change)


def _capped(output: str, limit: int) -> str:
    """Return the output, cut at `limit` bytes with a note if it is longer."""
    raw = output.encode("utf-8", "replace")
    if len(raw) <= limit:
        return output
    beginning = raw[:limit].decode("utf-8", "ignore")
    return f"{beginning} ... (captured {limit} of {len(raw)} bytes)"

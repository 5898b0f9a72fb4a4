"""Runs the checks of this node, and takes their results as their states."""

import asyncio
import logging
import random
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from registry.agent.checks.base import CheckContext, timeout_of
from registry.agent.checks.probes import Probes
from registry.agent.checks.scheduler import CheckScheduler, StartQueue, failure_result, run_check
from registry.agent.checks.ttl import TtlRunner
from registry.agent.clock import LoopClock
from registry.agent.local.check_states import CheckState, CheckStates
from registry.agent.local.record_index import RecordIndex
from registry.agent.outbound.dialer import Dialer, client_tls
from registry.agent.outbound.scripts import Scripts
from registry.agent.protocols import Backend, PermissionsSource
from registry.agent.records import (
    FROM_FILE,
    FROM_PLUGIN,
    LocalCheck,
)
from registry.agent.telemetry.metrics import Metrics
from registry.enums import KnownStatus
from registry.errors import Rejected
from registry.escapes import escape_bytes
from registry.hooks import CheckResult, CheckTarget
from registry.plugins.isolation import IsolatedRunner
from registry.redaction import redact_urls
from registry.values.catalog import (
    CRITICAL,
    PASSING,
    Check,
    fold,
    is_restart_id,
)
from registry.values.definitions import CheckDefinition
from registry.values.sizes.limits import shortened
from registry.values.text.durations import SECOND
from registry.values.text.quote import quote

logger = logging.getLogger("registry.agent")

#: Room beyond the output limit for text that the check adds itself, such as the HTTP status.
_WORDS_BYTES_MAX = 1024

#: How many output changes of one check may be written to the catalog in a burst. After that, only
#: one is written per `check_update_interval`, because each write wakes all readers of the service.
OUTPUT_BURST = 10

#: A long output is truncated. This many more characters are scanned first, so that a password in a
#: URL that spans the cut is still redacted.
_URL_CHARACTERS = 1024


class CheckRuns:
    """The running checks, with the connections and processes that they use."""

    def __init__(
        self,
        records: RecordIndex,
        backend: Backend | None,
        resolver: PermissionsSource | None,
        data_dir: Path | None,
        rng: random.Random,
        metrics: Metrics,
    ) -> None:
        self._records = records
        self._backend = backend
        self._resolver = resolver
        self.rng = rng
        self.dialer = Dialer(client_tls(records.config))
        #: For checks from service sources. Third parties write these checks, so they must not
        #: present the agent's certificate.
        self._anonymous_dialer = Dialer()
        self.scripts = Scripts()
        self._scheduler = CheckScheduler()
        self._starts = StartQueue(records.clock, rng)
        self._alias_turn = asyncio.Lock()
        # Always the real clock, even in tests, because probes wait for real targets.
        self.probes = Probes(metrics, LoopClock())
        self.states = CheckStates(data_dir, records.checks, records.clock)
        #: The states from before a restart, until their checks are restored.
        self.stored_states: dict[str, CheckState] = {}
        #: Whether `adopt_states` must be called before any check is written to the catalog.
        self.needs_catalog_states = False

    async def run(self) -> None:
        """Run the checks until cancelled."""
        await self._scheduler.run()

    async def aclose(self) -> None:
        for check in self._records.checks.values():
            close_runner(check)
        self.dialer.close()
        self._anonymous_dialer.close()
        self.scripts.close()
        await self.states.flush()

    def stop(self, check: LocalCheck) -> None:
        self._scheduler.stop(check.check_id)
        close_runner(check)
        self.states.note(check.check_id)

    def start(self, check: LocalCheck) -> None:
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
                    node_name=self._records.node_name,
                    output_bytes_max=self.output_bytes_max(definition),
                    local=self._records,
                    backend=self._backend,
                    clock=self._records.clock,
                    dialer=self._anonymous_dialer if check.source == FROM_PLUGIN else self.dialer,
                    scripts=self.scripts,
                    resolver=self._resolver,
                    tokens=self._records.tokens,
                    is_from_file=check.source == FROM_FILE,
                    rng=self.rng,
                    alias_turn=self._alias_turn,
                )
            )
        if isinstance(runner, TtlRunner):
            if check.progress.ran_at is None:
                check.progress.ran_at = self._records.clock.monotonic()
            if expired := runner.resume(check.progress.ran_at, check.output, check.has_expired):
                check.has_expired = True
                self.set_state(check, expired.status, expired.output)

        def report(result: CheckResult) -> None:
            # The check may have been replaced or removed during the run.
            if self._records.checks.get(check.check_id) is check:
                check.has_expired = isinstance(runner, TtlRunner)  # it reports nothing else
                limit = self.output_bytes_max(definition) + _WORDS_BYTES_MAX
                self.set_state(check, result.status, capped(result.output, limit))

        def ran(has_counted: bool) -> None:
            if (
                check.awaits_state
                and check.has_verdict
                and self._records.checks.get(definition.id) is check
            ):
                check.awaits_state = False
                self._records.unsynced.add_check(check)
            self.states.note(check.check_id, is_urgent=has_counted)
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
            clock=self._records.clock,
            rng=self.rng,
            starts=self._starts,
            probes=self.probes,
        )
        self._scheduler.start(check.check_id, job, failed)

    def follow_target(self, check: LocalCheck) -> None:
        """Restart a plugin's check if its target has changed."""
        runner = check.runner
        if isinstance(runner, IsolatedRunner) and runner.target != self._target_of(check):
            runner.close()  # it may be connected to the old address
            self.start(check)

    def _target_of(self, check: LocalCheck) -> CheckTarget:
        if check.source == FROM_FILE:  # it may send a password, so no caller may choose where
            service = self._records.filed_services.get(fold(check.service_id))
        else:
            registered = self._records.services.get(check.service_id)
            service = registered.definition if registered else None
        return CheckTarget(
            address=(service and service.address) or self._records.config.advertise_addr,
            port=service.port if service else 0,
            timeout_s=timeout_of(check.definition) / SECOND,
        )

    def update_ttl(self, check_id: str, status: KnownStatus, output: str) -> None:
        """Store a report of the application. Raises `Rejected` if the check has no TTL."""
        check_id = self._records.check_ids.of(check_id)
        check = self._records.checks.get(check_id)
        if check is None or not isinstance(check.runner, TtlRunner):
            raise Rejected(f"CheckID {quote(check_id)} does not have associated TTL")
        output = capped(output, self.output_bytes_max(check.definition))
        check.runner.refresh(output)
        check.awaits_state = check.has_expired = False
        self.set_state(check, status, output)
        check.progress.ran_at = self._records.clock.monotonic()
        check.progress.extensions = 0
        check.progress.passed_at = None if status == CRITICAL else check.progress.ran_at
        self.states.note(check_id)
        self._note_run(check)

    def _note_run(self, check: LocalCheck) -> None:
        if check.wanted_since is not None and check.has_passed_since(check.wanted_since):
            check.wanted_since = None
            self._records.wake_waiters_for_any()

    def adopt_states(self, in_catalog: Mapping[str, Check]) -> None:
        """Give each check that was taken over from Consul its last state in the catalog.

        With ACLs, a service's check that is missing from `in_catalog` may just be hidden from the
        agent token. If that check runs at an interval, it keeps `awaits_state` until its first
        result.
        """
        self.needs_catalog_states = False
        for check in [each for each in self._records.checks.values() if each.awaits_state]:
            there = in_catalog.get(check.check_id)
            may_be_hidden = self._records.config.acl.enabled and check.service_id and there is None
            check.awaits_state = bool(may_be_hidden and check.definition.interval_ns)
            self.states.note(check.check_id)
            if there is not None:
                check.has_expired = None
                self.set_state(check, there.status, there.output)
                if not check.definition.interval_ns:
                    # restart it, because alias and TTL checks report only changes
                    self.start(check)

    def output_bytes_max(self, definition: CheckDefinition) -> int:
        limit = self._records.config.check_output_max_size
        return min(definition.output_max_size or limit, limit)

    def set_output(self, check: LocalCheck, output: str) -> None:
        """Give a check the output of a run, and keep its status."""
        limit = self.output_bytes_max(check.definition) + _WORDS_BYTES_MAX
        self.set_state(check, check.status, capped(output, limit))

    def set_state(self, check: LocalCheck, status: str, output: str) -> None:
        """Set a check's status and output. Syncs of output-only changes are rate limited."""
        if self._records.config.discard_check_output:
            output = ""
        output_only = check.status == status
        # Log each change of status, and also a failing first result. A new check starts as
        # critical, so that failure would otherwise go unlogged.
        if not output_only or (status != PASSING and not check.has_result):
            _log_status(check, status, output)
        check.has_result = True
        if output_only and check.output == output:
            return
        now = self._records.clock.monotonic()
        check.set_state(status, output, now)
        self.states.note(check.check_id, is_urgent=not output_only)
        if output_only and check.check_id not in self._records.unsynced.checks:
            if check.output_timer is not None:
                return
            # Rate-limit the writes of changed output. The jitter keeps agents from all writing at
            # once after an incident has changed their checks together.
            interval_s = self._records.config.check_update_interval_ns / SECOND
            paid_s = interval_s * self.rng.uniform(0.5, 1.5)
            check.outputs_written_by = max(check.outputs_written_by, now) + paid_s
            if (delay_s := check.outputs_written_by - now - OUTPUT_BURST * interval_s) > 0:
                check.output_timer = self._records.clock.call_later(
                    delay_s, lambda: self._records.unsynced.add_check(check)
                )
                return
        self._records.unsynced.add_check(check)
        self._records.changed("checks", check.service_id)


def _log_status(check: LocalCheck, status: str, output: str) -> None:
    is_expected = status == PASSING or is_restart_id(check.check_id)
    logger.log(
        logging.INFO if is_expected else logging.WARNING,
        'Check is now %s: check=%s output="%s"',
        status,
        check.check_id,
        shortened(output.strip()),
    )


def capped(output: str, limit: int) -> str:
    """Return the output with secrets in URLs hidden, and cut at `limit` bytes with a note."""
    size = len(output.encode("utf-8", "replace"))
    # A URL may span the cut. An output that UTF-8 cannot encode would keep the status from syncing.
    redacted = redact_urls(escape_bytes(output[: limit + _URL_CHARACTERS]))
    if size <= limit:
        return redacted
    beginning = redacted.encode()[:limit].decode("utf-8", "ignore")
    return f"{beginning} ... (captured {limit} of {size} bytes)"


def close_runner(check: LocalCheck) -> None:
    if isinstance(check.runner, IsolatedRunner):
        check.runner.close()

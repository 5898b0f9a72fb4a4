"""Anti-entropy: keeps the catalog equal to this agent's services and checks.

The agent owns its services, and the catalog on the servers has only a copy. The copy can go wrong:
a write is lost, a snapshot is restored, another client changes it. Two kinds of sync repair it:

* A *partial* sync runs right after a local change, and writes the records marked as unsynced. A
  record that changes again during the write keeps its mark.
* A *full* sync runs at intervals. It reads this node's records from the catalog, and writes or
  removes what differs. It leaves alone the gossip check, the servers' own service, the effects of
  drains and weights, and the tags of a service with EnableTagOverride.

Both hold one lock, so that a comparison never sees half of our own write.

After a reboot or a partition, the catalog may show failed checks as passing. Until they are
written, a gossip tag keeps the leader from marking this node healthy again. A check that was taken
over from Consul starts with its state in the catalog, so that its service stays healthy.

With access control on, each record is written with its own token, and the node with the agent
token. A record is *blocked* if the servers deny it or are too old for one of its fields. It does
not hold up other records, and a later full sync tries it again. A denied removal or critical check
is written with the agent token instead, so that a dead instance leaves discovery even after its
token was deleted.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Protocol

from msgspec.structs import asdict, replace

from registry.acl.denials import explained
from registry.agent.local.group_lock import GroupLock
from registry.agent.local.state import LocalState
from registry.agent.protocols import Backend
from registry.agent.records import LocalCheck, LocalService
from registry.api_objects.diagnostics import BlockedKind, BlockedRecord, Cause
from registry.calls.syncs import BLOCKED_MAX, TEXT_MAX, OwnRecords
from registry.config.values import AgentConfig
from registry.errors import (
    NoLeader,
    OutcomeUnknown,
    PermissionDenied,
    RegistryError,
    Rejected,
    ServerTooOld,
    TokenNotFound,
    Unavailable,
)
from registry.runtime.backoff import Backoff, retry_pause_s
from registry.state.base import Command, Query, ReadOptions, ReadResult, Refused, WriteOrigin
from registry.state.catalog.commands import Deregister, FailCheck, Register
from registry.state.catalog.health import NodeChecks
from registry.state.catalog.queries import NodeServices
from registry.values.catalog import (
    CRITICAL,
    SERF_CHECK_ID,
    SERVERS_SERVICE_ID,
    Check,
    Node,
    Service,
    Weights,
    fold,
)
from registry.values.definitions import CheckDefinition, ServiceDefinition
from registry.values.sizes.limits import LIST
from registry.values.steering import as_registered, is_drain
from registry.values.telemetry.log_fields import LogFields
from registry.values.telemetry.publisher import Publisher
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent")


CatalogWrite = Callable[[], Awaitable[None]]

#: Time from a denial to the next full sync, doubled while denials continue. It starts short because
#: tokens are often created a moment after the agent has started.
AFTER_DENIAL = Backoff(1.0, 30.0)
#: A write with an unknown outcome may take effect late, as when a frozen server wakes, and undo
#: newer writes. To repair this, `RECHECKS` extra full syncs follow at a shorter interval.
RECHECKS, RECHECK_INTERVAL_S = 10, 5.0
#: Shortest time between the starts of two full syncs, unless a sync is requested at once.
FULL_SYNC_GAP_S = 1.0
#: In pools with more nodes than this, full syncs become less frequent.
UNSCALED_NODES = 128
#: Limit of concurrent writes: enough to share the servers' group commits, few enough not to crowd
#: out other writers when an agent with thousands of services starts.
WRITES_AT_ONCE = 16
#: How long `flush` waits for the catalog during a known outage. It is also the lower bound of the
#: wait for a TTL heartbeat, which is otherwise a quarter of the TTL.
FLUSH_S_MIN = 1.0
#: How long `stop` waits for the writes in flight before it cancels them.
STOP_WAIT_S = 2.0

STOPPED = "the agent is leaving the cluster"


def scale_factor(nodes: int) -> int:
    """Return how many times longer the interval is in a pool of this size.

    It is 1 up to `UNSCALED_NODES`, and one more for each doubling after that.
    """
    if nodes <= UNSCALED_NODES:
        return 1
    return math.ceil(math.log2(nodes) - math.log2(UNSCALED_NODES)) + 1


class SyncStep(Protocol):
    """Work that a feature adds to each full sync. Raising `Unavailable` fails the sync."""

    async def before_sync(self) -> None:
        """Runs before the comparison with the catalog."""

    async def after_sync(self) -> None:
        """Runs after the local records were written to the catalog."""


class AntiEntropy:
    """Keeps the catalog equal to the local state.

    Args:
        local: services and checks of this node; it wakes this object after each change.
        backend: reads and writes the catalog.
        cluster_size: returns the current number of nodes in the pool.
        announce: tells the leader whether the catalog may show failed checks as healthy.
        steps: what features add to each full sync.
        own_records: asks the leader which records this agent has written; needs no token.

    Use: `await run()` in a task. `sync_changes` may be awaited from anywhere.
    """

    def __init__(
        self,
        local: LocalState,
        backend: Backend,
        node_id: str,
        *,
        cluster_size: Callable[[], int],
        steps: Sequence[SyncStep],
        announce: Callable[[bool], None],
        has_caught_up: asyncio.Event,
        own_records: Callable[[], Awaitable[OwnRecords]],
    ) -> None:
        self._local = local
        self._backend = backend
        self._node = node_registration(local.config, node_id)
        self._cluster_size = cluster_size
        self._steps = steps
        self._clock = local.clock
        self._rng = local.rng
        self._wakeup = local.unsynced.sync_wanted
        self._syncing = GroupLock()
        self._is_stopped = False
        self._in_flight: set[asyncio.Timeout] = set()
        self._synced_version = (
            -1
        )  # `local.unsynced.version` at the start of the last successful sync
        self._node_in_sync = False
        self._full_began = -math.inf
        self._full_due = self._clock.monotonic()
        self._flushing = 0  # callers that wait in `flush`
        #: Publishes the service name of each write during a `flush`, or "" if it is unknown.
        self.flushed = Publisher[str]()
        #: Publishes when `run` fails although the catalog was outdated already.
        self.keeps_failing = Publisher[None]()
        self._failures = 0
        self._logged_failure = ""
        self.is_outage = False  # whether the last sync has found no leader
        self._unanswered = 0  # number of syncs that no server has answered
        #: The records that servers have denied since the last full sync began, by kind and id.
        self._denied: dict[tuple[str, str], BlockedRecord] = {}
        #: The first few entries of `_denied` at the end of the last sync.
        self._last_denied: tuple[BlockedRecord, ...] = ()
        self._faulty_files: tuple[BlockedRecord, ...] = ()
        #: The denied records and faulty files that are reported to the leader.
        self.blocked: tuple[BlockedRecord, ...] = ()
        self.failed_watches: tuple[str, ...] = ()
        self.pending_restart: tuple[str, ...] = ()
        self.blocked_changed = asyncio.Event()
        self._own_records = own_records
        #: One event for each caller of `next_full`. It is set when that caller's full sync has
        #: ended.
        self._next_full: list[asyncio.Event] = []
        self._denied_syncs = 0  # full syncs in a row that followed a denial
        self._rechecks = 0  # extra full syncs still to run; see `RECHECKS`
        self._announce = announce
        self._is_outdated = False
        #: Set once the catalog can be trusted about this node's checks. Right after a restart, it
        #: may still show checks as passing whose state the agent has lost.
        self.has_caught_up = has_caught_up

    def begin(self) -> None:
        """If the restart has lost check states, set the gossip tag that marks this node outdated.

        Call this after `local.start`, and before gossip runs.
        """
        self._set_outdated(self._local.has_lost_states)

    async def stop(self, wait_s: float = STOP_WAIT_S) -> None:
        """Stop syncing. Call it before a leave, or a later write would register the node again."""
        self._is_stopped = True
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s), self._syncing:
                return
        for write in self._in_flight:
            write.reschedule(0)

    def _set_outdated(self, is_outdated: bool) -> None:
        # Leave the gossip tag alone after `stop`: changing it would undo the agent's leave.
        if is_outdated != self._is_outdated and not self._is_stopped:
            self._is_outdated = is_outdated
            self._announce(is_outdated)
        if not is_outdated:
            self.has_caught_up.set()

    # Requesting a sync

    def trigger_full(self) -> None:
        """Run a full sync now, for example because a server was found."""
        self._failures = 0
        self._sync_fully_by(self._clock.monotonic())

    def _trigger_full_soon(self) -> None:
        """Run a full sync, at the earliest `FULL_SYNC_GAP_S` after the start of the last one."""
        self._sync_fully_by(self._full_began + FULL_SYNC_GAP_S)

    async def next_full(self, *, at_once: bool) -> None:
        """Request a full sync, and wait until it has written all that the servers accept."""
        self._next_full.append(ended := asyncio.Event())
        self._failures = 0
        self._sync_fully_by(self._full_began + (0 if at_once else FULL_SYNC_GAP_S))
        await ended.wait()

    def files_edited(self) -> None:
        """Start a full sync if a changed service has EnableTagOverride.

        Such a service takes its tags from the catalog, and only a full sync reads them.
        """
        unsynced = self._local.unsynced.services.values()
        if any(each.definition.enable_tag_override for each in unsynced):
            self.trigger_full()

    def _sync_fully_by(self, due: float) -> None:
        self._full_due = min(self._full_due, due)
        self._wakeup.set()

    def reconfigure(self, config: AgentConfig) -> None:
        """Apply reloaded settings, which may change the metadata of the node."""
        node = node_registration(config, self._node.id)
        if node != self._node:
            self._node = node
            self._node_in_sync = False
        self.trigger_full()

    # Running

    async def run(self) -> None:
        """Sync after changes and at intervals until cancelled."""
        while True:
            try:
                await self._sync_due()
                self._failures = 0
                self._logged_failure = ""
                self.is_outage = False
                self._set_outdated(False)
            except RegistryError as error:
                self._failures += 1
                self._note_failure(error)
                is_outage = isinstance(error, Unavailable)
                is_outdated = self._is_outdated or self._has_bad_news()
                # Mark the node as outdated in gossip only during an outage. After a permanent error
                # the mark would never be cleared, and the node would stay unhealthy.
                self._set_outdated(is_outage and is_outdated)
                await self._back_off(is_outage=is_outage)
                continue
            await self._wakeup.wait(max(0.0, self._full_due - self._clock.monotonic()))

    def task_failed(self, error: Exception) -> None:
        """Let the next `run` sync fully, and tell the leader if the catalog lacks bad news."""
        self.trigger_full()
        if self._is_outdated and not self._is_stopped:
            self.keeps_failing.publish(None)
        self._set_outdated(self._is_outdated or self._has_bad_news())

    def _has_bad_news(self) -> bool:
        checks = self._local.unsynced.checks.values()
        return bool(self._local.unsynced.removed_services) or any(
            it.status == CRITICAL for it in checks
        )

    async def _sync_due(self) -> None:
        now = self._clock.monotonic()
        if now >= self._full_due:
            interval = self._local.config.ae_interval_ns / SECOND
            if self._rechecks:
                interval = min(interval, RECHECK_INTERVAL_S)
            interval *= scale_factor(self._cluster_size())
            # Set the due time first, so that a request for another full sync during this one is
            # kept.
            self._full_began, self._full_due = now, now + interval * self._rng.uniform(1.0, 2.0)
            waiting = len(self._next_full)
            try:
                await self.sync_full()
                self._rechecks = max(0, self._rechecks - 1)
            except RegistryError as error:
                self._full_due = now
                if isinstance(error, Unavailable):
                    waiting = 0
                raise
            finally:
                for _ in range(waiting):
                    self._next_full.pop(0).set()
        else:
            await self.sync_changes()

    async def _back_off(self, *, is_outage: bool) -> None:
        """Wait before the next attempt. `trigger_full` ends the wait, other changes do not."""
        pause_s = retry_pause_s(self._failures, self._rng, is_outage=is_outage)
        until = self._clock.monotonic() + pause_s
        while self._failures and (left := until - self._clock.monotonic()) > 0:
            await self._wakeup.wait(left)

    # Syncing

    async def flush(self, *checks: CheckDefinition) -> None:
        """Write local changes to the catalog now. A failure is only logged, because `run` retries.

        `checks` are the checks that the caller sends heartbeats for. The wait is cut short so that
        their TTLs do not expire while the caller is blocked.
        """
        share = 0 if self._logged_failure else 0.25
        limits_s = (
            max(FLUSH_S_MIN, each.ttl_ns / SECOND * share) for each in checks if each.ttl_ns
        )
        without_ttl_s = FLUSH_S_MIN if self.is_outage else None
        self._flushing += 1
        try:
            async with asyncio.timeout(min(limits_s, default=without_ttl_s)):
                await self.sync_changes(self._local.unsynced.version)
        except TimeoutError:
            self._trigger_full_soon()  # the outcome of a write may be unknown
        except RegistryError as error:
            self._note_failure(error)
        finally:
            self._flushing -= 1

    def _note_failure(self, error: RegistryError) -> None:
        """Log each reason once, until a sync succeeds."""
        self.is_outage = isinstance(error, NoLeader | OutcomeUnknown)
        self._unanswered += isinstance(error, Unavailable)
        if self._logged_failure != str(error):
            self._logged_failure = str(error)
            logger.warning("failed to sync, will try again: error=%s", error)

    async def sync_changes(self, version: int | None = None) -> None:
        """Write all unsynced records. Raises the first `RegistryError` after trying the others.

        Does nothing if another sync has already written this `version` of the local state, so
        concurrent callers share one sync. If that sync reaches no server, they all give up instead
        of each waiting for the servers in turn.

        An error can mean that the catalog differs from what we assume, for example because another
        client removed the service of a check. The next full sync therefore runs at once.
        """
        unanswered = self._unanswered
        async with self._syncing.unless(
            lambda: version is not None and version <= self._synced_version
        ):
            if self._is_stopped or (version is not None and self._unanswered != unanswered):
                return
            try:
                if version is None or version > self._synced_version:
                    await self._write_marked()
                    self._publish_blocked()
            except RegistryError:
                self._sync_fully_by(self._clock.monotonic())
                raise

    async def sync_full(self) -> None:
        """Compare with the catalog, then write the differences. Raises `RegistryError`."""
        async with self._syncing:
            if self._is_stopped:
                return
            self._denied_syncs = self._denied_syncs + 1 if self._denied else 0
            self._denied.clear()
            for step in self._steps:
                with self._unless_denied("node", self._node.node):
                    await step.before_sync()
            if self._local.config.acl.enabled:
                with suppress(Rejected):
                    self._mark_leftovers(await self._own_records())
            await self._compare()
            await self._write_marked()
            for step in self._steps:
                with self._unless_denied("node", self._node.node):
                    await step.after_sync()
            self._publish_blocked()

    @contextmanager
    def _unless_denied(self, kind: BlockedKind, name: str) -> Iterator[None]:
        """Catch a refusal by the servers. A later full sync retries the record."""
        try:
            yield
        except PermissionDenied as denied:
            cause: Cause = "unknown-token" if isinstance(denied, TokenNotFound) else "denied"
            self._log_blocked(kind, name, "ACLs", accessor=denied.accessor, error=explained(denied))
            # Leave the error's text out of the report to the leader. It may contain names that the
            # report's readers are not allowed to see.
            self._retry_later(kind, name, cause)
        except ServerTooOld as error:
            self._log_blocked(kind, name, "an older server", error=error)
            self._retry_later(kind, name, "old-server", str(error))
        except Rejected as error:
            self._log_blocked(kind, name, "the catalog", error=error)
            self._retry_later(kind, name, "rejected", str(error))
            if not self._denied_syncs:  # another client may have removed the service of a check
                self._sync_fully_by(self._clock.monotonic())

    def _log_blocked(self, kind: BlockedKind, name: str, cause: str, **fields: object) -> None:
        if (kind, name) not in self._denied:
            logger.warning("sync blocked by %s: %s=%s %s", cause, kind, name, LogFields(fields))

    def _retry_later(self, kind: BlockedKind, name: str, cause: Cause, error: str = "") -> None:
        service = ""
        shown = name
        if kind == "check" and (check := self._local.checks.get(name)):
            service = check.service_name
        elif kind == "service" and (found := self._local.services.get(name)):
            service = found.definition.name
        elif kind != "node":
            # Hide the id of a removed record: without its service's name, we cannot tell which
            # tokens may see it.
            shown = "(removed)"
        self._denied[kind, name] = BlockedRecord(
            "", kind, shown[:TEXT_MAX], service[:TEXT_MAX], cause, error[:TEXT_MAX]
        )
        self._sync_fully_by(self._clock.monotonic() + AFTER_DENIAL.pause_s(self._denied_syncs))

    def _publish_blocked(self) -> None:
        self._last_denied = tuple(self._denied[key] for key in sorted(self._denied)[:BLOCKED_MAX])
        self.report_files(self._faulty_files)

    def report_files(self, faulty: tuple[BlockedRecord, ...]) -> None:
        """Report these files to the leader. They share the report's room with denied records."""
        self._faulty_files = faulty
        denied = self._last_denied[: max(BLOCKED_MAX - len(faulty), BLOCKED_MAX // 2)]
        blocked = (*denied, *faulty)[:BLOCKED_MAX]
        if blocked != self.blocked:
            self.blocked = blocked
            self.blocked_changed.set()

    def report_failed_watches(self, places: tuple[str, ...]) -> None:
        if places != self.failed_watches:
            self.failed_watches = places
            self.blocked_changed.set()

    def report_pending_restart(self, names: tuple[str, ...]) -> None:
        if names != self.pending_restart:
            self.pending_restart = names
            self.blocked_changed.set()

    def _mark_leftovers(self, remote: OwnRecords) -> None:
        """Mark for removal the catalog records that this agent wrote, but no longer has.

        `remote` lists them even if the agent token cannot read them. Unreadable records that other
        clients wrote stay in the catalog, as in Consul.
        """
        for check_id, service_id in remote.checks.items():
            if service_id == SERVERS_SERVICE_ID:
                continue
            if service_id and service_id not in self._local.services:
                self._local.unsynced.removed_services.setdefault(service_id, "")
            if check_id not in self._local.checks:
                self._local.unsynced.removed_checks[check_id] = service_id

    async def _compare(self) -> None:
        options = ReadOptions(datacenter=self._node.datacenter)
        known, checks = None, []  # if the read is denied, everything is written again
        with self._unless_denied("node", self._node.node):
            known = (await self._read(NodeServices(node=self._node.node), options)).value
            if self._is_outdated and not self.has_caught_up.is_set():
                # Compare the checks in a later sync. A server that has just restarted holds back
                # reads of checks until this sync ends, so reading now would wait for itself.
                self._trigger_full_soon()
            else:
                query = NodeChecks(node=self._node.node)
                checks = (await self._read(query, options)).value
        # No `await` from here to the end, so local changes cannot interleave.
        self._node_in_sync = known is not None and _same_node(self._node, known.node)
        services = known.services if known else ()
        self._compare_services({each.id: as_registered(each) for each in services})
        self._compare_checks({check.check_id: check for check in checks if not is_drain(check)})

    def _compare_services(self, remote: Mapping[str, Service]) -> None:
        for service_id, service in self._local.services.items():
            there = remote.get(service_id)
            if there is not None and service.definition.enable_tag_override:
                self._local.override_tags(service, there.tags or ())
            if there is None or _plain_service(catalog_service(service)) != _plain_service(there):
                self._local.unsynced.services[service_id] = service
        for service_id in sorted(remote.keys() - self._local.services.keys()):
            if service_id != SERVERS_SERVICE_ID:
                self._local.unsynced.removed_services.setdefault(service_id, "")

    def _compare_checks(self, remote: Mapping[str, Check]) -> None:
        for check_id, check in self._local.checks.items():
            there = remote.get(check_id)
            if there is None or not _same_check(check, there):
                self._local.unsynced.add_check(check)
        for check_id in sorted(remote.keys() - self._local.checks.keys()):
            there = remote[check_id]
            if check_id != SERF_CHECK_ID and there.service_id != SERVERS_SERVICE_ID:
                self._local.unsynced.removed_checks[check_id] = there.service_id

    async def _write_marked(self) -> None:
        if self._local.runs.needs_catalog_states:
            await self._adopt_states()
        version = self._local.unsynced.version
        if self._local.unsynced.removed_services or self._local.unsynced.removed_checks:
            await self._write_all(self._removals())
        if not self._local.unsynced.removed_services and not self._local.unsynced.removed_checks:
            self._local.unsynced.removal_tokens.clear()
            self._local.unsynced.removal_origins.clear()
        if not self._node_in_sync:
            # Write the node first, so that the other writes can omit it and run concurrently.
            await self._register_node()
        await self._write_all(self._registrations())
        self._synced_version = version

    async def _adopt_states(self) -> None:
        checks = []
        options = ReadOptions(datacenter=self._node.datacenter)
        with self._unless_denied("node", self._node.node):
            checks = (await self._read(NodeChecks(node=self._node.node), options)).value
        self._local.runs.adopt_states({check.check_id: check for check in checks})

    def _removals(self) -> list[CatalogWrite]:
        """Return removals, services first: removing a service in the catalog removes its checks."""
        services = set(self._local.unsynced.removed_services)
        alone = [
            check_id
            for check_id, service_id in self._local.unsynced.removed_checks.items()
            if service_id not in services
        ]
        return [
            *(partial(self._remove_service, service_id) for service_id in sorted(services)),
            *(partial(self._remove_check, check_id) for check_id in alone),
        ]

    async def _remove_service(self, service_id: str) -> None:
        await self._remove(
            "service", service_id, Deregister(node=self._node.node, service_id=service_id)
        )
        if service := self._local.services.get(service_id):
            # The service was registered again while it was being removed.
            self._local.unsynced.services[service_id] = service
            for check in self._local.checks_of(service_id):
                self._local.unsynced.add_check(check)
        self._local.unsynced.removed_services.pop(service_id, None)
        for check_id, owner in list(self._local.unsynced.removed_checks.items()):
            if owner == service_id:
                del self._local.unsynced.removed_checks[check_id]
                self._denied.pop(("check", check_id), None)

    async def _remove_check(self, check_id: str) -> None:
        await self._remove("check", check_id, Deregister(node=self._node.node, check_id=check_id))
        if check := self._local.checks.get(check_id):
            self._local.unsynced.add_check(check)
        self._local.unsynced.removed_checks.pop(check_id, None)

    async def _remove(self, kind: BlockedKind, name: str, command: Deregister) -> None:
        """Remove a record from the catalog. If denied, a full sync retries with the agent token."""
        self._denied.pop((kind, name), None)
        command = replace(command, origin=self._local.unsynced.removal_origins.get((kind, name)))
        with self._unless_denied(kind, name):
            try:
                await self._write_removal(
                    command, self._local.unsynced.removal_tokens.get((kind, name))
                )
            except PermissionDenied:
                raise
            except Rejected as error:
                if not self._local.config.acl.enabled:
                    raise
                # Do not retry: for a token without node:write, removing a missing record always
                # fails.
                logger.info("the catalog rejected a removal: %s=%s error=%s", kind, name, error)
            else:
                logger.info("Deregistered %s: %s=%s", kind, kind, name)

    async def _write_removal(self, command: Deregister, token: str | None) -> None:
        try:
            await self._write(command, token)
        except PermissionDenied:
            if token is None or fold(command.service_id) in ("", SERVERS_SERVICE_ID):
                raise
            await self._write(command)

    async def _register_node(self) -> None:
        node = self._node
        with self._unless_denied("node", node.node):
            await self._write(node)
            logger.info("Synced node info")
        self._node_in_sync = node == self._node

    def _registrations(self) -> list[CatalogWrite]:
        services = self._local.unsynced.services
        marked: dict[str, list[LocalCheck]] = {service_id: [] for service_id in services}
        for check in self._local.unsynced.checks.values():
            marked.setdefault(check.service_id, []).append(check)
        return [
            *(partial(self._register, None, [check]) for check in marked.pop("", ())),
            *(
                partial(self._register, services.get(key), checks)
                for key, checks in marked.items()
                if not _is_undecided(checks)
            ),
        ]

    async def _register(self, service: LocalService | None, checks: list[LocalCheck]) -> None:
        """Register a service and its checks in one write, so that readers never see only a part."""
        record = catalog_service(service) if service else None
        sent = tuple(catalog_check(check, self._node.node) for check in checks)
        command = replace(self._node, service=record, checks=sent, skip_node_update=True)
        if service is not None:
            service_id = service.definition.id
            command = replace(command, origin=service.origin)
            with self._unless_denied("service", service_id):
                await self._write_checks(command, self._local.token_of(service))
                self._denied.pop(("service", service_id), None)
                level = logging.DEBUG if service.is_repeated else logging.INFO
                logger.log(level, "Synced service: service=%s", service_id)
                service.is_repeated = False
            if checks and ("service", service_id) in self._denied:
                # Still write the checks: the catalog may have an earlier version of the service.
                await self._register_checks(replace(command, service=None), checks)
            service.origin = None
            if self._local.unsynced.services.get(service_id) is service:
                del self._local.unsynced.services[service_id]
        else:
            await self._register_checks(command, checks)
        for check, written in zip(checks, sent, strict=True):
            check.origin = None
            is_current = self._local.unsynced.checks.get(check.check_id) is check
            if is_current and _same_check(check, written):
                del self._local.unsynced.checks[check.check_id]

    async def _register_checks(self, command: Register, checks: list[LocalCheck]) -> None:
        """Write checks of one service or of the node, with one write for each token and author."""
        service_id = checks[0].service_id
        owner = self._local.services.get(service_id)
        by_sender: dict[tuple[str | None, WriteOrigin | None], list[Check]] = {}
        for check, record in zip(checks, command.checks, strict=True):
            token = self._local.token_of(check) or (owner.definition.token if owner else None)
            by_sender.setdefault((token, check.origin), []).append(record)
        for (token, origin), records in by_sender.items():
            part = replace(command, checks=tuple(records), origin=origin)
            with self._unless_denied("check", records[0].check_id):
                try:
                    await self._write_checks(part, token)
                except Rejected:
                    await self._report_failed(records)
                    # Ignore the error if the service itself was refused: its checks then fail too.
                    if ("service", service_id) not in self._denied:
                        raise

    async def _report_failed(self, checks: Sequence[Check]) -> None:
        """Mark critical checks as failed in the catalog after their normal write was refused.

        The check's token or a long text may have caused the refusal, so this uses the agent token
        and shortens the texts.
        """
        for each in checks:
            if each.status == CRITICAL:
                texts = {key: getattr(each, key)[:TEXT_MAX] for key in ("name", "notes", "output")}
                check = replace(each, service_tags=None, **texts)
                with suppress(Rejected):
                    await self._write(FailCheck(node=self._node.node, check=check))

    async def _write_checks(self, command: Register, token: str | None) -> None:
        # The catalog copies the service's tags into each check itself.
        checks = tuple(replace(check, service_tags=None) for check in command.checks)
        for start in range(0, len(checks) or 1, LIST.maximum):
            await self._write(replace(command, checks=checks[start : start + LIST.maximum]), token)
        for check in command.checks:
            self._denied.pop(("check", check.check_id), None)
            logger.debug("Synced check: check=%s", check.check_id)

    async def _read[T](self, query: Query[T], options: ReadOptions) -> ReadResult[T]:
        return await self._backend.read(query, options, self._local.tokens.agent)

    async def _write(self, command: Command, token: str | None = None) -> None:
        """Write with the `token` of a service or check. None stands for the agent token."""
        tokens = self._local.tokens
        token = tokens.agent if token is None else tokens.for_sync(token)
        if self._is_stopped:
            raise Unavailable(STOPPED)
        command = replace(command, origin=command.origin or WriteOrigin(agent=self._node.node))
        try:
            async with asyncio.timeout(None) as write:
                self._in_flight.add(write)
                result = await self._backend.write(command, token)
        except OutcomeUnknown, asyncio.CancelledError:
            self._rechecks = RECHECKS
            raise
        except TimeoutError as error:
            if write.expired():
                raise Unavailable(STOPPED) from error
            raise
        finally:
            self._in_flight.discard(write)
        if isinstance(result, Refused):
            raise Rejected(result.reason)
        if self._flushing:
            self.flushed.publish(_service_name(command, self._local))

    async def _write_all(self, writes: Sequence[CatalogWrite]) -> None:
        """Run all writes, some of them concurrently. Raises the first error after all have run."""
        remaining = iter(writes)
        errors: list[RegistryError] = []

        async def work() -> None:
            for write in remaining:
                try:
                    await write()
                except RegistryError as error:
                    errors.append(error)

        if len(writes) <= 1:  # the usual case needs no task
            await work()
        else:
            async with asyncio.TaskGroup() as group:
                for _ in writes[:WRITES_AT_ONCE]:
                    group.create_task(work())
        if errors:
            raise errors[0]


def _service_name(command: Command, local: LocalState) -> str:
    """Return the name of the service that a write changes, or "" if it may affect any service."""
    match command:
        case Register(service=Service() as service):
            return service.name
        case Register(checks=[check, *_]):
            return check.service_name
        case Deregister() if command.service_id:
            return local.unsynced.removed_services.get(command.service_id, "")
        case Deregister():
            owner = local.services.get(local.unsynced.removed_checks.get(command.check_id, ""))
            return owner.definition.name if owner else ""
    return ""


def _is_undecided(checks: Sequence[LocalCheck]) -> bool:
    """Whether a service would be written as critical only because a check has no result yet."""
    critical = [check for check in checks if check.status == CRITICAL]
    return bool(critical) and all(check.awaits_state for check in critical)


# Conversion of local records to catalog records


def node_registration(config: AgentConfig, node_id: str) -> Register:
    """Return the command that writes the record of this node."""
    return Register(
        node=config.node_name,
        id=node_id,
        address=config.advertise_addr,
        datacenter=config.datacenter,
        tagged_addresses=dict(sorted(config.tagged_addresses.items())),
        node_meta=config.own_node_meta,
        locality=config.locality or None,
    )


def _same_node(ours: Register, theirs: Node) -> bool:
    known = theirs.id, theirs.address, theirs.tagged_addresses or {}, theirs.meta, theirs.locality
    return known == (ours.id, ours.address, ours.tagged_addresses, ours.node_meta, ours.locality)


#: The fields that a service definition shares with the catalog's `Service`, each with its default
#: in the definition.
_SHARED_DEFAULTS = {
    name: default
    for name, default in asdict(ServiceDefinition(name="")).items()
    if name in Service.__struct_fields__
}
_OPTIONAL_FIELDS = tuple(name for name, default in asdict(Service()).items() if default is None)


def catalog_service(service: LocalService) -> Service:
    """Convert a local service to its catalog record."""
    given: dict[str, Any] = {"weights": Weights()}
    for name, default in _SHARED_DEFAULTS.items():
        if (value := getattr(service.definition, name)) != default:
            given[name] = value
    return Service(**given)


def catalog_check(check: LocalCheck, node: str) -> Check:
    return Check(
        check_id=check.check_id,
        name=check.name,
        node=node,
        status=check.status,
        notes=check.definition.notes,
        output=check.output,
        service_id=check.service_id,
        service_name=check.service_name,
        service_tags=check.service_tags or None,
        type=check.type_name,
    )


def _plain_service(service: Service) -> Service:
    """Normalize a service for comparison: drop empty values and what the catalog adds."""
    empty: dict[str, Any] = {
        name: None for name in _OPTIONAL_FIELDS if getattr(service, name) in ((), {})
    }
    return replace(service, node="", create_index=0, modify_index=0, **empty)


def _same_check(ours: LocalCheck, theirs: Check) -> bool:
    """Whether a local check equals its record in the catalog.

    Ignores the service's name and tags, which the catalog fills in itself. Also ignores the output
    while a rate limit delays writing it.
    """
    output = theirs.output if ours.output_timer is not None else ours.output
    return (
        ours.check_id, ours.name, ours.status, ours.definition.notes,
        output, ours.service_id, ours.type_name,
    ) == (
        theirs.check_id, theirs.name, theirs.status, theirs.notes,
        theirs.output, theirs.service_id, theirs.type,
    )  # fmt: skip

"""Anti-entropy: keeps the catalog equal to this agent's services and checks.

There are two kinds of sync. A *partial* sync runs at once after a change and writes the records
that are marked as unsynced. A *full* sync runs at intervals: it reads this node's records from the
catalog, marks those that differ, and writes them. It repairs what other writers changed. Both run
under one lock, so that a comparison never sees half of our own write.

For a service with EnableTagOverride the tags in the catalog win. Records that only the catalog has
are removed, except the gossip check and the servers' own service, which the leader maintains.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from msgspec.structs import replace

from registry.agent.catalog_forms import catalog_check, catalog_service, same_check, same_service
from registry.agent.clock import Clock, LoopClock, Wakeup
from registry.agent.facade import Backend
from registry.agent.local.records import LocalCheck, LocalService
from registry.agent.local.state import LocalState
from registry.agent.operator_orders import Orders
from registry.agent.services import SERF_CHECK_ID, SERVERS_SERVICE_ID
from registry.errors import RegistryError, Rejected
from registry.state.base import Command, ReadOptions, Refused
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.health import NodeChecks
from registry.state.catalog.queries import NodeServices, NodeServicesResult
from registry.values.catalog import Check, Node, Service

logger = logging.getLogger("registry.agent")

CatalogWrite = Callable[[], Awaitable[None]]

INTERVAL_S = 60.0
#: Pause after a failed sync, doubled with each further failure. It starts short because the usual
#: failure is an election, which is over in a second. It ends long because a thousand agents must
#: not add load to an outage.
RETRY_S, RETRY_S_MAX = 0.25, 15.0
#: Shortest time between two full syncs if a hint requested the second one.
HINT_INTERVAL_S = 1.0
#: The interval grows in pools with more nodes than this.
UNSCALED_NODES = 128
#: Limit of concurrent writes: enough to share the servers' group commits, few enough not to crowd
#: out other writers when an agent with thousands of services starts.
WRITES_AT_ONCE = 16


@dataclass(frozen=True, slots=True)
class NodeFacts:
    """The record of this node that the catalog should have."""

    name: str
    id: str
    address: str
    datacenter: str
    tagged_addresses: Mapping[str, str] = field(default_factory=dict)
    meta: Mapping[str, str] = field(default_factory=dict)


def scale_factor(nodes: int) -> int:
    """Return how many times longer the interval is in a pool of this size.

    It is 1 up to `UNSCALED_NODES`, and one more for each doubling after that.
    """
    if nodes <= UNSCALED_NODES:
        return 1
    return math.ceil(math.log2(nodes) - math.log2(UNSCALED_NODES)) + 1


class AntiEntropy:
    """Keeps the catalog equal to the local state.

    Args:
        local: services and checks of this node; it wakes this object after each change.
        backend: reads and writes the catalog.
        facts: this node's own record; `set_facts` replaces it when a reload changes the metadata.
        interval_s: seconds between full syncs, before scaling.
        cluster_size: returns the current number of nodes in the pool.
        orders: requests that operators made for this agent on other agents.

    Use: `await run()` in a task. `sync_changes` may be awaited from anywhere.
    """

    def __init__(
        self,
        local: LocalState,
        backend: Backend,
        facts: NodeFacts,
        *,
        interval_s: float = INTERVAL_S,
        cluster_size: Callable[[], int] = lambda: 1,
        orders: Orders | None = None,
        clock: Clock | None = None,
        chance: random.Random | None = None,
    ) -> None:
        self._local = local
        self._marks = local.sync_marks
        self._backend = backend
        self._facts = facts
        self._interval_s = interval_s
        self._cluster_size = cluster_size
        self._orders = orders
        self._full_began = -math.inf
        self._clock = clock or LoopClock()
        self._chance = chance or random.Random()
        self._wakeup = Wakeup(self._clock)
        self._syncing = asyncio.Lock()
        self._node_in_sync = False
        self._full_due = self._clock.monotonic()
        self._failures = 0
        self._marks.attach(self)

    # Requesting a sync

    def wake(self) -> None:
        self._wakeup.set()

    def trigger_full(self) -> None:
        """Run a full sync now, for example because a server was found."""
        self._full_due = self._clock.monotonic()
        self._failures = 0
        self._wakeup.set()

    def trigger_full_soon(self) -> None:
        """Run a full sync soon, because gossip announced an order for this node.

        Any member can send this hint as often as it likes, so a full sync starts at the earliest
        `HINT_INTERVAL_S` after the one before.
        """
        due = max(self._clock.monotonic(), self._full_began + HINT_INTERVAL_S)
        self._full_due = min(self._full_due, due)
        self._wakeup.set()

    def set_facts(self, facts: NodeFacts) -> None:
        if facts != self._facts:
            self._facts = facts
            self._node_in_sync = False
            self._wakeup.set()

    # Running

    async def run(self) -> None:
        """Sync after changes and at intervals until cancelled."""
        while True:
            try:
                await self._sync_due()
                self._failures = 0
            except RegistryError as problem:
                self._failures += 1
                logger.warning("failed to sync, will try again: error=%s", problem)
                await self._back_off()
                continue
            await self._wakeup.wait(self._until_next())

    async def _sync_due(self) -> None:
        now = self._clock.monotonic()
        if now >= self._full_due:
            interval = self._interval_s * scale_factor(self._cluster_size())
            # Set before the sync, so that a request that arrives during it is not lost.
            self._full_began, self._full_due = now, now + interval * self._chance.uniform(1.0, 2.0)
            try:
                await self.sync_full()
            except RegistryError:
                self._full_due = now
                raise
        else:
            self._marks.release_due()
            await self.sync_changes()

    def _until_next(self) -> float:
        due = self._marks.next_due()
        next_due = self._full_due if due is None else min(due, self._full_due)
        return max(0.0, next_due - self._clock.monotonic())

    async def _back_off(self) -> None:
        """Wait before the next attempt. `trigger_full` ends the wait, other changes do not."""
        longest = min(RETRY_S * 2 ** (self._failures - 1), RETRY_S_MAX)
        until = self._clock.monotonic() + longest * self._chance.uniform(1.0, 2.0)
        while self._failures and (left := until - self._clock.monotonic()) > 0:
            await self._wakeup.wait(left)

    # Syncing

    async def sync_changes(self) -> None:
        """Write all marked records. Raises the first `RegistryError` after trying the others.

        An error can mean that the catalog differs from what we assume, for example because another
        client removed the service of a check. The next full sync therefore runs at once.
        """
        async with self._syncing:
            try:
                await self._write_marked()
            except RegistryError:
                self._full_due = self._clock.monotonic()
                self._wakeup.set()
                raise

    async def sync_full(self) -> None:
        """Compare with the catalog, then write the differences. Raises `RegistryError`."""
        async with self._syncing:
            if self._orders is not None:
                await self._orders.execute_all()  # first, so that removed services stay removed
            await self._compare()
            await self._write_marked()
            if self._orders is not None:
                await self._orders.store_sources()

    async def _compare(self) -> None:
        options = ReadOptions(datacenter=self._facts.datacenter)
        known = (await self._backend.read(NodeServices(node=self._facts.name), options)).value
        checks = (await self._backend.read(NodeChecks(node=self._facts.name), options)).value
        # No `await` from here to the end, so local changes cannot interleave.
        self._node_in_sync = known is not None and self._is_same_node(known)
        self._compare_services({} if known is None else {each.id: each for each in known.services})
        self._compare_checks({check.check_id: check for check in checks})

    def _is_same_node(self, known: NodeServicesResult) -> bool:
        node: Node = known.node
        return (node.id, node.address) == (self._facts.id, self._facts.address) and (
            node.tagged_addresses or {},
            node.meta or {},
        ) == (self._facts.tagged_addresses, self._facts.meta)

    def _compare_services(self, remote: Mapping[str, Service]) -> None:
        for service_id, service in self._local.services.items():
            there = remote.get(service_id)
            if there is not None and service.definition.enable_tag_override:
                self._marks.take_tags(service_id, there.tags or ())
            if there is None or not same_service(catalog_service(service), there):
                self._marks.service_differs(service_id)
        for service_id in remote.keys() - self._local.services.keys():
            if service_id != SERVERS_SERVICE_ID:
                self._marks.removed_services.add(service_id)

    def _compare_checks(self, remote: Mapping[str, Check]) -> None:
        for check_id, check in self._local.checks.items():
            there = remote.get(check_id)
            if there is None or not same_check(check, there):
                self._marks.check_differs(check_id)
        for check_id in remote.keys() - self._local.checks.keys():
            there = remote[check_id]
            if check_id != SERF_CHECK_ID and there.service_id != SERVERS_SERVICE_ID:
                self._marks.removed_checks[check_id] = there.service_id

    async def _write_marked(self) -> None:
        await self._write_all(self._removals())
        if not self._node_in_sync:
            # First and alone: the other writes can then skip the node and run concurrently.
            await self._register_node()
        await self._write_all(self._registrations())

    def _removals(self) -> list[CatalogWrite]:
        """Return removals, services first: removing a service in the catalog removes its checks."""
        services = set(self._marks.removed_services)
        alone = [
            check_id
            for check_id, service_id in self._marks.removed_checks.items()
            if service_id not in services
        ]
        return [
            *(partial(self._remove_service, service_id) for service_id in sorted(services)),
            *(partial(self._remove_check, check_id) for check_id in alone),
        ]

    async def _remove_service(self, service_id: str) -> None:
        await self._write(Deregister(node=self._facts.name, service_id=service_id))
        if service_id in self._local.services:
            # The service was registered again while it was being removed.
            self._marks.service_differs(service_id)
            for check in self._local.checks_of(service_id):
                self._marks.check_differs(check.check_id)
        self._marks.removed_services.discard(service_id)
        for check_id, owner in list(self._marks.removed_checks.items()):
            if owner == service_id:
                del self._marks.removed_checks[check_id]
        logger.info("Deregistered service: service=%s", service_id)

    async def _remove_check(self, check_id: str) -> None:
        await self._write(Deregister(node=self._facts.name, check_id=check_id))
        if check_id in self._local.checks:
            self._marks.check_differs(check_id)
        self._marks.removed_checks.pop(check_id, None)
        logger.info("Deregistered check: check=%s", check_id)

    async def _register_node(self) -> None:
        facts = self._facts
        await self._write(self._register())
        self._node_in_sync = facts == self._facts
        logger.info("Synced node info")

    def _registrations(self) -> list[CatalogWrite]:
        marked: dict[str, list[LocalCheck]] = {}
        for check in self._marks.unsynced_checks():
            marked.setdefault(check.service_id, []).append(check)
        writes: list[CatalogWrite] = [
            partial(self._register_together, None, [check]) for check in marked.pop("", ())
        ]
        services = {service.definition.id: service for service in self._marks.unsynced_services()}
        services |= {service_id: self._local.services[service_id] for service_id in marked}
        for service_id, service in services.items():
            writes.append(partial(self._register_together, service, marked.get(service_id, [])))
        return writes

    async def _register_together(
        self, service: LocalService | None, checks: list[LocalCheck]
    ) -> None:
        """Register a service and its checks in one write, so that readers never see only a part."""
        writes_service = service is not None and not service.in_sync
        version = service.version if service is not None else 0
        versions = [(check.check_id, check.version) for check in checks]
        await self._write(
            replace(
                self._register(),
                service=catalog_service(service)
                if service is not None and writes_service
                else None,
                checks=tuple(catalog_check(check, self._facts.name) for check in checks),
                skip_node_update=True,
            )
        )
        if service is not None and writes_service:
            self._marks.service_synced(service.definition.id, version)
            logger.info("Synced service: service=%s", service.definition.id)
        for check_id, check_version in versions:
            self._marks.check_synced(check_id, check_version)
            logger.info("Synced check: check=%s", check_id)

    def _register(self) -> Register:
        facts = self._facts
        return Register(
            node=facts.name,
            id=facts.id,
            address=facts.address,
            datacenter=facts.datacenter,
            tagged_addresses=dict(facts.tagged_addresses),
            node_meta=dict(facts.meta),
        )

    async def _write(self, command: Command) -> None:
        result: Any = await self._backend.write(command)
        if isinstance(result, Refused):
            raise Rejected(result.reason)

    async def _write_all(self, writes: Sequence[CatalogWrite]) -> None:
        """Run all writes, some of them concurrently. Raises the first error after all have run."""
        places = asyncio.Semaphore(WRITES_AT_ONCE)
        problems: list[RegistryError] = []

        async def guarded(write: CatalogWrite) -> None:
            async with places:
                try:
                    await write()
                except RegistryError as problem:
                    problems.append(problem)

        if len(writes) == 1:  # the usual case needs no task
            await writes[0]()
            return
        async with asyncio.TaskGroup() as group:
            for write in writes:
                group.create_task(guarded(write))
        if problems:
            raise problems[0]

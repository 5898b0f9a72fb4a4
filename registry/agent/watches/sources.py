"""The results of a watch: first the current one, then one after each change. No source polls.

Each result has an index. It comes from the catalog, from events (where it can only be compared for
equality), or from a counter for a service of this agent.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from itertools import count
from typing import Any

from msgspec.structs import replace

from registry.agent import reading
from registry.agent.acl.revocation import until_permissions_change
from registry.agent.facade import AgentFacade
from registry.config.definitions import WatchDefinition
from registry.errors import NoPath
from registry.state.base import Query, ReadOptions
from registry.state.catalog.health import ChecksInState, ServiceChecks, ServiceHealth
from registry.state.catalog.queries import ListInstances, ListNodes, ListServices
from registry.state.key_listings import KvList
from registry.state.kv import KvGet
from registry.values.watch_types import event_index

#: Time limit of one blocking read; without a change it is repeated, which costs one message.
WAIT_S = 300.0

Results = AsyncIterator[tuple[int, Any]]

_QUERIES: Mapping[str, Callable[[WatchDefinition], Query]] = {
    "key": lambda watch: KvGet(key=watch.key.encode("utf-8", "surrogateescape")),
    "keyprefix": lambda watch: KvList(prefix=watch.prefix.encode("utf-8", "surrogateescape")),
    "services": lambda watch: ListInstances() if watch.filter else ListServices(),
    "nodes": lambda watch: ListNodes(),
    "service": lambda watch: ServiceHealth(
        name=watch.service, tags=watch.tags or None, passing_only=watch.passing_only
    ),
    "checks": lambda watch: (
        ServiceChecks(name=watch.service)
        if watch.service
        else ChecksInState(state=watch.state or "any")
    ),
}


def results(watch: WatchDefinition, facade: AgentFacade) -> Results:
    """Yield indexes and values; a value may equal the previous one. Raises `RegistryError`."""
    facade = facade.acting_as(watch.token or facade.tokens.default)
    if watch.type == "agent_service":
        return _local_service(facade, watch.service_id)
    if (name := watch.datacenter.lower()) not in ("", facade.datacenter):
        if (there := facade.elsewhere(name)) is None:
            raise NoPath
        facade = there
    if watch.type == "event":
        return _events(facade, watch.name)
    return _blocking_reads(facade, watch)


async def _blocking_reads(facade: AgentFacade, watch: WatchDefinition) -> Results:
    query = _QUERIES[watch.type](watch)
    mode = "stale" if watch.stale else "default"
    options = ReadOptions(datacenter=facade.datacenter, mode=mode, wait_ms=int(WAIT_S * 1000))
    index = 0
    while True:
        result = await reading.read(facade, query, replace(options, min_index=index))
        value = result.value
        if isinstance(query, KvGet):  # an entry does not contain its key
            value = [] if value is None else [(query.key, value)]
        yield result.index, value
        # A lower index means that the state was replaced: start again from 0.
        index = result.index if result.index >= index else 0
        await asyncio.sleep(0)  # yield to other tasks, in case the read did not


async def _events(facade: AgentFacade, name: str) -> Results:
    """Yield the stored user events with this name, or all, whenever there is a new one."""
    seen, events = None, facade.events
    while True:
        permissions = await facade.permissions()
        found = [
            each for each in events.list(name) if permissions.allows("event", each.name, "read")
        ]
        last = event_index(found[-1].id) if found else 0
        if last == seen:
            async with until_permissions_change(facade, permissions):
                await events.wait(WAIT_S)
        else:
            yield last, [event.to_api() for event in found]
            seen = last


async def _local_service(facade: AgentFacade, service_id: str) -> Results:
    """Yield a service of this agent; waits while it is not registered."""
    seen, indexes, local = None, count(1), facade.local
    while True:
        service = local.service(service_id)
        if service is None or service.definition is seen:
            with local.waiting_for_service(service_id) as waiter:
                await waiter.event.wait()
        else:
            seen = service.definition
            (await facade.permissions()).validate("service", seen.name, "read")
            yield next(indexes), (service, facade.datacenter)

"""The results of a watch: first the current one, then one after each change. No source polls.

Each result has an index. It comes from the catalog, from events (where it can only be compared for
equality), or from a counter for a service of this agent.
"""

import asyncio
from collections.abc import Callable, Mapping
from itertools import count

from msgspec.structs import replace

from registry.acl.permissions import NO_PERMISSIONS, Permissions
from registry.agent import reads
from registry.agent.acl.revocation import until_permissions_change
from registry.agent.caller import Caller
from registry.agent.clock import pause
from registry.agent.extensions import agent_hook
from registry.agent.facade import AgentFacade
from registry.agent.watches.permissions import hidden_data_error
from registry.agent.watches.status import Results
from registry.enums import ReadMode
from registry.errors import NoPath, NotFound, RegistryError
from registry.state.base import Query, ReadOptions, ReadResult
from registry.state.catalog.health import AllHealth, ChecksInState, ServiceChecks, ServiceHealth
from registry.state.catalog.queries import ListInstances, ListNodes, ListServices
from registry.state.key_listings import KvList
from registry.state.kv import KvGet
from registry.values.definitions import WatchDefinition
from registry.values.watch_types import event_index

#: Time limit of one blocking read; without a change it is repeated, which costs one message.
WAIT_S = 300.0
#: Pause before a watch reads again with new permissions. They may change often during an outage.
NEW_PERMISSIONS_PAUSE_S = 0.25

_QUERIES: Mapping[str, Callable[[WatchDefinition], Query]] = {
    "key": lambda watch: KvGet(key=watch.subject.encode("utf-8", "surrogateescape")),
    "keyprefix": lambda watch: KvList(prefix=watch.subject.encode("utf-8", "surrogateescape")),
    "services": lambda watch: ListInstances() if watch.filter else ListServices(),
    "nodes": lambda watch: ListNodes(),
    "service": lambda watch: ServiceHealth(
        name=watch.service, tags=watch.tags or None, passing_only=watch.passing_only
    ),
    "instances": lambda watch: AllHealth(tags=watch.tags or None, passing_only=watch.passing_only),
    "checks": lambda watch: (
        ServiceChecks(name=watch.service)
        if watch.service
        else ChecksInState(state=watch.state or "any")
    ),
}


def results(watch: WatchDefinition, facade: AgentFacade) -> Results:
    """Yield the results; a value may equal the previous one. Raises `RegistryError`."""
    caller = Caller.of(facade, watch.token or facade.acl.tokens.default)
    if watch.type == "agent_service":
        return _local_service(caller, watch.service_id)
    caller = caller.in_datacenter(watch.datacenter.lower() or caller.datacenter)
    if not caller.has_path:
        raise NoPath
    if watch.type == "event":
        return _events(caller, watch)
    if watch.reads_configuration:
        for extension in facade.plugins.from_features(agent_hook, facade.config):
            if extension.watch_configuration:
                return extension.watch_configuration(caller, watch)
    if watch.type == "appconfig":
        raise NotFound("this agent serves no configurations: see its setting plugins.disable")
    return _blocking_reads(caller, watch)


async def _blocking_reads(caller: Caller, watch: WatchDefinition) -> Results:
    query = _QUERIES[watch.type](watch)
    mode: ReadMode = "stale" if watch.stale else "default"
    options = ReadOptions(datacenter=caller.datacenter, mode=mode, wait_ms=int(WAIT_S * 1000))
    # Only the names and tags of these are shown, which are cached for each page.
    options = replace(options, takes_pages=isinstance(query, ListInstances))
    index = 0
    permissions = await _known_permissions(caller)
    is_limited = False
    while True:
        blocking = replace(options, min_index=index)
        if is_limited:  # a new permission reveals data, but does not end a blocking read
            result = await _read_while_permissions_last(caller, permissions, query, blocking)
        else:
            result = await reads.read(caller, query, blocking)
        if result is None:
            await pause(caller.agent.local.clock, NEW_PERMISSIONS_PAUSE_S)
            permissions = await _known_permissions(caller)
            result = await reads.read(caller, query, options)
        hidden = ""
        if caller.is_home or result.filtered:  # another datacenter may grant more
            hidden = hidden_data_error(watch, permissions, is_filtered=bool(result.filtered))
        is_limited = bool(hidden or result.filtered)
        value = result.value
        if isinstance(query, KvGet):  # an entry does not contain its key
            value = [] if value is None else [(query.key, value)]
        yield result.index, value, hidden
        # A lower index means that the state was replaced: start again from 0.
        index = result.index if result.index >= index else 0
        await asyncio.sleep(0)  # yield to other tasks, in case the read did not


async def _read_while_permissions_last[T](
    caller: Caller, permissions: Permissions, query: Query[T], options: ReadOptions
) -> ReadResult[T] | None:
    """Return the result of a blocking read, or None if the token's permissions change first."""
    result = None
    async with until_permissions_change(caller, permissions):
        result = await reads.read(caller, query, options)
    return result


async def _known_permissions(caller: Caller) -> Permissions:
    """Return the token's permissions, or `NO_PERMISSIONS` if unknown: a read may still succeed."""
    try:
        return await replace(caller, accepts_stale=True, accepts_cached=True).permissions()
    except RegistryError:
        return NO_PERMISSIONS


async def _events(caller: Caller, watch: WatchDefinition) -> Results:
    """Yield the stored user events with the watch's name, or all, whenever there is a new one."""
    seen = None
    events = caller.agent.events
    while True:
        permissions = await caller.permissions()
        listed = events.list(watch.name)
        found = [each for each in listed if permissions.allows("event", each.name, "read")]
        last = event_index(found[-1].id) if found else 0
        hidden = hidden_data_error(watch, permissions, is_filtered=len(found) < len(listed))
        if (last, hidden) == seen:
            async with until_permissions_change(caller, permissions):
                await events.wait(WAIT_S)
        else:
            yield last, [event.to_api() for event in found], hidden
            seen = (last, hidden)


async def _local_service(caller: Caller, service_id: str) -> Results:
    """Yield a service of this agent; waits while it is not registered."""
    seen = None
    indexes = count(1)
    local = caller.agent.local
    while True:
        service = local.service(service_id)
        if service is None or service.definition is seen:
            with local.waiting_for_service(service_id) as waiter:
                await waiter.event.wait()
        else:
            seen = service.definition
            (await caller.permissions()).validate("service", seen.name, "read")
            yield next(indexes), (service, caller.datacenter), ""

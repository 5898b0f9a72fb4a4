"""Executes prepared queries, with failover to other datacenters.

If this datacenter has no healthy instance, the query is sent to other datacenters, one after the
other, until one has an instance: first the nearest ones, as many as the query's definition says,
then those that it names. The other datacenters do not know the query, so the whole definition is
sent.

Source: API page of prepared queries, `Service.Failover`.
"""

import logging
from itertools import islice
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from registry.acl.filtered_results import Filtered, is_anonymous
from registry.agent import reads
from registry.agent.caller import Caller
from registry.calls.base import LeaderCall
from registry.enums import ReadMode
from registry.errors import NoPath, PermissionDenied, RegistryError, Unavailable
from registry.features.queries.access import HIDDEN_TOKEN, without_token
from registry.features.queries.definitions import Failover, PreparedQuery
from registry.features.queries.state import ExecuteQuery, Execution, RunQuery, resolve
from registry.state.acl.declarations import any_token
from registry.state.base import ReadOptions, ReadResult, Refused
from registry.state.catalog.addresses import FindAddress
from registry.values.sizes.limits import shortened

if TYPE_CHECKING:  # client agents do not load the server
    from registry.server.host import ReplicatedState

logger = logging.getLogger("registry.agent")


class QueryResult[T = object](msgspec.Struct, frozen=True):
    """A query's result and its origin. `failovers` counts the other datacenters tried."""

    meta: ReadResult[T]
    datacenter: str
    failovers: int = 0
    has_failed: bool = False  # one of the other datacenters did not answer
    is_denied: bool = False  # one of the other datacenters has refused the token


async def execute(
    caller: Caller,
    query: ExecuteQuery,
    options: ReadOptions,
    client: str,
    *,
    is_cached: bool = False,
) -> QueryResult[Execution | Refused | None]:
    """Execute a query by its name or id. `client` is the IP address that "_ip" stands for.

    If no datacenter has an instance, the last result is returned. The value is that of
    `ExecuteQuery`. Raises the errors of `Caller.read` for this datacenter; other datacenters
    that do not answer are skipped. With `is_cached`, the value may come from a shared cache, and
    must not be modified.
    """
    read = reads.read_cached if is_cached else reads.read_shared
    first = shared_form(query) if is_cached else query
    meta, _ = await read(caller, first, options)
    ran = QueryResult(meta, caller.datacenter)
    found = meta.value
    if not isinstance(found, Execution):
        return ran
    if not found.instances:
        failover = found.query.service.failover
        if not (failover.nearest_n or failover.named_datacenters()):
            return ran
        here = QueryResult(meta.with_value(found), caller.datacenter)
        return await (_kept_failover if is_cached else _failover)(caller, first, options, here)
    near = query.near or found.query.service.near
    if near == "_ip" and client:
        owners = await reads.unless_outage(meta, read(caller, FindAddress(address=client), options))
        if owners and (nodes := owners.result.value.nodes):
            query = replace(query, agent_node=nodes[0])
    if near in ("_agent", "_ip") and query != first:
        nearest = await reads.unless_outage(meta, read(caller, query, options))
        if nearest and nearest.result.value:  # its cached result may still be None
            return QueryResult(nearest.result, caller.datacenter)
    return ran


def shared_form(query: ExecuteQuery) -> ExecuteQuery:
    """Remove the agent's name from the query, so that a server runs it once for all agents."""
    return replace(query, agent_node="")


class _NoAnswer(Unavailable):
    """A failover has found no instance, and one of its datacenters did not answer."""

    def __init__(self, ran: QueryResult[Execution]) -> None:
        super().__init__()
        self.ran = ran


async def _kept_failover(
    caller: Caller, query: ExecuteQuery, options: ReadOptions, here: QueryResult[Execution]
) -> QueryResult[Execution]:
    """Fail over, and fall back on the cached result if datacenters do not answer.

    Only the result of the whole failover is cached, so a live answer from any datacenter wins over
    the cache.
    """

    async def fetch() -> QueryResult[Execution]:
        ran = await _failover(caller, query, options, here)
        if not ran.failovers:
            raise NoPath
        if ran.has_failed and not (ran.is_denied or ran.meta.value.instances):
            raise _NoAnswer(ran)
        return ran

    key = query, here.meta.value.query
    try:
        ran, age_s = await reads.fetch_or_cached(caller, key, fetch, options)
    except NoPath:
        return here
    except _NoAnswer as error:
        return error.ran
    return replace(ran, meta=reads.with_age(ran.meta, age_s))


async def _failover(
    caller: Caller, query: ExecuteQuery, options: ReadOptions, ran: QueryResult[Execution]
) -> QueryResult[Execution]:
    definition = ran.meta.value.query
    there = RunQuery(query=definition, connect=query.connect)
    failovers = 0
    has_failed = False
    is_denied = False
    others = await _alternatives(caller, definition.service.failover, definition.name)
    for datacenter, remote in others.items():
        failovers += 1
        try:
            if definition.token == HIDDEN_TOKEN:
                call = FailoverCall(query=query, datacenter=datacenter, mode=options.mode)
                found = await caller.ask(call)
                is_told = found.is_filtered and not is_anonymous(caller.token)
                filtered = Filtered.YES if is_told else Filtered.NO
                meta = replace(ran.meta, value=found, filtered=filtered)
            else:
                meta = await remote.read(there, replace(options, datacenter=datacenter))
            filtered = max(ran.meta.filtered, meta.filtered)
            ran = QueryResult(replace(meta, filtered=filtered), datacenter)
        except RegistryError as error:
            logger.warning(
                "prepared query: no answer from failover datacenter:"
                " query=%s datacenter=%s error=%s",
                definition.name,
                datacenter,
                error,
            )
            has_failed = True
            is_denied |= isinstance(error, PermissionDenied)
            continue
        if ran.meta.value.instances:
            break
    return replace(ran, failovers=failovers, has_failed=has_failed, is_denied=is_denied)


async def _alternatives(caller: Caller, failover: Failover, query_name: str) -> dict[str, Caller]:
    """Return the caller in each failover datacenter, in order."""
    names = [each.name for each in await caller.agent.servers.datacenters.known()]
    callers = (caller.in_datacenter(name) for name in names if name != caller.datacenter)
    others = {each.datacenter: each for each in callers if each.has_path}
    chosen = dict(islice(others.items(), failover.nearest_n))
    named = list(map(str.lower, failover.named_datacenters()))
    chosen |= {name: others[name] for name in named if name in others}
    if unknown := ",".join(name for name in named if name not in others):
        text = "prepared query: unknown failover datacenter: query=%s datacenter=%s"
        logger.warning(text, query_name, shortened(unknown))
    return chosen


class FailoverCall(LeaderCall[Execution], frozen=True, array_like=True):
    """Runs a prepared query in one of its failover datacenters, with the token in its definition.

    A server does this for the agent, because that token must not leave the servers.
    """

    rpc_name = "PreparedQuery.ExecuteRemote"
    method = "query-failover"
    authorize = any_token
    ignores_token = True

    query: ExecuteQuery = ExecuteQuery(name="")
    datacenter: str = ""
    mode: ReadMode = "default"  # the consistency mode


async def fail_over(state: ReplicatedState, call: FailoverCall) -> Execution:
    """Run a `FailoverCall` on the leader.

    The query's token is sent only to datacenters that its failover allows.
    """
    await state.read_barrier(ReadOptions())
    query = resolve(state.machine.reader, call.query.name, call.query.segment)
    there = state.datacenters.path(call.datacenter)
    if not isinstance(query, PreparedQuery) or there is None:
        raise NoPath
    failover = query.service.failover
    others = [each.name for each in await state.datacenters.known()][1:]
    named = map(str.lower, failover.named_datacenters())
    if call.datacenter not in (*others[: failover.nearest_n], *named):
        raise PermissionDenied
    run = RunQuery(query=without_token(query), connect=call.query.connect)
    options = ReadOptions(datacenter=call.datacenter, mode=call.mode)
    result = await there.read(run, options, query.token)
    found = result.value
    return replace(found, is_filtered=result.filtered is Filtered.YES)

"""Executes prepared queries, with failover to other datacenters.

If this datacenter has no healthy instance, the query is sent to other datacenters, one after the
other, until one has an instance: first the nearest ones, as many as the query's definition says,
then those that it names. The other datacenters do not know the query, so the whole definition is
sent.

Source: API page of prepared queries, `Service.Failover`.
"""

from __future__ import annotations

import logging
from itertools import islice

import msgspec

from registry.acl.filtering import Filtered, is_anonymous
from registry.agent import reading
from registry.agent.facade import AgentFacade
from registry.agent.protocols import Backend
from registry.calls.base import LeaderCall
from registry.errors import NoPath, PermissionDenied, RegistryError
from registry.features.queries.access import HIDDEN_TOKEN, without_token
from registry.features.queries.definitions import Failover, PreparedQuery
from registry.features.queries.state import ExecuteQuery, Execution, RunQuery, resolve
from registry.server.host import ReplicatedState
from registry.state.acl.declarations import any_token
from registry.state.base import ReadOptions, ReadResult
from registry.state.catalog.queries import FindAddress

logger = logging.getLogger("registry.agent")


class QueryResult(msgspec.Struct, frozen=True):
    """The result of a query, the datacenter it came from, and the number of other datacenters
    tried."""

    meta: ReadResult
    datacenter: str
    failovers: int = 0
    has_failed: bool = False  # one of the other datacenters did not answer


async def execute(
    agent: AgentFacade, query: ExecuteQuery, options: ReadOptions, client: str
) -> QueryResult:
    """Execute a query by its name or id. `client` is the IP address that "_ip" stands for.

    If no datacenter has an instance, the last result is returned. The value is that of
    `ExecuteQuery`. Raises the errors of `AgentFacade.read` for this datacenter; other datacenters
    that do not answer are skipped.
    """
    ran = await _execute_with_failover(agent, query, options)
    found = ran.meta.value
    if (
        client
        and isinstance(found, Execution)
        and (query.near or found.query.service.near) == "_ip"
    ):
        owners = (await reading.read(agent, FindAddress(address=client), options)).value.nodes
        if owners:
            nearer = msgspec.structs.replace(query, agent_node=owners[0])
            return await _execute_with_failover(agent, nearer, options)
    return ran


async def _execute_with_failover(
    agent: AgentFacade, query: ExecuteQuery, options: ReadOptions
) -> QueryResult:
    ran = QueryResult(await reading.read(agent, query, options), agent.datacenter)
    execution = ran.meta.value
    if not isinstance(execution, Execution) or execution.instances:
        return ran
    definition = execution.query
    there = RunQuery(query=definition, connect=query.connect)
    failovers, has_failed = 0, False
    others = await _alternatives(agent, definition.service.failover, definition.name)
    for datacenter, backend in others.items():
        failovers += 1
        try:
            if definition.token == HIDDEN_TOKEN:
                call = FailoverCall(query=query, datacenter=datacenter, mode=options.mode)
                found = await agent.backend.ask(call)
                is_told = found.is_filtered and not is_anonymous(agent.token)
                filtered = Filtered.YES if is_told else Filtered.NO
                meta = msgspec.structs.replace(ran.meta, value=found, filtered=filtered)
            else:
                meta = await backend.read(
                    there, msgspec.structs.replace(options, datacenter=datacenter)
                )
            filtered = max(ran.meta.filtered, meta.filtered)
            ran = QueryResult(msgspec.structs.replace(meta, filtered=filtered), datacenter)
        except RegistryError as error:
            logger.warning(
                "prepared query: no answer from failover datacenter:"
                " query=%s datacenter=%s error=%s",
                definition.name,
                datacenter,
                error,
            )
            has_failed = True
            continue
        if ran.meta.value.instances:
            break
    return msgspec.structs.replace(ran, failovers=failovers, has_failed=has_failed)


async def _alternatives(
    agent: AgentFacade, failover: Failover, query_name: str
) -> dict[str, Backend]:
    """Return the backends of the failover datacenters, in order."""
    if not failover.nearest_n and not failover.named_datacenters():
        return {}
    names = [each.name for each in await agent.datacenters.known()]
    paths = {name: agent.datacenters.path(name) for name in names if name != agent.datacenter}
    others = {name: path.acting_as(agent.token) for name, path in paths.items() if path is not None}
    chosen = dict(islice(others.items(), failover.nearest_n))
    for name in map(str.lower, failover.named_datacenters()):
        if name in others:
            chosen.setdefault(name, others[name])
        else:
            logger.warning(
                "prepared query: unknown failover datacenter: query=%s datacenter=%s",
                query_name,
                name,
            )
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
    mode: str = "default"  # of consistency


async def fail_over(state: ReplicatedState, call: FailoverCall) -> Execution:
    """Answer the call on the leader. Only a datacenter of the query's failover gets its token."""
    await state.admit(ReadOptions())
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
    found: Execution = result.value
    return msgspec.structs.replace(found, is_filtered=result.filtered is Filtered.YES)

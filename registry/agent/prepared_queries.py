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
from registry.agent.facade import AgentFacade
from registry.agent.protocols import Backend
from registry.errors import RegistryError
from registry.server.rpc.calls import FailoverCall
from registry.state.access.prepared import HIDDEN_TOKEN
from registry.state.base import ReadOptions, ReadResult
from registry.state.prepared import ExecuteQuery, Execution, RunQuery
from registry.values.prepared_query import Failover

logger = logging.getLogger("registry.agent")


class QueryResult(msgspec.Struct, frozen=True):
    """The result of a query, the datacenter it came from, and the number of other datacenters
    tried."""

    meta: ReadResult
    datacenter: str
    failovers: int = 0
    has_failed: bool = False  # one of the other datacenters did not answer


async def execute(agent: AgentFacade, query: ExecuteQuery, options: ReadOptions) -> QueryResult:
    """Execute a query by its name or id.

    If no datacenter has an instance, the last result is returned. The value is that of
    `ExecuteQuery`. Raises the errors of `AgentFacade.read` for this datacenter; other datacenters
    that do not answer are skipped.
    """
    ran = QueryResult(await agent.read(query, options), agent.datacenter)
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
        except RegistryError as problem:
            logger.warning(
                "prepared query: no answer from failover datacenter:"
                " query=%s datacenter=%s error=%s",
                definition.name,
                datacenter,
                problem,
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

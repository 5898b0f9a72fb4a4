"""Finds the instances of a prepared query, for names like `NAME.query.consul`."""

from registry.agent import reads
from registry.agent.caller import Caller
from registry.agent.lookups import LookupRequest, LookupResult, read_for_lookup
from registry.errors import Rejected, Unavailable
from registry.features.queries.execution import execute
from registry.features.queries.state import ExecuteQuery, HasQueriesBelow
from registry.state.base import ReadOptions, Refused
from registry.values.text.durations import parse_duration


async def find_instances(
    caller: Caller, request: LookupRequest, options: ReadOptions
) -> LookupResult:
    query = ExecuteQuery(name=request.name, agent_node=caller.agent.node_name)
    ran = await execute(caller, query, options, request.client, is_cached=options.mode == "stale")
    found = ran.meta.value
    if isinstance(found, Refused):
        raise Rejected(found.reason)
    if found is None or not found.instances:
        if ran.has_failed:
            raise Unavailable("a failover datacenter of the query does not answer")
        further = read_for_lookup(caller, HasQueriesBelow(name=request.name), options)
        below = await reads.unless_outage(ran.meta, further)
        return LookupResult(read=ran.meta, has_names_below=bool(below and below.result.value))
    is_sorted = bool(found.query.service.near) and not ran.failovers
    return LookupResult(
        read=ran.meta,
        instances=found.instances if is_sorted else found.nearest(request.locality),
        in_all_zones=found.instances,
        is_sorted=is_sorted,
        datacenter=ran.datacenter.lower(),
        ttl_ns=_ttl_ns(found.query.dns_ttl),
        service=found.query.service.service,
    )


def _ttl_ns(text: str) -> int | None:
    try:
        return parse_duration(text)
    except ValueError:  # the query has no TTL, or an invalid one
        return None

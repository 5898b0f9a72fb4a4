"""Lets a feature define a new kind of name by which front ends find service instances.

DNS answers `NAME.query.consul` in this way, and knows nothing of prepared queries. Features offer
lookups in `AgentExtension.lookups`.
"""

from collections.abc import Awaitable, Callable, Sequence

import msgspec

from registry.agent.caller import Caller
from registry.agent.reads import Found, read_cached, read_shared
from registry.state.base import Query, ReadOptions, ReadResult
from registry.values.catalog import InstanceHealth, Locality


class LookupRequest(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    client: str = ""  # the client's IP address, for lookups that sort by distance
    locality: Locality = Locality()  # the client's region and zone


class LookupResult(msgspec.Struct, frozen=True, kw_only=True):
    """The healthy instances for a name. The defaults describe a name that does not exist."""

    instances: Sequence[InstanceHealth] = ()
    # All healthy instances, if `instances` may have been narrowed to the nearest zone.
    in_all_zones: Sequence[InstanceHealth] = ()
    is_sorted: bool = False  # otherwise the front end may shuffle them
    datacenter: str = ""  # where the instances are; "" = the datacenter of the request
    ttl_ns: int | None = None  # None = the front end's TTL for `service`
    service: str = ""
    # for an empty result: whether names that end in ".NAME" may exist
    has_names_below: bool = False
    read: ReadResult | None = None  # tells how stale the result is


#: Finds the instances for a name. It reads with the token and in the datacenter of the caller.
#: Raises the errors of `Caller.read`, `Rejected` for an invalid name, and `Unavailable`.
InstanceLookup = Callable[[Caller, LookupRequest, ReadOptions], Awaitable[LookupResult]]


async def read_for_lookup[T](caller: Caller, query: Query[T], options: ReadOptions) -> Found[T]:
    """Read a query, from the cache if `options` allow stale data. Do not change the value."""
    return await (read_cached if options.mode == "stale" else read_shared)(caller, query, options)

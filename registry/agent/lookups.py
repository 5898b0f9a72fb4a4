"""How a front end finds service instances by a kind of name that a feature defines.

DNS answers `NAME.query.consul` in this way, and knows nothing of prepared queries. Features offer
lookups in `AgentExtension.lookups`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import msgspec

from registry.agent.facade import AgentFacade
from registry.agent.reading import fetch_or_kept
from registry.agent.result_cache import AgeLimits
from registry.state.base import ReadOptions, ReadResult
from registry.values.catalog import InstanceHealth


class LookupRequest(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    client: str = ""  # its IP address, for lookups that sort by distance
    only_passing: bool = False  # the front end's setting; a lookup may have its own


class LookupResult(msgspec.Struct, frozen=True, kw_only=True):
    """The healthy instances for a name. The defaults describe a name that does not exist."""

    instances: Sequence[InstanceHealth] = ()
    is_sorted: bool = False  # otherwise the front end may shuffle them
    datacenter: str = ""  # of the instances; "" = the one that was asked
    ttl_ns: int | None = None  # None = the front end's TTL for `service`
    service: str = ""
    has_names_below: bool = False  # without instances: other names may end with ".NAME"
    read: ReadResult | None = None  # tells how stale the result is


#: Reads with the token and in the datacenter of the facade. Raises the errors of
#: `AgentFacade.read`, `Rejected` for an invalid name, and `Unavailable`.
InstanceLookup = Callable[[AgentFacade, LookupRequest, ReadOptions], Awaitable[LookupResult]]


def keeping(kind: str, lookup: InstanceLookup, age_max_s: float) -> InstanceLookup:
    """Return a lookup that reuses the results that have instances, up to this age."""

    async def look_up(
        agent: AgentFacade, request: LookupRequest, options: ReadOptions
    ) -> LookupResult:
        key, fetch = (kind, request, agent.datacenter), partial(lookup, agent, request, options)
        limits = AgeLimits(age_max_s)
        return (await fetch_or_kept(agent, key, fetch, limits, first_age_s=_first_age_s))[0]

    return look_up


def _first_age_s(found: LookupResult) -> float | None:
    if not found.instances:
        return None
    return found.read.last_contact_ms / 1000 if found.read else 0

"""Keeps the instances of prepared queries and other lookups for `dns_config.cache_max_age`.

No view follows a lookup, because it may read several datacenters. Time outdates it, and so does a
change of the token's permissions.
"""

from __future__ import annotations

import time
from typing import Final

import msgspec

from registry.acl.permissions import NO_PERMISSIONS, Permissions
from registry.agent.facade import AgentFacade
from registry.agent.lookups import InstanceLookup, LookupRequest, LookupResult
from registry.state.base import ReadOptions
from registry.values.bounded_dict import BoundedDict

#: Instances in all results of one kind of lookup. The least recently used result goes first.
INSTANCES_MAX: Final = 4096


class _Entry(msgspec.Struct, frozen=True):
    result: LookupResult
    permissions: Permissions
    expires_at_s: float


class LookupCache:
    """An `InstanceLookup` that reuses the results of another one, if they have instances."""

    def __init__(self, lookup: InstanceLookup, age_max_s: float) -> None:
        self._lookup, self._age_max_s = lookup, age_max_s
        self._entries = BoundedDict[tuple[LookupRequest, str, str], _Entry](INSTANCES_MAX)

    async def __call__(
        self, agent: AgentFacade, request: LookupRequest, options: ReadOptions
    ) -> LookupResult:
        key = request, agent.datacenter, agent.token
        permissions, now_s = await agent.permissions(), time.monotonic()
        entry = self._entries.use(key)
        if entry is not None and entry.permissions is permissions and now_s < entry.expires_at_s:
            return entry.result
        result = await self._lookup(agent, request, options)
        if result.instances and permissions is not NO_PERMISSIONS:  # no revocation changes those
            age_s = result.read.last_contact_ms / 1000 if result.read else 0
            entry = _Entry(result, permissions, now_s + self._age_max_s - age_s)
            self._entries.put(key, entry, len(result.instances))
        return result

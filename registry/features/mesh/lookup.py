"""Finds the ingress gateways of a service, for names like `SERVICE.ingress.consul`."""

from __future__ import annotations

from registry.agent.facade import AgentFacade
from registry.agent.lookups import LookupRequest, LookupResult, read_for_lookup
from registry.features.mesh.entries import IngressHealth
from registry.state.base import ReadOptions
from registry.values.traffic import is_usable


async def find_gateways(
    agent: AgentFacade, request: LookupRequest, options: ReadOptions
) -> LookupResult:
    query = IngressHealth(service=request.name, passing_only=request.only_passing)
    read, _ = await read_for_lookup(agent, query, options)
    found = list(filter(is_usable, read.value))
    return LookupResult(read=read, instances=found, service=request.name)

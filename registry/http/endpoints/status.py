"""`/v1/status`: the leader and the other Raft peers."""

from __future__ import annotations

from registry.http.api import ApiRequest, Routes
from registry.http.params import READ
from registry.server.peers.calls import FactsCall

routes = Routes()


@routes.get("/v1/status/leader", *READ)
async def leader(request: ApiRequest) -> str:
    """Return the address of the leader, or an empty text."""
    return (await request.agent.backend.acting_as("").ask(FactsCall())).leader_address


@routes.get("/v1/status/peers", *READ)
async def peers(request: ApiRequest) -> list[str]:
    """List the addresses of the servers that take part in consensus."""
    return (await request.agent.backend.acting_as("").ask(FactsCall())).peer_addresses

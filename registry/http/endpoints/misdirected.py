"""Notices a deregistration that names no ID, or was sent to the wrong agent.

Deregistering an unknown ID succeeds. But if the caller has given a name in place of the ID, or a
load balancer has chosen another agent, the instance would stay after the 200.
"""

import asyncio
import math
import time
from contextlib import suppress
from typing import Final, Literal

from registry.agent.local.permissions import LocalPermissions
from registry.errors import Unavailable
from registry.http.api import ApiRequest
from registry.http.operations import ErrorResponse
from registry.http.reads import ask
from registry.state.base import ReadOptions
from registry.state.catalog.queries import FindHolder, NodeServices, ServiceNodes
from registry.values.catalog import fold
from registry.values.sizes.bounded_dict import BoundedDict
from registry.values.text.quote import first_few, quote

ELSEWHERE: Final = ErrorResponse(
    404, 'Unknown … ID "…": the node "…" has it. Deregister it where it was registered'
)

NAME_FOR_ID: Final = ErrorResponse(404, 'Unknown … ID "…": that is a name. Use one of its IDs: …')

_IDS_SHOWN_MAX: Final = 10
#: A repeated deregistration succeeds for this long, even if another node has the same id.
REPEAT_S = 60.0
_REMEMBERED_MAX: Final = 1024
#: Time limit for looking the id up in the catalog. After it, the deregistration simply succeeds.
_LOOKUP_S: Final = 1.0


class _Deregistered(BoundedDict[int, float]):
    """Maps `hash((kind, id))` to the time at which this agent deregistered the service or check."""

    def __init__(self) -> None:
        super().__init__(_REMEMBERED_MAX)


async def validate_deregistration(request: ApiRequest, kind: Literal["service", "check"]) -> None:
    """Raise 404 if this agent lacks the id to deregister, but the token sees what was meant."""
    agent = request.agent
    wanted = request.argument
    deregistered = agent.part(_Deregistered)
    key = hash((kind, fold(wanted)))
    find_here = agent.local.service if kind == "service" else agent.local.check
    if find_here(wanted):
        deregistered[key] = time.monotonic()
        return
    is_repeated = time.monotonic() < deregistered.get(key, -math.inf) + REPEAT_S
    if is_repeated or not wanted:
        return
    if ids := await _local_ids_named(request, kind, wanted):
        raise _name_error(kind, wanted, ids)
    if agent.sync.is_in_outage():
        return
    query = FindHolder(asked_at=agent.node_name, id=wanted, is_check=kind == "check")
    with suppress(Unavailable, TimeoutError):
        async with asyncio.timeout(_LOOKUP_S):
            found = await ask(request, query, ReadOptions())
        if found.value:
            raise ELSEWHERE.error(kind, wanted, found.value)


async def validate_catalog_deregistration(request: ApiRequest, node: str, wanted: str) -> None:
    """Raise 404 if the node lacks this service ID, but the token sees services with this name."""
    with suppress(Unavailable, TimeoutError):
        async with asyncio.timeout(_LOOKUP_S):
            # This query is cheap and usually empty, whereas a node can have thousands of services.
            named = await ask(request, ServiceNodes(name=wanted), ReadOptions(mode="stale"))
            ids = [row.service.id for row in named.value if fold(row.node.node) == fold(node)]
            if not ids or fold(wanted) in map(fold, ids):
                return
            present = (await ask(request, NodeServices(node=node), ReadOptions())).value
        if present and all(fold(service.id) != fold(wanted) for service in present.services):
            raise _name_error("service", wanted, ids)


async def _local_ids_named(request: ApiRequest, kind: str, name: str) -> list[str]:
    """Return the IDs of this agent's services or checks with this name that the token may read."""
    local = request.agent.local
    permissions = await request.caller.permissions()
    if kind == "check":
        shows = LocalPermissions(local, permissions).shows
        checks = local.checks.items()
        return [key for key, check in checks if check.definition.name == name and shows(check)]
    services = (service.definition for service in local.services.values())
    return [
        service.id
        for service in services
        if fold(service.name) == fold(name) and permissions.allows("service", service.name, "read")
    ]


def _name_error(kind: str, name: str, ids: list[str]) -> Exception:
    return NAME_FOR_ID.error(kind, name, first_few([*map(quote, sorted(ids))], _IDS_SHOWN_MAX))

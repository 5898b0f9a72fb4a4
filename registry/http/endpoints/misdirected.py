"""Notices a deregistration that was sent to the wrong agent, as through a load balancer.

An agent only removes its own services and checks. If it answered 200, the instance would stay.
"""

import asyncio
import math
import time
from contextlib import suppress
from typing import Final, Literal

from registry.errors import Unavailable
from registry.http.api import ApiRequest
from registry.http.operations import ErrorResponse
from registry.http.reads import ask
from registry.state.base import ReadOptions
from registry.state.catalog.queries import FindHolder
from registry.values.catalog import fold
from registry.values.sizes.bounded_dict import BoundedDict

ELSEWHERE: Final = ErrorResponse(
    404, 'Unknown … ID "…": the node "…" has it. Deregister it where it was registered'
)

#: A repeated deregistration succeeds for this long, even if another node has the same id.
REPEAT_S = 60.0
_REMEMBERED_MAX: Final = 1024
#: Time limit for looking the id up in the catalog. After it, the deregistration simply succeeds.
_LOOKUP_S: Final = 1.0


class _Deregistered(BoundedDict[int, float]):
    """Maps `hash((kind, id))` to the time at which this agent deregistered the service or check."""

    def __init__(self) -> None:
        super().__init__(_REMEMBERED_MAX)


async def validate_right_agent(request: ApiRequest, kind: Literal["service", "check"]) -> None:
    """Raise 404 if this agent lacks the id to deregister, but the token sees it on another node."""
    agent = request.agent
    wanted = request.argument
    deregistered = agent.part(_Deregistered)
    key = hash((kind, fold(wanted)))
    find_here = agent.local.service if kind == "service" else agent.local.check
    if find_here(wanted):
        deregistered[key] = time.monotonic()
        return
    is_repeated = time.monotonic() < deregistered.get(key, -math.inf) + REPEAT_S
    if is_repeated or not wanted or agent.sync.is_in_outage():
        return
    query = FindHolder(asked_at=agent.node_name, id=wanted, is_check=kind == "check")
    with suppress(Unavailable, TimeoutError):
        async with asyncio.timeout(_LOOKUP_S):
            found = await ask(request, query, ReadOptions())
        if found.value:
            raise ELSEWHERE.error(kind, wanted, found.value)

"""`/v1/agent/maintenance`: switches maintenance mode of the whole node on and off."""

from __future__ import annotations

from registry.goflags import BOOLEANS
from registry.http.api import ApiRequest, ApiResponse, HttpError, Routes, empty_response
from registry.http.operations import Operation
from registry.http.options import ENABLE, REASON
from registry.http.params import refuse_namespace
from registry.values.quote import quote

routes = Routes()


def wants_enabled(request: ApiRequest) -> bool:
    """Return the value of `?enable=`. Raise `HttpError` 400 if it is missing or invalid."""
    if "enable" not in request.query:
        raise HttpError(400, "Missing value for enable")
    given = request.query.get("enable")
    if given not in BOOLEANS:
        raise HttpError(400, f"Invalid value for enable: {quote(given)}")
    return BOOLEANS[given]


@routes.put(
    "/v1/agent/maintenance",
    Operation(
        summary="Switch maintenance mode of this node on or off",
        parameters=(ENABLE, REASON),
    ),
)
async def node_maintenance(request: ApiRequest) -> ApiResponse:
    refuse_namespace(request)
    local = request.agent.local
    if wants_enabled(request):
        await local.enter_maintenance(reason=request.query.get("reason"))
    else:
        await local.leave_maintenance()
    await local.flush()
    return empty_response()

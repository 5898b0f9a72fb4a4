"""`/v1/agent/…/maintenance`: switches maintenance mode of the node or a service on and off."""

from functools import partial

from registry.http.api import ApiRequest, Routes
from registry.http.endpoints.agent_services import (
    UNKNOWN_SERVICE,
    WRITE_EACH,
    local_permissions,
    sync_origin,
    sync_token,
)
from registry.http.operations import (
    OWN_NODE,
    ErrorResponse,
    Parameter,
    Requires,
    argument,
)
from registry.http.requests.costly_writes import change_local
from registry.http.requests.params import ENABLE

routes = Routes(is_namespaced=True)


_SERVICE = argument("service", "The id of the service.", "Missing service ID")
_REASON = Parameter("reason", "The reason, shown with the check.")
_UNKNOWN = ErrorResponse(404, 'No service registered with ID "…"')


@routes.put(
    "/v1/agent/maintenance", ENABLE, _REASON, Requires("node", OWN_NODE, "write"), is_consuls=True
)
async def node_maintenance(request: ApiRequest) -> None:
    """Switch maintenance mode of this node on or off."""
    await _switch(request, service_id="")


@routes.put(
    "/v1/agent/service/maintenance/",
    _SERVICE,
    ENABLE,
    _REASON,
    _UNKNOWN,
    UNKNOWN_SERVICE,
    WRITE_EACH,
    is_consuls=True,
)
async def service_maintenance(request: ApiRequest) -> None:
    """Switch maintenance mode of a service on or off."""
    await _switch(request, _SERVICE.of(request))


async def _switch(request: ApiRequest, service_id: str) -> None:
    local = request.agent.local
    enable = ENABLE.of(request)
    token = sync_token(request)
    permissions = await local_permissions(request)
    origin = sync_origin(request)

    def authorize() -> None:
        if service_id:
            permissions.validate_service(service_id, "write")

    if enable:
        switch = partial(local.enter_maintenance, service_id, _REASON.of(request))
    else:
        switch = partial(local.leave_maintenance, service_id)
    await change_local(request, partial(switch, token, authorize, origin))

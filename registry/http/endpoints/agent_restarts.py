"""`/v1/agent/service/restart/`: keeps a service out of discovery while its program restarts."""

from functools import partial

from registry.agent.local.restarts import restart_check
from registry.http.api import ApiRequest, Routes
from registry.http.endpoints.agent_services import (
    WRITE_EACH,
    local_permissions,
    sync_origin,
    sync_token,
)
from registry.http.operations import ErrorResponse, Parameter, argument
from registry.http.reads import ask
from registry.http.requests.costly_writes import change_local
from registry.state.base import ReadOptions
from registry.state.catalog.restarts import CanSpare
from registry.values.catalog import RESTART_PATH, fold
from registry.values.definitions import ServiceDefinition

routes = Routes(is_namespaced=True)

_SERVICE = argument("service", "The id of the service.", "Missing service ID")
_NODE = Parameter("node", "The node of the service. An agent knows only the services of its own.")
_UNKNOWN = ErrorResponse(404, 'No service registered with ID "…"')


@routes.put(f"{RESTART_PATH}/", _SERVICE, _NODE, _UNKNOWN, WRITE_EACH)
async def begin_restart(request: ApiRequest) -> bool:
    """Take a service out of discovery, because its program is about to stop.

    Returns false, and changes nothing, for the last healthy instance. Repeat the request within
    10 seconds until the program has started again. Otherwise the service's checks decide again.
    """
    if (service := await _service(request)) is None:
        raise _UNKNOWN.error(request.argument)
    restarts = request.agent.local.restarts
    if not restarts.is_out(service.id):
        query = CanSpare(service=service.name, node=request.agent.node_name, id=service.id)
        if not (await ask(request, query, ReadOptions())).value:
            return False
        await _announce(request, service.id)
        # Ask again, because another instance may be leaving at the same time.
        if not (await ask(request, query, ReadOptions())).value:
            await change_local(request, partial(restarts.withdraw, service.id))
            return False
    await change_local(request, partial(restarts.leave, service.id))
    return restarts.is_out(service.id)


async def _announce(request: ApiRequest, service_id: str) -> None:
    local = request.agent.local
    check = restart_check(service_id, sync_token(request))
    authorize = partial((await local_permissions(request)).validate_new_check, check)
    origin = sync_origin(request)
    if local.check(check.id):  # a killed `appconfig exec -register` has left it
        await change_local(
            request, partial(local.remove_check, check.id, check.token, authorize, origin)
        )
    await change_local(request, partial(local.restarts.announce, check, authorize, origin))


@routes.delete(f"{RESTART_PATH}/", _SERVICE, _NODE, WRITE_EACH)
async def end_restart(request: ApiRequest) -> None:
    """Report that the program of a service has started again; succeeds if it had not left.

    The agent runs the service's checks every second, and returns it to discovery when they pass.
    """
    if service := await _service(request):
        request.agent.local.restarts.note_start(service.id)


async def _service(request: ApiRequest) -> ServiceDefinition | None:
    """Return the service, if this agent holds it. The token needs write on it."""
    permissions = await local_permissions(request)
    service = request.agent.local.service(_SERVICE.of(request))
    if service is None or fold(_NODE.of(request)) not in ("", fold(request.agent.node_name)):
        return None
    permissions.validate_service(service.definition.id, "write")
    return service.definition

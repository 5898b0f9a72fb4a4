"""`/v1/lease`: instances without an agent."""

from registry.features.leases.relay import LeaseRelay
from registry.features.leases.state import DeregisterLease, RegisterLease, RenewLease
from registry.http import subjects
from registry.http.api import ApiRequest, Routes
from registry.http.operations import ErrorResponse, Parameter
from registry.http.requests.bodies import json_body
from registry.http.requests.params import DATACENTER, REASON
from registry.http.requests.targets import with_origin
from registry.http.schemas.body_readers import duration, fields, object_schema, read_body, text
from registry.http.schemas.catalog_bodies import SERVICE_KIND
from registry.values.catalog import PASSING, Service
from registry.values.leases import REMOVE_AFTER_MS, Lease
from registry.values.text.durations import MILLISECOND

routes = Routes()

_SERVICE = Parameter(
    "service", "The name of the service.", missing=ErrorResponse(400, "Missing service name")
)
_ID = Parameter("id", "The id of the instance. The default is the name of the service.")
_UNKNOWN = ErrorResponse(
    404, "There is no such lease, or it was restored: register the instance again"
)
_FIELDS = fields(service=SERVICE_KIND, ttl=duration, remove_after=duration, status=text, notes=text)


@routes.put(
    "/v1/lease/register",
    REASON,
    DATACENTER,
    json_body(object_schema(_FIELDS)),
    ErrorResponse(400, "…"),
    ErrorResponse(409, "…"),
)
async def register_lease(request: ApiRequest) -> bool:
    """Register an instance that has no agent. Repeating a registration renews its lease.

    It has its `Status` until `TTL` passes without a renewal. Then it is critical, and is removed
    after `RemoveAfter` (one minute).
    """
    request.declare(subjects.of_paths("/v1/catalog/register"))
    given = await read_body(request, _FIELDS, "Lease")
    agent = request.agent
    lease = Lease(
        service=given.get("service") or Service(),
        ttl_ms=_ms(given.get("ttl", 0)),
        remove_after_ms=_ms(given.get("remove_after") or REMOVE_AFTER_MS * MILLISECOND),
        status=given.get("status") or PASSING,
        notes=given.get("notes", ""),
    )
    command = RegisterLease(lease=lease, datacenter=request.caller.datacenter)
    return bool(await agent.part(LeaseRelay).hold(request.caller, with_origin(request, command)))


def _ms(nanoseconds: int) -> int:
    """Convert to milliseconds.

    A huge value is clamped, so that it fails validation instead of overflowing the encoder.
    """
    return min(max(0, nanoseconds // MILLISECOND), 1 << 62)


@routes.put("/v1/lease/renew", DATACENTER, _SERVICE, _ID, _UNKNOWN)
async def renew_lease(request: ApiRequest) -> bool:
    """Restart the TTL of a lease. An expired lease can be renewed until its instance is removed."""
    command = RenewLease(service=_SERVICE.of(request), id=_ID.of(request))
    if not await request.agent.part(LeaseRelay).hold(request.caller, command):
        raise _UNKNOWN.error()
    return True


@routes.put("/v1/lease/deregister", REASON, DATACENTER, _SERVICE, _ID)
async def deregister_lease(request: ApiRequest) -> bool:
    """Remove a leased instance. Return whether there was one."""
    request.declare(subjects.of_paths("/v1/catalog/deregister"))
    command = DeregisterLease(service=_SERVICE.of(request), id=_ID.of(request))
    agent = request.agent
    return await agent.part(LeaseRelay).deregister(request.caller, with_origin(request, command))

"""`/v1/event`: fires user events, and lists those that this agent has received."""

import time
import uuid

import msgspec

from registry.acl.filtered_results import FilteringPermissions
from registry.agent.acl.revocation import until_permissions_change
from registry.agent.gossip.events import AgentEvent, fire_elsewhere
from registry.api_objects.base import ApiObject
from registry.errors import TooLarge
from registry.http.api import (
    ApiRequest,
    ApiResponse,
    HttpError,
    Routes,
    filter_headers,
    json_response,
)
from registry.http.operations import (
    ACL_HEADERS,
    ARGUMENT,
    BYTES,
    BYTES_MEDIA,
    EACH,
    Body,
    ErrorResponse,
    Parameter,
    Parsed,
    Requires,
    SuccessResponse,
    argument,
    rejections,
)
from registry.http.requests.bodies import BODY_TOO_LARGE
from registry.http.requests.params import BLOCKING, DATACENTER
from registry.http.schemas.objects import derived_from
from registry.values.watch_types import event_index

routes = Routes()


@derived_from(AgentEvent)
class EventObject(ApiObject, frozen=True):
    payload: str | None


_EVENT = argument("name", "The name of the event.", "Missing name")
_NAME = Parameter("name", "Return only events with this name.")
_NODE = Parameter("node", "Only for nodes whose name matches this regular expression.")
_SERVICE = Parameter("service", "Only for nodes with a service whose name matches.")
_TAG = Parameter("tag", "Only for nodes where that service has a matching tag; needs `service`.")
_ID = Parsed(
    "id",
    "The id of the event, for a caller that has chosen one already.",
    {"type": "string", "format": "uuid"},
    parse=lambda text: str(uuid.UUID(text)),
    invalid=ErrorResponse(400, "Bad request: the id of an event must be a UUID"),
)
_PAYLOAD = Body(BYTES, "The payload.", BYTES_MEDIA, required=False, errors=(BODY_TOO_LARGE,))
_UNSENDABLE = rejections(
    "… user event exceeds configured limit of … bytes before encoding…",
    "… encoded user event exceeds configured limit of … bytes after encoding…",
    "Cannot provide tag filter without service filter",
    "Invalid node filter: …",
    "Invalid service filter: …",
    "Invalid tag filter: …",
)

#: Error text for an event that gossip rejects. Consul lists errors per segment, even with only one.
_UNSENT = '1 error occurred:\n\t* error broadcasting event to segment "": {}\n\n'


@routes.put(
    "/v1/event/fire/",
    _EVENT,
    DATACENTER,
    _NODE,
    _SERVICE,
    _TAG,
    _ID,
    _PAYLOAD,
    *_UNSENDABLE,
    Requires("event", ARGUMENT, "write"),
    is_consuls=True,
)
async def fire(request: ApiRequest) -> EventObject:
    """Fire an event."""
    event = AgentEvent(
        id=_ID.of(request) or "",
        name=_EVENT.of(request),
        node_filter=_NODE.of(request),
        service_filter=_SERVICE.of(request),
        tag_filter=_TAG.of(request),
        payload=await request.body(),
    )
    try:
        if request.caller.is_home:
            fired = await request.agent.events.fire(event)
        else:
            fired = await fire_elsewhere(request.caller.ask, event)
    except TooLarge as error:
        raise HttpError(500, _UNSENT.format(error)) from error
    return msgspec.convert(fired.to_api(), EventObject)


@routes.get(
    "/v1/event/list",
    *BLOCKING,
    _NAME,
    SuccessResponse(list[EventObject], headers=("X-Consul-Index", *ACL_HEADERS)),
    Requires("event", EACH, "read"),
)
async def list_events(request: ApiRequest) -> ApiResponse:
    """List the latest events that this agent has received."""
    name = _NAME.of(request)
    events = request.agent.events
    deadline = time.monotonic() + request.options.wait_ms / 1000
    has_waited = False
    while True:
        permissions = await request.caller.permissions()
        filtering = FilteringPermissions(permissions)
        # If the token may not read this name, this call marks the response as filtered, whether or
        # not such an event exists.
        if name:
            filtering.allows("event", name, "read")
        found = [each for each in events.list(name) if filtering.allows("event", each.name, "read")]
        index = (event_index(found[-1].id) if found else 0) or 1
        left = deadline - time.monotonic()
        if has_waited and not found and not events.list(name):
            index = request.options.min_index  # keep waiting: old events were evicted, none is new
        # Block while the index *equals* the given one: event indexes have no order.
        if index != request.options.min_index or left <= 0:
            response = json_response([event.to_api() for event in found])
            response.headers.append(("X-Consul-Index", str(index)))
            response.headers += filter_headers(request, filtering, "event")
            return response
        async with until_permissions_change(request.caller, permissions):
            await events.wait(left)
        has_waited = True

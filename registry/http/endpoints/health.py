"""`/v1/health`: checks, and service instances with their checks."""

from functools import partial

from msgspec.structs import replace

from registry.http import subjects
from registry.http.api import ApiRequest, ReadResponse, Routes
from registry.http.endpoints.catalog import NODE_NAME, SERVICE
from registry.http.operations import FLAG, ErrorResponse, Parameter, Parsed, argument, parse_bool
from registry.http.reads import (
    NEAR_AGENT,
    JsonList,
    list_response,
    matching,
    node_choice,
    respond,
    valid_filter,
)
from registry.http.requests.params import CACHED, FILTER, NEAR, NODE_META, NULL_TAGS, READ, TAG
from registry.http.responses.long_responses import in_slices, scheduled
from registry.http.schemas.catalog_objects import (
    CheckObject,
    InstanceObject,
    check_object,
    instance_object,
)
from registry.state.base import ReadResult
from registry.state.catalog.health import (
    AllHealth,
    ChecksInState,
    NodeChecks,
    ServiceChecks,
    ServiceHealth,
)
from registry.state.catalog.lookup import has_tags, wanted_tags
from registry.values.catalog import InstanceHealth, Locality, fold
from registry.values.health.traffic import preferred
from registry.values.sizes import limits

routes = Routes(is_namespaced=True)

PASSING = Parsed(
    "passing",
    "Return only instances whose checks all pass, and those with `FailOpen`.",
    FLAG,
    parse=lambda text: parse_bool(text or "true"),
    parses_empty=True,
    invalid=ErrorResponse(400, "Invalid value for ?passing"),
)
PREFER = Parameter(
    "prefer",
    "Return only the instances that DNS would give a client in `ZONE`, in `REGION/ZONE`, or at "
    "this agent (`_agent`, or no value): none that is critical, and only the "
    "nearest if the service has `registry-prefer-zone`.",
)
_INSTANCES = (SERVICE, *READ, CACHED, TAG, NEAR, NODE_META, PASSING, PREFER, FILTER)
TOO_MANY_SERVICES = ErrorResponse(400, f"Too many services: {limits.SERVICES.maximum} at most")
UNSUPPORTED = ErrorResponse(400, "This endpoint does not take ?…")
_ONE_NAME = ErrorResponse(400, "?service takes one name; repeat it for more")
SERVICES = Parameter(
    "service",
    "The name of a service; by default all.",
    repeated=True,
    errors=(TOO_MANY_SERVICES, _ONE_NAME),
)
STATE = argument(
    "state",
    "`any`, `passing`, `warning` or `critical`; any other finds nothing.",
    "Missing check state",
)

_check_with_null_tags = partial(check_object, null_tags=True)


@routes.get("/v1/health/node/", NODE_NAME, *READ, FILTER, NULL_TAGS)
async def node(request: ApiRequest) -> ReadResponse[list[CheckObject]]:
    """List the checks of a node and of its services."""
    query = NodeChecks(node=NODE_NAME.of(request))
    show = _check_with_null_tags if NULL_TAGS.of(request) else check_object
    return await respond(request, query, JsonList(show, CheckObject))


@routes.get("/v1/health/checks/", SERVICE, *READ, NEAR, NODE_META, FILTER)
async def checks(request: ApiRequest) -> ReadResponse[list[CheckObject]]:
    """List the checks of a service."""
    query = ServiceChecks(name=SERVICE.of(request), **node_choice(request))
    return await respond(request, query, JsonList(check_object, CheckObject))


@routes.get("/v1/health/state/", STATE, *READ, NEAR, NODE_META, FILTER)
async def state(request: ApiRequest) -> ReadResponse[list[CheckObject]]:
    """List the checks in a state."""
    query = ChecksInState(state=STATE.of(request), **node_choice(request))
    return await respond(request, query, JsonList(check_object, CheckObject))


@routes.get("/v1/health/service/", *_INSTANCES)
async def service(request: ApiRequest) -> ReadResponse[list[InstanceObject]]:
    """List the instances of a service with their health."""
    return await _instances(request, connect=False)


@routes.get(
    "/v1/health/services", SERVICES, *READ, CACHED, TAG, PASSING, PREFER, FILTER, UNSUPPORTED
)
async def services(request: ApiRequest) -> ReadResponse[list[InstanceObject]]:
    """List the instances of many services with their health, ordered by service.

    Each response has all of them. `/v1/stream` sends only the services that have changed.
    """
    refuse(request, "near", "node-meta")
    names = tuple(sorted(set(SERVICES.of(request))))
    if any(not name or "," in name for name in names):
        raise _ONE_NAME.error()
    if len(names) > limits.SERVICES.maximum:
        raise TOO_MANY_SERVICES.error()
    request.declare(subjects.of_instances(*names))
    tags = tuple(TAG.of(request)) or None
    query = AllHealth(names=names, tags=tags, passing_only=bool(PASSING.of(request)))
    if PREFER.is_in(request):
        return await _preferred(request, query)
    return await respond(request, query, JsonList(instance_object, InstanceObject))


@routes.get("/v1/health/connect/", *_INSTANCES)
async def connect(request: ApiRequest) -> ReadResponse[list[InstanceObject]]:
    """List the instances of a service that speak the mesh's protocol with their health."""
    return await _instances(request, connect=True)


def refuse(request: ApiRequest, *names: str) -> None:
    """Raise 400 if the request has one of these query parameters, which are unsupported here."""
    for name, _ in request.query.pairs():
        if name in names:
            raise UNSUPPORTED.error(name)


async def _instances(request: ApiRequest, *, connect: bool) -> ReadResponse[list[InstanceObject]]:
    query = ServiceHealth(
        name=SERVICE.of(request),
        tags=tuple(TAG.of(request)) or None,
        passing_only=bool(PASSING.of(request)),
        connect=connect,
        **node_choice(request),
    )
    if PREFER.is_in(request):
        return await _preferred(request, query)
    return await respond(request, query, JsonList(instance_object, InstanceObject))


async def _preferred(
    request: ApiRequest, asked: ServiceHealth | AllHealth
) -> ReadResponse[list[InstanceObject]]:
    """List the instances in the client's preferred zone.

    The query includes unhealthy instances, because the choice of a zone depends on the fraction of
    its instances that are healthy. DNS uses the same query, so both share a view.
    """
    query = replace(asked, tags=None, passing_only=False)
    client = _client_locality(request)
    fits = await valid_filter(request, InstanceObject)
    tags = wanted_tags(asked.tags)

    def is_asked(row: InstanceHealth) -> bool:
        return has_tags(row.service.tags, tags)

    async def choose(instances: list[InstanceHealth]) -> list[InstanceHealth]:
        by_service: dict[str, list[InstanceHealth]] = {}
        async for some in in_slices(instances):
            for row in filter(is_asked, some):
                name = fold(row.service.name) if isinstance(asked, AllHealth) else asked.name
                by_service.setdefault(name, []).append(row)
        rows: list[InstanceHealth] = []
        async for groups in in_slices(list(by_service.values())):
            for group in groups:
                rows += preferred(group, client, only_passing=asked.passing_only)
        return rows

    async def render(
        result: ReadResult[list[InstanceHealth]],
    ) -> ReadResponse[list[InstanceObject]]:
        rows = await scheduled(choose, await matching(fits, result.value, instance_object))
        return await list_response(query, instance_object, None, replace(result, value=rows))

    return await respond(request, query, render)


def _client_locality(request: ApiRequest) -> Locality:
    if (given := PREFER.of(request)) in ("", NEAR_AGENT):
        return request.agent.config.own_locality
    region, _, zone = given.rpartition("/")
    return Locality(region, zone)

"""`/v1/query`: creates, changes and executes prepared queries."""

import random
import re

import msgspec
from msgspec import UNSET, UnsetType

from registry.agent.reads import has_view
from registry.api_objects.base import ApiObject
from registry.errors import NoPath, Unavailable
from registry.features.queries.access import validate_query_write
from registry.features.queries.definitions import (
    Failover,
    FailoverTarget,
    PreparedQuery,
    ServiceQuery,
    Template,
)
from registry.features.queries.execution import QueryResult, execute, shared_form
from registry.features.queries.state import (
    CreateQuery,
    DeleteQuery,
    ExecuteQuery,
    Execution,
    ExplainQuery,
    GetQuery,
    ListQueries,
    UpdateQuery,
    modifiable,
)
from registry.features.queries.validation import query_error
from registry.http import subjects
from registry.http.api import (
    ApiRequest,
    ApiResponse,
    HttpError,
    Parts,
    ReadResponse,
    Routes,
    index_headers,
    json_response,
)
from registry.http.endpoints.session import CreatedObject
from registry.http.operations import (
    BOOLEAN,
    ErrorResponse,
    Parameter,
    Parsed,
    argument,
    indexed,
    parse_bool,
    rejections,
)
from registry.http.reads import (
    CONSISTENCY_NAMES,
    JsonList,
    ask,
    read_response,
    refused_read,
    respond,
)
from registry.http.requests.bodies import json_body
from registry.http.requests.cache_control import Headers, cache_headers, parse_cache_control
from registry.http.requests.params import (
    CACHE_CONTROL,
    CACHED,
    DATACENTER,
    INDEX,
    NEAR,
    NO_BOOL,
    NO_INT,
    NO_PATH,
    READ,
)
from registry.http.requests.targets import validate_datacenter, warn_unless_in_dns, write
from registry.http.responses.errors import accepted, to_error
from registry.http.schemas.body_readers import (
    fields,
    fields_of,
    object_schema,
    read_body,
    record,
    text,
    unless_empty,
)
from registry.http.schemas.catalog_objects import (
    CheckObject,
    NodeObject,
    NodeServiceObject,
    check_object,
    node_object,
    service_object,
)
from registry.http.schemas.objects import derived_from
from registry.runtime.pacing.step_queue import wait_for_slice
from registry.state.base import ReadOptions, ReadResult, Refused
from registry.values.catalog import InstanceHealth
from registry.values.fields.decoder import ObjectKind
from registry.values.health.traffic import in_weighted_order
from registry.values.sizes.limits import validate_sizes
from registry.values.text.durations import MILLISECOND

# Query ids are secret: an id lets anybody run the query, with the token that the query stores.
routes = Routes(is_namespaced=True, has_secret_ids=True)

_EXECUTE = "/execute"
_EXPLAIN = "/explain"


def _parse_limit(text: str) -> int:
    """Parse `?limit`. Return 0, meaning no limit, also for a negative number."""
    if not re.fullmatch("[+-]?[0-9]{1,18}", text):
        raise ValueError("invalid syntax")
    return max(int(text), 0)


_ID = argument("id", "The id of the query.")
_NAME = argument("name", "The name or the id of the query, or a name that matches a template.")
_LIMIT = Parsed(
    "limit",
    "Return at most this many instances.",
    {"type": "integer", "minimum": 0},
    parse=_parse_limit,
    invalid=ErrorResponse(500, f"Bad limit: {NO_INT}"),
)
_CONNECT = Parsed(
    "connect",
    "Return only instances that support the service mesh.",
    BOOLEAN,
    parse=parse_bool,
    invalid=ErrorResponse(500, f"Error parsing 'connect' value: {NO_BOOL}"),
)
_AGENT = Parameter("agent", "The node that `_agent` in the query stands for; by default this one.")
_IP = Parameter("ip", "The address that `_ip` stands for; by default that of the client.")

_NOT_FOUND = ErrorResponse(404, "Query not found")
_HAS_ID = ErrorResponse(500, "ID must be empty when creating a new prepared query")
_INVALID_DEFINITION = rejections(
    "Invalid prepared query: …",
    "failed compiling template: …",
    'invalid session "…"',
    "name '…' aliases an existing query …",
    "a query template with an empty name already exists",
)
_NO_UUID = ErrorResponse(500, "failed prepared query lookup: index error: …")
_UNKNOWN = (
    ErrorResponse(500, "Cannot modify non-existent prepared query: '…'"),
    ErrorResponse(500, "Prepared Query lookup failed: …"),
)
_TOO_LARGE = ErrorResponse(413, "failed to render template: …")
_UNRUNNABLE = rejections(
    "Missing Query ID",
    "prepared query templates can only be resolved up by name, not by ID",
    "failed to render template: …",
)


@derived_from(Template)
class QueryTemplateObject(ApiObject, frozen=True):
    pass


class QueryTargetObject(ApiObject, frozen=True):
    peer: str
    datacenter: str


@derived_from(Failover)
class QueryFailoverObject(ApiObject, frozen=True):
    targets: list[QueryTargetObject] | UnsetType


@derived_from(ServiceQuery)
class ServiceQueryObject(ApiObject, frozen=True):
    failover: QueryFailoverObject


class QueryDnsObject(ApiObject, frozen=True):
    ttl: str


@derived_from(PreparedQuery, dns_ttl="DNS")
class QueryObject(ApiObject, frozen=True):
    template: QueryTemplateObject
    service: ServiceQueryObject
    dns_ttl: QueryDnsObject


class QueryFoundObject(ApiObject, frozen=True):
    """An instance that a query found. Unlike elsewhere, missing tags and checks are null."""

    node: NodeObject
    service: NodeServiceObject
    checks: list[CheckObject] | None


class QueryExecutionObject(ApiObject, frozen=True):
    service: str
    nodes: list[QueryFoundObject]
    dns: QueryDnsObject = msgspec.field(name="DNS")
    datacenter: str
    failovers: int
    index: int
    last_contact: int
    known_leader: bool
    consistency_level: str


class QueryExplanationObject(ApiObject, frozen=True):
    query: QueryObject
    index: int
    last_contact: int
    known_leader: bool
    consistency_level: str


def query_object(query: PreparedQuery) -> QueryObject:
    targets = [
        QueryTargetObject("", each.datacenter) for each in query.service.failover.targets or ()
    ]
    failover = QueryFailoverObject.of(query.service.failover, targets=targets or UNSET)
    service = ServiceQueryObject.of(query.service, failover=failover)
    template = QueryTemplateObject.of(query.template)
    return QueryObject.of(
        query, template=template, service=service, dns_ttl=QueryDnsObject(query.dns_ttl)
    )


def _about_read(meta: ReadResult) -> tuple[int, int, bool, str]:
    """Return `Index`, `LastContact`, `KnownLeader` and `ConsistencyLevel` for a response body.

    `LastContact` is in nanoseconds here, although its header is in milliseconds.
    """
    return 0, meta.last_contact_ms * MILLISECOND, meta.known_leader, CONSISTENCY_NAMES[meta.mode]


def _found_object(found: InstanceHealth) -> QueryFoundObject:
    return QueryFoundObject(
        node_object(found.node),
        service_object(found.service, null_tags=True),
        [check_object(check, null_tags=True) for check in found.checks] or None,
    )


_FAILOVER_KIND = record(Failover, targets=unless_empty(tuple[FailoverTarget, ...]))
_FIELDS = fields_of(
    PreparedQuery,
    "dns_ttl",
    service=record(ServiceQuery, failover=_FAILOVER_KIND),
    dns=ObjectKind(fields(ttl=text), lambda ttl="": ttl),
)
_BODY = json_body(object_schema(_FIELDS))


async def _read_definition(request: ApiRequest) -> PreparedQuery:
    given = await read_body(request, _FIELDS, "PreparedQuery")
    return PreparedQuery(dns_ttl=given.pop("dns", ""), **given)


async def _definition_error(request: ApiRequest, query: PreparedQuery) -> str | None:
    """Like `query_error`, but check the sizes and the token before a template is compiled."""
    if query.template.type:
        size = validate_sizes(query)
        # Only the datacenter's servers know the current permissions. A client agent caches them.
        if (caller := request.caller).is_home and caller.agent.config.server:
            validate_query_write(await caller.permissions(), query)
        await wait_for_slice(size, may_refuse=True)
    return query_error(query)


@routes.post("/v1/query", DATACENTER, _BODY, _HAS_ID, *_INVALID_DEFINITION, is_consuls=True)
async def create(request: ApiRequest) -> CreatedObject:
    """Create a prepared query."""
    query = await _read_definition(request)
    validate_datacenter(request)
    if query.id:
        raise _HAS_ID.error()
    if error := await _definition_error(request, query):
        # Report a denial before other errors.
        validate_query_write(await request.caller.permissions(), query)
        raise HttpError(500, error)
    query_id = await write(request, CreateQuery(query=query))
    warn_unless_in_dns("" if query.template.type else query.name)
    return {"ID": query_id}


@routes.get("/v1/query", *READ)
async def list_queries(request: ApiRequest) -> ReadResponse[list[QueryObject]]:
    """List the prepared queries."""
    return await respond(request, ListQueries(), JsonList(query_object))


_BY_NAME: Parts = (_NAME, *READ, _LIMIT, _NOT_FOUND, *_UNRUNNABLE, _TOO_LARGE)
_EXECUTION: Parts = (
    *_BY_NAME,
    _EXECUTE,
    CACHED,
    NEAR,
    _AGENT,
    _IP,
    _CONNECT,
    indexed(QueryExecutionObject),
)
_EXPLANATION: Parts = (*_BY_NAME, _EXPLAIN, indexed(QueryExplanationObject))


@routes.get("/v1/query/", _ID, *READ, indexed(list[QueryObject]), _NOT_FOUND, _NO_UUID)
@routes.get("/v1/query/", *_EXECUTION, summary="Execute a prepared query")
@routes.get(
    "/v1/query/", *_EXPLANATION, summary="Return the prepared query that a name resolves to"
)
async def get(request: ApiRequest) -> ApiResponse:
    """Return a prepared query, as a list of one element."""
    asked = _ID.of(request)
    if request.path.endswith(_EXECUTE):
        return await _execute(request, asked.removesuffix(_EXECUTE))
    if request.path.endswith(_EXPLAIN):
        return await _explain(request, asked.removesuffix(_EXPLAIN))
    query = GetQuery(id=asked)
    if INDEX.is_in(request):  # fail at once if the query does not exist, instead of blocking
        _found(request, await ask(request, query, at_once=True))
    meta = await ask(request, query)
    return read_response(query, meta, [query_object(_found(request, meta))])


@routes.put("/v1/query/", _ID, DATACENTER, _BODY, *_INVALID_DEFINITION, *_UNKNOWN, is_consuls=True)
async def update(request: ApiRequest) -> None:
    """Replace a prepared query."""
    _validate_method(request)
    headers = request.headers
    has_body = headers.get("content-length", "0") != "0" or "transfer-encoding" in headers
    query = await _read_definition(request) if has_body else PreparedQuery()
    query = msgspec.structs.replace(query, id=_ID.of(request))
    if error := await _definition_error(request, query):
        # Report an unknown id before errors in the definition.
        found = await ask(request, GetQuery(id=query.id), request.options)
        accepted(modifiable(query.id, found.value))
        raise HttpError(500, error)
    await write(request, UpdateQuery(query=query))
    warn_unless_in_dns("" if query.template.type else query.name)


@routes.delete("/v1/query/", _ID, DATACENTER, *_UNKNOWN, is_consuls=True)
async def delete(request: ApiRequest) -> None:
    """Delete a prepared query."""
    _validate_method(request)
    await write(request, DeleteQuery(id=_ID.of(request)))


def _methods(request: ApiRequest) -> str:
    # This also matches the path of a query that is itself named "execute" or "explain".
    runs = request.path.endswith((_EXECUTE, _EXPLAIN))
    return "GET" if runs else "GET,PUT,DELETE"


def _validate_method(request: ApiRequest) -> None:
    """Raise `HttpError` 405: `/execute` and `/explain` are read-only."""
    if request.method not in _methods(request).split(","):
        allowed = (("Allow", _methods(request)),)
        raise HttpError(405, f"method {request.method} not allowed", allowed)


async def _other_method(request: ApiRequest) -> ApiResponse:
    """Answer methods without a handler. The allowed ones depend on the end of the path."""
    if request.method != "OPTIONS":
        _validate_method(request)  # always raises
    response = json_response({})
    response.headers.append(("Allow", f"OPTIONS,{_methods(request)}"))
    return response


for _method in ("OPTIONS", "POST", "HEAD", "PATCH"):
    routes.add(_method, "/v1/query/", is_consuls=True)(_other_method)


def _found[T](request: ApiRequest, meta: ReadResult[T | Refused | None]) -> T:
    """Return the value of a read. Raise `HttpError` if it is missing or an error."""
    headers = tuple(index_headers(meta))
    if isinstance(meta.value, Refused):
        raise to_error(meta.value, headers)
    if meta.value is None:
        # With `?cached`, Consul's cache loses the type of the error, so the status is 500.
        raise HttpError(500 if request.is_cached else 404, _NOT_FOUND.text, headers)
    return meta.value


async def _execute(request: ApiRequest, name: str) -> ApiResponse:
    limit = _LIMIT.of(request)
    near = NEAR.of(request)
    query = ExecuteQuery(
        name=name,
        near=near,
        agent_node=_AGENT.of(request) or request.agent.node_name,
        connect=bool(_CONNECT.of(request)),
    )
    # Ignore `?index` and `?wait`: executing a query never blocks.
    options = msgspec.structs.replace(request.options, min_index=0, wait_ms=0)
    forwarded = request.headers.get("x-forwarded-for", "").partition(",")[0].strip()
    client = _IP.of(request) or forwarded or request.client[0]

    try:
        ran, headers = await _run(request, query, options, client)
    except NoPath as error:
        raise refused_read(NO_PATH.error()) from error
    meta = ran.meta
    execution = _found(request, meta)
    request.declare(subjects.of_service(execution.query.service.service))
    instances = execution.instances
    is_sorted = near or execution.query.service.near
    if ran.failovers or not is_sorted:
        # Clients often take the first instance. Shuffling spreads the load.
        nearest = execution.nearest(request.agent.config.own_locality)
        instances = in_weighted_order(nearest, random.random)
    result = QueryExecutionObject(
        execution.query.service.service,
        [_found_object(each) for each in instances[: limit or None]],
        QueryDnsObject(execution.query.dns_ttl),
        ran.datacenter,
        ran.failovers,
        *_about_read(meta),
    )
    response = read_response(query, meta, result)
    response.headers += headers
    return response


async def _run(
    request: ApiRequest, query: ExecuteQuery, options: ReadOptions, client: str
) -> tuple[QueryResult[Execution | Refused | None], Headers]:
    """Execute a query, from the cache with `?cached`. Return the result and the cache headers."""
    if not request.is_cached:
        return await execute(request.caller, query, options, client), []
    limits = parse_cache_control(CACHE_CONTROL.of(request))
    is_hit = has_view(request.caller, shared_form(query))
    kept = await execute(request.caller, query, options, client, is_cached=True)
    age_s = kept.meta.last_contact_ms // 1000
    if age_s >= limits.usual_s:
        try:
            return await execute(request.caller, query, options, client), cache_headers(None)
        except Unavailable:
            if age_s >= limits.if_error_s:
                raise
    return kept, cache_headers(age_s if is_hit or age_s else None)


async def _explain(request: ApiRequest, name: str) -> ApiResponse:
    query = ExplainQuery(name=name)
    _LIMIT.of(request)  # validated, but has no effect here
    meta = await ask(request, query, at_once=True)
    result = QueryExplanationObject(query_object(_found(request, meta)), *_about_read(meta))
    return read_response(query, meta, result)

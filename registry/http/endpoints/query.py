"""`/v1/query`: creates, changes and executes prepared queries."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any

import msgspec

from registry.agent import prepared_queries
from registry.http.api import (
    ApiRequest,
    ApiResponse,
    Handler,
    HttpError,
    Routes,
    empty_response,
    index_headers,
    json_response,
)
from registry.http.endpoints.session import CreatedObject
from registry.http.errors import REFUSED_STATUS, check
from registry.http.operations import BOOLEAN, Operation, Parameter, Refusal
from registry.http.options import (
    DATACENTER,
    NEAR,
    READ,
    argument,
    json_body,
    reads,
    shows,
)
from registry.http.params import CONSISTENCY_NAMES, datacenter, parse_bool, read_response
from registry.http.reads import NEAR_AGENT, ask, options_of, valid_text
from registry.http.shapes.body_readers import (
    fields,
    fields_of,
    many,
    object_schema,
    read_body,
    struct,
    text,
)
from registry.http.shapes.catalog_views import (
    CheckView,
    NodeServiceView,
    NodeView,
    check_view,
    node_view,
    service_view,
)
from registry.http.shapes.views import View
from registry.state.base import ReadOptions, ReadResult, Refused
from registry.state.catalog.health import InstanceHealth
from registry.state.prepared import (
    CreateQuery,
    DeleteQuery,
    ExecuteQuery,
    Execution,
    ExplainQuery,
    GetQuery,
    ListQueries,
    UpdateQuery,
    modifiable,
    query_error,
)
from registry.values.durations import MILLISECOND
from registry.values.prepared_query import Failover, PreparedQuery, ServiceQuery
from registry.values.quote import quote

routes = Routes()

_NOT_FOUND = "Query not found"
_EXECUTE, _EXPLAIN = "/execute", "/explain"


_ID = argument("id", "The id of the query.")
_NAME = argument("name", "The name or the id of the query, or a name that matches a template.")
_LIMIT = Parameter(
    "limit",
    "Return at most this many instances.",
    {"type": "integer", "minimum": 0},
    refusals=(Refusal(500, "Bad limit: …"),),
)
_INVALID_DEFINITION = tuple(
    Refusal(500, text)
    for text in (
        "Invalid prepared query: …",
        "failed compiling template: …",
        'invalid session "…"',
        "name '…' aliases an existing query …",
        "a query template with an empty name already exists",
    )
)
_NO_UUID = Refusal(500, "failed prepared query lookup: index error: …")
_UNKNOWN = (
    Refusal(500, "Cannot modify non-existent prepared query: '…'"),
    Refusal(500, "Prepared Query lookup failed: …"),
)
_UNRUNNABLE = tuple(
    Refusal(500, text)
    for text in (
        "Missing Query ID",
        "prepared query templates can only be resolved up by name, not by ID",
        "failed to render template: …",
    )
)


class TemplateView(View, frozen=True):
    type: str
    regexp: str
    remove_empty_tags: bool


class FailoverView(View, frozen=True):
    nearest_n: int
    datacenters: tuple[str, ...] | None


class ServiceQueryView(View, frozen=True):
    service: str
    failover: FailoverView
    only_passing: bool
    ignore_check_ids: tuple[str, ...] | None
    near: str
    tags: tuple[str, ...] | None
    node_meta: dict[str, str] | None
    service_meta: dict[str, str] | None
    connect: bool


class DnsView(View, frozen=True):
    ttl: str


class QueryView(View, frozen=True):
    id: str
    name: str
    session: str
    token: str
    template: TemplateView
    service: ServiceQueryView
    dns: DnsView = msgspec.field(name="DNS")
    create_index: int
    modify_index: int


class FoundView(View, frozen=True):
    """An instance as it is stored: unlike in listings, missing tags and checks are null."""

    node: NodeView
    service: NodeServiceView
    checks: list[CheckView] | None


class ExecutionView(View, frozen=True):
    service: str
    nodes: list[FoundView]
    dns: DnsView = msgspec.field(name="DNS")
    datacenter: str
    failovers: int
    index: int
    last_contact: int
    known_leader: bool
    consistency_level: str


class ExplanationView(View, frozen=True):
    query: QueryView
    index: int
    last_contact: int
    known_leader: bool
    consistency_level: str


def query_view(query: PreparedQuery) -> QueryView:
    return QueryView(
        query.id,
        query.name,
        query.session,
        query.token,
        msgspec.convert(query.template, TemplateView, from_attributes=True),
        msgspec.convert(query.service, ServiceQueryView, from_attributes=True),
        DnsView(query.dns_ttl),
        query.create_index,
        query.modify_index,
    )


def _found_view(found: InstanceHealth) -> FoundView:
    return FoundView(
        node_view(found.node),
        service_view(found.service, null_tags=True),
        [check_view(check, null_tags=True) for check in found.checks] or None,
    )


_read_target = struct(lambda datacenter="": datacenter, fields(datacenter=text))


def _failover(targets: Sequence[str] = (), **given: Any) -> Failover:
    """`Targets` is the newer form of `Datacenters`. Peers as targets are already rejected."""
    if targets:
        given["datacenters"] = (*given.get("datacenters", ()), *filter(None, targets))
    return Failover(**given)


_read_failover = struct(_failover, fields_of(Failover, targets=many(_read_target)))
_FIELDS = fields_of(
    PreparedQuery,
    "dns_ttl",
    service=struct(ServiceQuery, fields_of(ServiceQuery, failover=_read_failover)),
    dns=struct(lambda ttl="": ttl, fields(ttl=text)),
)


async def _read_definition(request: ApiRequest, *, required: bool = True) -> PreparedQuery:
    """Read the definition from the body, which may be missing if it is not `required`."""
    given = {}
    if required or _has_body(request):
        given = await read_body(request, _FIELDS, "PreparedQuery")
    given["dns_ttl"] = given.pop("dns", "")
    return PreparedQuery(**given)


def _has_body(request: ApiRequest) -> bool:
    length = request.headers.get("content-length", "0")
    return length != "0" or "transfer-encoding" in request.headers


def _validate_definition(query: PreparedQuery) -> None:
    if error := query_error(query):
        raise HttpError(500, error)


@routes.post(
    "/v1/query",
    Operation(
        summary="Create a prepared query",
        parameters=(DATACENTER,),
        body=json_body(object_schema(_FIELDS)),
        answers=shows(CreatedObject),
        refusals=(
            Refusal(500, "ID must be empty when creating a new prepared query"),
            *_INVALID_DEFINITION,
        ),
    ),
)
async def create(request: ApiRequest) -> ApiResponse:
    query = await _read_definition(request)
    datacenter(request)
    if query.id:
        raise HttpError(500, "ID must be empty when creating a new prepared query")
    _validate_definition(query)
    created = check(await request.agent.write(CreateQuery(query=query)))
    return json_response({"ID": created})


@routes.get(
    "/v1/query",
    Operation(summary="List the prepared queries", parameters=READ, answers=reads(list[QueryView])),
)
async def list_queries(request: ApiRequest) -> ApiResponse:
    query = ListQueries()
    meta = await ask(request, query)
    return read_response(request, query, meta, [query_view(each) for each in meta.value])


@routes.get(
    "/v1/query/",
    Operation(
        summary="Return a prepared query in a list",
        path=(_ID,),
        parameters=READ,
        answers=reads(list[QueryView]),
        refusals=(Refusal(404, _NOT_FOUND), _NO_UUID),
    ),
    Operation(
        summary="Execute a prepared query",
        path=(_NAME, _EXECUTE),
        parameters=(
            *READ,
            NEAR,
            _LIMIT,
            Parameter(
                "connect",
                "Return only instances that support the service mesh.",
                BOOLEAN,
                refusals=(Refusal(500, "Error parsing 'connect' value: …"),),
            ),
        ),
        answers=reads(ExecutionView),
        refusals=(Refusal(404, _NOT_FOUND), *_UNRUNNABLE),
    ),
    Operation(
        summary="Return the prepared query that a name resolves to",
        path=(_NAME, _EXPLAIN),
        parameters=(*READ, _LIMIT),
        answers=reads(ExplanationView),
        refusals=(Refusal(404, _NOT_FOUND), *_UNRUNNABLE),
    ),
)
async def get(request: ApiRequest) -> ApiResponse:
    """Return a definition by id. With `/execute` or `/explain`, run or show it by name or id."""
    asked = valid_text(request.argument)
    if request.path.endswith(_EXECUTE):
        return await _execute(request, asked.removesuffix(_EXECUTE))
    if request.path.endswith(_EXPLAIN):
        return await _explain(request, asked.removesuffix(_EXPLAIN))
    query = GetQuery(id=asked)
    if "index" in request.query:  # fail at once if the query does not exist, instead of blocking
        _found(request, await ask(request, query, at_once=True))
    meta = await ask(request, query)
    return read_response(request, query, meta, [query_view(_found(request, meta))])


async def _require_known(request: ApiRequest, query_id: str) -> None:
    found = await request.agent.read(GetQuery(id=query_id), ReadOptions())
    check(modifiable(query_id, found.value))


@routes.put(
    "/v1/query/",
    Operation(
        summary="Replace a prepared query",
        path=(_ID,),
        parameters=(DATACENTER,),
        body=json_body(object_schema(_FIELDS)),
        refusals=(*_INVALID_DEFINITION, *_UNKNOWN),
    ),
)
async def update(request: ApiRequest) -> ApiResponse:
    _refuse_method(request)
    query = await _read_definition(request, required=False)
    datacenter(request)
    query = msgspec.structs.replace(query, id=valid_text(request.argument))
    if query_error(query):
        # Report an unknown id before errors in the definition.
        await _require_known(request, query.id)
        _validate_definition(query)
    check(await request.agent.write(UpdateQuery(query=query)))
    return empty_response()


@routes.delete(
    "/v1/query/",
    Operation(
        summary="Delete a prepared query",
        path=(_ID,),
        parameters=(DATACENTER,),
        refusals=_UNKNOWN,
    ),
)
async def delete(request: ApiRequest) -> ApiResponse:
    _refuse_method(request)
    datacenter(request)
    check(await request.agent.write(DeleteQuery(id=valid_text(request.argument))))
    return empty_response()


def _methods(request: ApiRequest) -> str:
    runs = request.path.endswith((_EXECUTE, _EXPLAIN))  # true also for a query with this name
    return "GET" if runs else "GET,PUT,DELETE"


def _refuse_method(request: ApiRequest) -> None:
    """Raise `HttpError` 405: `/execute` and `/explain` are read-only."""
    if request.method not in _methods(request).split(","):
        allowed = (("Allow", _methods(request)),)
        raise HttpError(405, f"method {request.method} not allowed", allowed)


async def _other_method(request: ApiRequest) -> ApiResponse:
    """Answer methods without a handler. The allowed ones depend on the end of the path."""
    if request.method == "OPTIONS":
        response = json_response({})
        response.headers.append(("Allow", f"OPTIONS,{_methods(request)}"))
        return response
    allowed = (("Allow", _methods(request)),)
    raise HttpError(405, f"method {request.method} not allowed", allowed)


def _serve_other_methods(handler: Handler) -> None:
    for method in ("OPTIONS", "POST", "HEAD", "PATCH"):
        routes.add(method, "/v1/query/")(handler)


_serve_other_methods(_other_method)


def _found(request: ApiRequest, meta: ReadResult) -> Any:
    """Return the value of a read. Raise `HttpError` if it is missing or an error."""
    headers = tuple(index_headers(meta))
    if isinstance(meta.value, Refused):
        raise HttpError(REFUSED_STATUS.get(meta.value.kind, 500), meta.value.reason, headers)
    if meta.value is None:
        # With `?cached`, Consul's cache loses the type of the error, so the status is 500.
        raise HttpError(500 if request.cached is not None else 404, _NOT_FOUND, headers)
    return meta.value


def _nonblocking_options(request: ApiRequest) -> ReadOptions:
    """Return the read options without blocking: executing a query has no index to wait for."""
    return msgspec.structs.replace(options_of(request), min_index=0, wait_ms=0)


async def _execute(request: ApiRequest, name: str) -> ApiResponse:
    node = request.agent.node_name
    limit = _limit(request)
    near = valid_text(request.query.get("near"))
    query = ExecuteQuery(
        name=name,
        near=node if near in (NEAR_AGENT, "_ip") else near,
        agent_node=node,
        connect=_connect(request),
    )
    options = _nonblocking_options(request)  # first: `?dc` may replace the agent
    ran = await prepared_queries.execute(request.agent, query, options)
    meta = ran.meta
    execution: Execution = _found(request, meta)
    instances = list(execution.instances)
    is_sorted = near or execution.query.service.near
    if ran.failovers or not is_sorted:
        # Clients often take the first instance. Shuffling spreads the load.
        random.shuffle(instances)
    result = ExecutionView(
        execution.query.service.service,
        [_found_view(each) for each in instances[: limit or None]],
        DnsView(execution.query.dns_ttl),
        ran.datacenter,
        ran.failovers,
        0,
        meta.last_contact_ms * MILLISECOND,  # bodies have nanoseconds, the header has milliseconds
        meta.known_leader,
        CONSISTENCY_NAMES[meta.mode],
    )
    return read_response(request, query, meta, result)


def _connect(request: ApiRequest) -> bool:
    given = request.query.get("connect")
    try:
        return bool(given) and parse_bool(given)
    except ValueError as problem:
        raise HttpError(500, f"Error parsing 'connect' value: {problem}") from None


def _limit(request: ApiRequest) -> int:
    """Return `?limit=`, or 0 for no limit. A negative limit means none, too."""
    given = request.query.get("limit")
    if not given:
        return 0
    digits = given[1:] if given[0] in "+-" else given
    if not (digits.isascii() and digits.isdigit()) or len(digits) > 18:
        raise HttpError(500, f"Bad limit: strconv.Atoi: parsing {quote(given)}: invalid syntax")
    return max(int(given), 0)


async def _explain(request: ApiRequest, name: str) -> ApiResponse:
    query = ExplainQuery(name=name)
    _limit(request)  # validated, but has no effect here
    options = _nonblocking_options(request)
    meta = await request.agent.read(query, options)
    result = ExplanationView(
        query_view(_found(request, meta)),
        0,
        meta.last_contact_ms * MILLISECOND,
        meta.known_leader,
        CONSISTENCY_NAMES[meta.mode],
    )
    return read_response(request, query, meta, result)

"""`/v1/txn`: transactions of several operations (api-conventions.md)."""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final, NotRequired, TypedDict, cast

import msgspec

from registry.api_objects.base import ApiObject
from registry.enums import Verb
from registry.errors import OperationsDenied
from registry.http import subjects
from registry.http.api import ApiRequest, ApiResponse, Routes, index_headers, json_response
from registry.http.endpoints.kv import (
    OVER_LIMIT,
    KvEntryObject,
    body_within,
    entry_object,
)
from registry.http.operations import ErrorResponse, SuccessResponse
from registry.http.reads import ask
from registry.http.requests.bodies import decode_json, json_body, wait_if_large
from registry.http.requests.costly_writes import write_long
from registry.http.requests.params import (
    BLOCKING,
    CONSISTENCY,
    DATACENTER,
    DRY_RUN,
    INDEX,
    REASON,
    WOULD_WRITE,
)
from registry.http.requests.targets import parse_options, warning_headers, write_or_try
from registry.http.responses.errors import denial_headers
from registry.http.schemas.body_readers import (
    BodyError,
    Fields,
    encoded_bytes,
    fields,
    fields_of,
    object_schema,
    read_fields,
    record,
    text,
)
from registry.http.schemas.catalog_bodies import CHECK_KIND, NODE_KIND, SERVICE_KIND
from registry.http.schemas.catalog_objects import (
    CheckObject,
    NodeObject,
    NodeServiceObject,
    check_object,
    node_object,
    service_object,
)
from registry.http.schemas.objects import derived_from
from registry.runtime.background import Throttle, in_background
from registry.state.base import ReadResult
from registry.state.txn import (
    OPERATIONS_MAX,
    TOO_MANY,
    CheckOperation,
    KvOperation,
    KvResult,
    NodeOperation,
    ServiceOperation,
    Txn,
    TxnError,
    TxnOperation,
    TxnOutcome,
    TxnRead,
    is_write,
)
from registry.values.catalog import Check, Node, Service
from registry.values.fields.decoder import Converted, ObjectKind
from registry.values.text.durations import MILLISECOND

routes = Routes(is_namespaced=True)

_UNREADABLE: Final = ErrorResponse(400, "Failed to parse body: …")
_TOO_MANY: Final = ErrorResponse(413, f"{TOO_MANY} (… > …)")
_LARGE_VALUE: Final = ErrorResponse(413, 'Value for key "…" is too large (… > … bytes)')

#: Most results that are rendered on the event loop. A read of a key tree may return more, and is
#: then rendered in a thread.
_ROWS_MAX = 500

_LENGTH_LIMIT_HELP = "https://www.consul.io/docs/agent/options.html#txn_max_req_len"


def _kv(verb: str = "", key: bytes | None = None, **given: Any) -> KvOperation:
    if key is None and verb == "delete-tree":
        raise _UNREADABLE.error('delete-tree needs a Key; "" deletes every key')
    if verb == "get-or-empty":
        return KvOperation(verb="get", or_empty=True, key=key or b"", **given)
    # An unknown verb fails in the transaction, with the number of its operation.
    return KvOperation(verb=cast("Verb", verb), key=key or b"", **given)


_KEY: Final = Converted(text, str.encode)

_OPERATION_FIELDS: Final[Fields] = fields(
    kv=ObjectKind(fields_of(KvOperation, "or_empty", key=_KEY, value=encoded_bytes), _kv),
    node=record(NodeOperation, node=NODE_KIND),
    service=record(ServiceOperation, service=SERVICE_KIND),
    check=record(CheckOperation, check=CHECK_KIND),
)

_OPERATIONS_SCHEMA: Final = {
    "type": "array",
    "items": object_schema(_OPERATION_FIELDS),
    "maxItems": OPERATIONS_MAX,
}


class ResultObject(TypedDict, total=False):
    """The result of one operation. Only the field for its type is set."""

    KV: KvEntryObject
    Node: NodeObject
    Service: NodeServiceObject
    Check: CheckObject


@derived_from(TxnError)
class TxnErrorObject(ApiObject, frozen=True):
    pass


class TxnObject(TypedDict):
    """The outcome of a transaction. The last four fields exist only if it was read-only."""

    Results: list[ResultObject] | None
    Errors: list[TxnErrorObject] | None
    Index: NotRequired[int]
    LastContact: NotRequired[int]
    KnownLeader: NotRequired[bool]
    ConsistencyLevel: NotRequired[str]


#: A transaction with a longer body waits in a queue before it is decoded, because decoding is a
#: third of its cost.
_SHORT_BYTES = 1 << 10


@routes.put(
    "/v1/txn",
    DATACENTER,
    REASON,
    DRY_RUN,
    WOULD_WRITE,
    json_body(_OPERATIONS_SCHEMA),
    SuccessResponse(TxnObject, "All operations succeeded"),
    SuccessResponse(TxnObject, "An operation failed, so nothing was changed", 409),
    _UNREADABLE,
    _TOO_MANY,
    OVER_LIMIT,
    _LARGE_VALUE,
    conditional=(*BLOCKING, *CONSISTENCY),  # these apply only to read-only transactions
    is_consuls=True,
)
async def run(request: ApiRequest) -> ApiResponse:
    """Run several operations in a transaction."""
    limits = request.agent.config.limits
    limit = max(limits.txn_max_req_len, limits.kv_max_value_size)
    body = await body_within(request, limit, _LENGTH_LIMIT_HELP)
    if len(body) <= _SHORT_BYTES or INDEX.is_in(request):
        return await _answer(request, body)
    return await write_long(request, body, partial(_answer, request, body))


async def _answer(request: ApiRequest, body: bytes) -> ApiResponse:
    await wait_if_large(body)
    operations = _operations(request, _decoded(body))
    request.declare(each for operation in operations for each in _subjects(operation))
    try:
        return await _run(request, operations)
    except OperationsDenied as denial:
        errors = tuple(TxnError(position, text) for position, text in denial.texts.items())
        outcome = TxnOutcome(errors=errors)
        if any(map(is_write, operations)):
            response = await _response(outcome)
        else:
            response = await _read_response(ReadResult(index=0, value=outcome))
        response.headers += denial_headers(denial)
        return response


def _subjects(operation: TxnOperation) -> list[subjects.Subject]:
    if isinstance(operation, KvOperation):
        return subjects.of_key(operation.key, is_prefix=operation.verb.endswith("-tree"))
    if is_write(operation):
        verb = "deregister" if operation.verb.startswith("delete") else "register"
        return subjects.of_paths(f"/v1/catalog/{verb}")
    if isinstance(operation, CheckOperation):
        return subjects.of_node(operation.check.node)
    node = operation.node
    return subjects.of_node(node if isinstance(node, str) else node.node)


async def _run(request: ApiRequest, operations: tuple[TxnOperation, ...]) -> ApiResponse:
    if any(map(is_write, operations)):
        outcome = await write_or_try(request, Txn(operations=operations))
        if outcome is None:
            return ApiResponse(204)
        response = await _response(outcome)
        checks = (each for each in outcome.results if isinstance(each, Check))
        response.headers += await warning_headers(request, checks)
        return response
    query = TxnRead(operations=operations)
    meta = await ask(request, query, parse_options(request))
    return await _read_response(meta)


async def _read_response(meta: ReadResult[TxnOutcome]) -> ApiResponse:
    response = await _response(
        meta.value,
        Index=0,
        LastContact=meta.last_contact_ms * MILLISECOND,
        KnownLeader=meta.known_leader,
        ConsistencyLevel="",
    )
    # Transactions never block, so clients get no index to wait for.
    response.headers = index_headers(meta)[1:]
    return response


async def _response(outcome: TxnOutcome, **more: Any) -> ApiResponse:
    """Return a `TxnObject` with the outcome and `more` fields."""
    if outcome.errors:
        errors = list(map(TxnErrorObject.of, outcome.errors))
        return json_response({"Results": None, "Errors": errors, **more}, status=409)

    def show(throttle: Throttle | None = None) -> ApiResponse:
        results = list(map(_result_json, outcome.results))
        return json_response({"Results": results, "Errors": None, **more})

    return show() if len(outcome.results) <= _ROWS_MAX else await in_background(show)


def _result_json(result: KvResult | Node | Service | Check) -> dict[str, Any]:
    if isinstance(result, KvResult):
        return {"KV": entry_object((result.key, result.entry))}
    if isinstance(result, Node):
        return {"Node": node_object(result)}
    if isinstance(result, Service):
        return {"Service": service_object(result, null_tags=True)}
    return {"Check": check_object(result, null_tags=True)}


# Reading the body


def _decoded(body: bytes) -> list[Any]:
    """Decode the list in the body. Raise `HttpError` 413 if it is too long, or 400."""
    value = decode_json(body, _UNREADABLE)
    if not isinstance(value, list | None):
        raise _UNREADABLE.error("json: cannot unmarshal a value that is no list into api.TxnOps")
    if value is not None and len(value) > OPERATIONS_MAX:
        raise _TOO_MANY.error(len(value), OPERATIONS_MAX)
    return value or []


def _operations(request: ApiRequest, items: Sequence[Any]) -> tuple[TxnOperation, ...]:
    """Read the operations of the list. Ignore empty entries."""
    try:
        given = [
            read_fields({} if item is None else item, _OPERATION_FIELDS, "TxnOp") for item in items
        ]
    except BodyError as error:
        raise _UNREADABLE.error(str(error)) from None
    if any(len(each) > 1 for each in given):
        raise _UNREADABLE.error("an operation has only one of KV, Node, Service and Check")
    return tuple(_completed(request, operation) for each in given for operation in each.values())


def _completed(request: ApiRequest, operation: TxnOperation) -> TxnOperation:
    """Fill in the fields that depend on the agent. Raise `HttpError` 413 for too large a value."""
    replace = msgspec.structs.replace
    if isinstance(operation, NodeOperation):
        node = operation.node
        datacenter = node.datacenter or request.caller.datacenter
        return replace(operation, node=replace(node, datacenter=datacenter))
    if not isinstance(operation, KvOperation):
        return operation
    size = len(operation.value)
    limit = request.agent.config.limits.kv_max_value_size
    if size > limit:
        raise _LARGE_VALUE.error(operation.key, size, limit)
    return operation

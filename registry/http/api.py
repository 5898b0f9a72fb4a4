"""Request and response types of the API handlers, and the tables of routes.

A handler is an async function from an `ApiRequest` to an `ApiResponse`, or to a value that is sent
as JSON. It does not depend on a web server. Each family of endpoints is a module with its own
`Routes` table; `registry.http.app` joins the tables.
"""

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextvars import ContextVar
from functools import wraps
from typing import Any, NamedTuple, Protocol, get_args, get_origin
from urllib.parse import unquote_to_bytes

import msgspec

from registry.acl.filtered_results import Filtered, FilteringPermissions, is_anonymous, tenant_of
from registry.acl.permissions import Permissions
from registry.agent.acl.revocation import while_permissions_last
from registry.agent.caller import Caller
from registry.agent.facade import AgentFacade
from registry.enums import Resource
from registry.http.operations import (
    FILTERED_HEADER,
    MAYBE_FILTERED_HEADER,
    AnyToken,
    Body,
    ErrorResponse,
    Operation,
    Parameter,
    Requires,
    SuccessResponse,
    indexed,
)
from registry.http.operations import HttpError as HttpError
from registry.http.requests.query_string import Parameters
from registry.http.subjects import Subject, Subjects
from registry.plugin_api import Result
from registry.runtime.single_flight import SingleFlight
from registry.state.base import Query, ReadOptions, ReadResult
from registry.values.fields.annotations import return_type

JSON_TYPE = "application/json"
TEXT_TYPE = "text/plain; charset=utf-8"
HTML_TYPE = "text/html; charset=utf-8"

LAST_CONTACT = "X-Consul-Lastcontact"

FILTER_HEADERS: Mapping[Filtered, tuple[tuple[str, str], ...]] = {
    Filtered.NO: (),
    Filtered.MAYBE: ((MAYBE_FILTERED_HEADER, "true"),),
    Filtered.YES: ((FILTERED_HEADER, "true"),),
}

encode_json = msgspec.json.Encoder().encode


class Responder(Protocol):
    """Runs a request's query and renders the response. `ReadResponder` implements this."""

    def __call__[T](
        self, request: ApiRequest, query: Query[T], options: ReadOptions, render: Render[T]
    ) -> Awaitable[ApiResponse]: ...


async def read_and_render[T](
    request: ApiRequest, query: Query[T], options: ReadOptions, render: Render[T]
) -> ApiResponse:
    """The `Responder` that runs each query, and shares nothing with other requests."""
    return await render(await request.caller.read(query, options))


async def _leave_unfinished(request: ApiRequest, response: ApiResponse) -> None:
    """The default of `ApiRequest.finish`, for requests that did not come through the pipeline."""


class ApiRequest(msgspec.Struct, frozen=True):
    """A request as a handler gets it.

    `?dc=`, the read options and `?cached` are already resolved into `caller`, `options` and
    `is_cached` (`registry.http.requests.targets`). So `caller` reads and writes in the requested
    datacenter.
    """

    caller: Caller
    method: str
    path: str  # percent-decoded, without the query string
    # the key, name or id in the path: the text after a route pattern that ends in "/"
    argument: str
    query: Parameters
    headers: Mapping[str, str]  # names in lower case
    read_body: Callable[[int | None], Awaitable[bytes]]  # takes a size limit; raises 413 above it
    client: tuple[str, int] = ("", 0)
    pattern: str = ""  # the pattern of the route that matched
    read_parts: Callable[[int], AsyncIterator[bytes]] | None = None
    options: ReadOptions = ReadOptions()
    is_cached: bool = False  # whether `?cached` applies
    #: Lets equal blocking requests and streams share one read.
    shared: SingleFlight = msgspec.field(default_factory=SingleFlight)
    responder: Responder = read_and_render
    #: Encodes a response's headers, and indents and compresses its body. Requests with the same
    #: `?pretty` and `Accept-Encoding` can share the encoded response.
    finish: Callable[[ApiRequest, ApiResponse], Awaitable[None]] = _leave_unfinished
    #: The path and the query string as the client sent them.
    raw_target: tuple[bytes, bytes] = (b"", b"")
    #: Records which keys, services and nodes the request accesses (`registry.http.subjects`). None
    #: if neither `block_endpoints` nor the audit log needs them.
    subjects: Subjects | None = None

    @property
    def agent(self) -> AgentFacade:
        """The agent that has received the request."""
        return self.caller.agent

    def shows_key(self, name: str | bytes) -> bool:
        """Whether `block_endpoints` allows this key to appear in a list of key names."""
        return self.subjects is None or self.subjects.allows_key(name)

    def declare(self, subjects: Iterable[Subject]) -> None:
        """Declare that the request also accesses data that its path does not name.

        Raises `HttpError` 403 if `block_endpoints` forbids that data.
        """
        if self.subjects is not None:
            self.subjects.declare(subjects)

    @property
    def token(self) -> str:
        """The token that the client sent, else the agent's default token, else ""."""
        return self.caller.token

    @property
    def tenant(self) -> str:
        return tenant_of(self.token, self.client[0])

    async def authorize(self, requires: Requires | AnyToken) -> Permissions:
        """Check that the token has the required permission, and return all of its permissions.

        Raises `PermissionDenied`, or `requires.denial` if that is set.
        """
        permissions = await self.caller.permissions()
        if isinstance(requires, Requires):
            requires.validate(permissions, node=self.agent.node_name, argument=self.argument)
        return permissions

    async def body(self, limit: int | None = None) -> bytes:
        """Return the whole body. Raise `HttpError` 413 if it is over `limit` bytes."""
        return await self.read_body(limit)

    async def body_parts(self, limit: int) -> AsyncIterator[bytes]:
        """Yield the body in parts, for bodies too large for memory. Raises like `body`."""
        if self.read_parts is None:
            yield await self.read_body(limit)
            return
        async for part in self.read_parts(limit):
            yield part


#: Charges so many bytes to the memory budget until the current request is answered. None unless
#: the request came through an HTTP connection.
count_objects: ContextVar[Callable[[int], None] | None] = ContextVar("count_objects", default=None)


class HeaderName(bytes):
    """A header's name in lower case, as ASGI requires, which remembers its spelling."""

    #: The start of the header's line in both forms, from the line feed to the colon.
    in_lower_case: bytes
    as_spelled: bytes

    def __new__(cls, spelling: str) -> HeaderName:
        name = super().__new__(cls, spelling.lower(), "ascii")
        name.as_spelled = f"\n{spelling}:".encode()
        name.in_lower_case = name.as_spelled.lower()
        return name


Head = tuple[tuple[HeaderName, bytes], ...]


class ApiResponse(msgspec.Struct):
    """Status, body, content type ("" = no Content-Type header) and other headers."""

    status: int = 200
    body: bytes = b""
    content_type: str = ""
    headers: list[tuple[str, str]] = []
    #: Whether `body` is JSON that `?pretty` may re-indent. Set by `json_response`.
    is_json: bool = False
    #: A long body in several parts, used instead of `body`. A handler stores one JSON array per
    #: part (`registry.http.responses.long_responses`). The pipeline merges them into one array, and
    #: replaces the parts with the chunks to send.
    pieces: deque[bytes] | None = None
    #: Replaces `body`: chunks to send as they arrive (monitor, snapshot).
    stream: AsyncIterator[bytes] | None = None
    #: Whether `stream` only ends when the client disconnects or the server stops.
    is_endless: bool = False
    #: Whether the stream is valid wherever it is cut between two parts, like the live log and
    #: unlike a snapshot. `is_endless` implies this.
    is_feed: bool = False
    #: Whether `body` is a file, which is compressed more thoroughly.
    is_file: bool = False
    #: The encoded headers. The pipeline sets them when the response is finished.
    head: Head = ()


#: A handler, or a function that returns the value of a JSON response (None: no body).
type Endpoint = Callable[[ApiRequest], Awaitable[Any]]
type Render[T] = Callable[[ReadResult[T]], Awaitable[ApiResponse]]


class ReadResponse[T](ApiResponse):
    """A response with a `T` as JSON, and with the index headers of a read."""


def json_response(
    value: Any, meta: ReadResult | Result[Any] | None = None, status: int = 200
) -> ApiResponse:
    """Return `value` as JSON. If `meta` is given, add `X-Consul-Index` and its related headers.

    The pipeline later escapes `<>&` and applies `?pretty`.
    """
    response = ApiResponse(status, encode_json(value), JSON_TYPE, is_json=True)
    if meta is not None:
        response.headers = index_headers(meta)
    return response


def text_response(text: str, status: int = 200) -> ApiResponse:
    """Return a response with this plain text and status."""
    return ApiResponse(status, text.encode("utf-8", "surrogateescape"), TEXT_TYPE)


def empty_response(status: int = 200, meta: ReadResult | None = None) -> ApiResponse:
    return ApiResponse(status, headers=index_headers(meta) if meta is not None else [])


def index_headers(meta: ReadResult | Result[Any]) -> list[tuple[str, str]]:
    """Return the headers of a read: its index (never 0), whether a leader is known, the time since
    the last contact with the leader, and whether ACLs filtered the result.
    """
    return [
        ("X-Consul-Index", str(meta.index or 1)),
        ("X-Consul-Knownleader", "true" if meta.known_leader else "false"),
        (LAST_CONTACT, str(meta.last_contact_ms)),
        *FILTER_HEADERS[meta.filtered],
    ]


def filter_headers(
    request: ApiRequest, permissions: FilteringPermissions, *resources: Resource
) -> tuple[tuple[str, str], ...]:
    """Return the headers that tell whether ACL rules for these resources have filtered a list."""
    if is_anonymous(request.token):
        return FILTER_HEADERS[Filtered.MAYBE] if any(map(permissions.hides_some, resources)) else ()
    return FILTER_HEADERS[Filtered.YES] if permissions.has_hidden else ()


Handler = Callable[[ApiRequest], Awaitable[ApiResponse]]
Part = Operation | Parameter | str | Body | SuccessResponse | ErrorResponse | Requires | AnyToken
Parts = tuple[Part, ...]

#: The agent answers these paths itself, so no server checks the token. Each operation needs a
#: `Requires`.
AGENT_PATHS = ("/v1/agent/", "/v1/event/", "/v1/operator/keyring", "/debug/")


class Route(NamedTuple):
    """The handler for one method of a pattern, and its description for the API document."""

    handler: Handler
    operations: tuple[Operation, ...] = ()
    #: Whether this write is Consul's, and so ignores parameters that it does not declare.
    is_consuls: bool = False


class Routes:
    """The routes of one group of endpoints, such as `/v1/kv/`: pattern -> method -> route.

    A pattern is an exact path, or a prefix that ends in "/". The rest of the path then becomes
    `request.argument`, percent-decoded but otherwise unchanged. The
    longest matching pattern wins. Every route has an `Operation` for each form of its path;
    `/v1/openapi.json` is made from them.
    """

    def __init__(self, **common: Any) -> None:
        """`common` has field values that every `Operation` of this table gets."""
        self.table: dict[str, dict[str, Route]] = {}
        self._common = common

    def add[Function: Endpoint](
        self, method: str, pattern: str, *parts: Part, is_consuls: bool = False, **more: Any
    ) -> Callable[[Function], Function]:
        """Return a decorator that registers a function as the handler of `method` and `pattern`.

        Stack several decorators to document variants of a path, such as `/v1/kv/` with and without
        a key.

        `parts` are the operation's parameters, body, responses and errors, or whole `Operation`
        objects. A string is a fixed part of the path. The function's docstring is the description,
        and its return type is the response unless `parts` have one. `more` sets other fields of the
        `Operation`.

        A write rejects undeclared parameters, unless `is_consuls` says that Consul has it too.
        """

        def register(function: Function) -> Function:
            operations = _only(Operation, parts)
            returned = ApiResponse if operations else return_type(function, ApiResponse)
            if not operations and (parts or returned is not ApiResponse):
                operations = (_operation(function.__doc__ or "", returned, parts, more),)
            operations = tuple(msgspec.structs.replace(each, **self._common) for each in operations)
            methods = self.table.setdefault(pattern, {})
            others = methods[method].operations if method in methods else ()
            handler = _handler(function, returned)
            if operations and (requires := operations[0].requires):
                handler = authorized(handler, requires, _only(Parameter, operations[0].path))
            elif pattern.startswith(AGENT_PATHS):
                raise TypeError(f"{method} {pattern} must declare its permission with Requires")
            methods[method] = Route(handler, operations + others, is_consuls)
            return function

        return register

    def get[Function: Endpoint](
        self, pattern: str, *parts: Part, **more: Any
    ) -> Callable[[Function], Function]:
        return self.add("GET", pattern, *parts, **more)

    def put[Function: Endpoint](
        self, pattern: str, *parts: Part, **more: Any
    ) -> Callable[[Function], Function]:
        return self.add("PUT", pattern, *parts, **more)

    def post[Function: Endpoint](
        self, pattern: str, *parts: Part, **more: Any
    ) -> Callable[[Function], Function]:
        return self.add("POST", pattern, *parts, **more)

    def delete[Function: Endpoint](
        self, pattern: str, *parts: Part, **more: Any
    ) -> Callable[[Function], Function]:
        return self.add("DELETE", pattern, *parts, **more)


def _only[T](kind: type[T], parts: Parts) -> tuple[T, ...]:
    return tuple(part for part in parts if isinstance(part, kind))


def _operation(doc: str, returned: Any, parts: Parts, more: dict[str, Any]) -> Operation:
    summary, _, about = doc.partition("\n")
    named = [part for part in parts if isinstance(part, Parameter | str)]
    operation = Operation(
        summary=summary.removesuffix("."),
        about=" ".join(about.split()),
        path=tuple(part for part in named if isinstance(part, str) or part.location == "path"),
        parameters=tuple(part for part in _only(Parameter, parts) if part.location != "path"),
        body=next(iter(_only(Body, parts)), None),
        responses=_only(SuccessResponse, parts) or _success_responses(returned),
        errors=_only(ErrorResponse, parts),
        requires=next((part for part in parts if isinstance(part, Requires | AnyToken)), None),
    )
    return msgspec.structs.replace(operation, **more)


def _success_responses(returned: Any) -> tuple[SuccessResponse, ...]:
    if returned is ApiResponse:
        return ()
    if get_origin(returned) is ReadResponse:
        return (indexed(get_args(returned)[0]),)
    return (SuccessResponse(about="Done") if returned is type(None) else SuccessResponse(returned),)


def _handler(function: Callable[[ApiRequest], Awaitable[Any]], returned: Any) -> Handler:
    if returned is ApiResponse or get_origin(returned) is ReadResponse:
        return function

    @wraps(function)
    async def handle(request: ApiRequest) -> ApiResponse:
        value = await function(request)
        return ApiResponse() if returned is type(None) else json_response(value)

    return handle


def authorized(
    handler: Handler, requires: Requires | AnyToken, path: tuple[Parameter, ...] = ()
) -> Handler:
    """Wrap `handler` so that it first checks the permission `requires`.

    If a parameter in `path` is missing, that error takes precedence over a denial.
    """

    @wraps(handler)
    async def handle(request: ApiRequest) -> ApiResponse:
        if not request.agent.config.acl.enabled:
            return await handler(request)
        for parameter in path:
            parameter.of(request)
        permissions = await request.authorize(requires)
        response = await handler(request)
        if response.stream is not None:
            is_feed = response.is_feed or response.is_endless
            response.stream = while_permissions_last(
                request.caller, permissions, response.stream, is_feed=is_feed
            )
        return response

    return handle


def decode_path(raw: bytes) -> str:
    """Decode a request path. Invalid UTF-8 bytes are kept as surrogates."""
    path = raw.decode("utf-8", "surrogateescape")  # `in` is much faster for text than for bytes
    return unquote_to_bytes(raw).decode("utf-8", "surrogateescape") if "%" in path else path

"""The parts of an operation: parameters, body, responses and errors.

Each route has an `Operation` for each form of its path. A handler reads a parameter and raises an
error through the same object that describes it in `/v1/openapi.json`: `FLAGS.of(request)`,
`raise UNKNOWN.error(name)`. `registry.http.requests.params` has the parameters that operations
share.

In the text of an `ErrorResponse`, "…" matches any text: `unknown service ID: …`. From status 500
up, the listed texts are complete: no other text occurs. Consul's servers return 500 for many client
errors, and clients look for these texts, so they are kept. All other errors of clients have a
status below 500.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Literal, Protocol, override

import msgspec

from registry.acl.permissions import Permissions
from registry.enums import Access, Resource
from registry.errors import PermissionDenied, RegistryError
from registry.http.requests.query_string import Parameters
from registry.values.text.quote import quote

JSON_MEDIA: Final = "application/json"
TEXT_MEDIA: Final = "text/plain"
BYTES_MEDIA: Final = "application/octet-stream"

Schema = Mapping[str, Any]


def one_of(*texts: str) -> Schema:
    return {"type": "string", "enum": list(texts)}


TEXT: Final[Schema] = {"type": "string"}
BOOLEAN: Final[Schema] = one_of("true", "false", "1", "0")
FLAG: Final[Schema] = one_of("", *BOOLEAN["enum"])
UINT64: Final[Schema] = {"type": "integer", "minimum": 0, "maximum": (1 << 64) - 1}
BYTES: Final[Schema] = {"type": "string", "format": "binary"}

#: Shape of a response without a body.
NOTHING: Final = None

#: Response headers which say that ACLs have, or may have, removed items from a result.
FILTERED_HEADER: Final = "X-Consul-Results-Filtered-By-ACLs"
MAYBE_FILTERED_HEADER: Final = "X-Registry-Results-May-Be-Filtered"
#: A response has at most one of these headers.
ACL_HEADERS: Final = (FILTERED_HEADER, MAYBE_FILTERED_HEADER)
INDEX_HEADERS: Final = (
    "X-Consul-Index",
    "X-Consul-KnownLeader",
    "X-Consul-LastContact",
    *ACL_HEADERS,
)

_FLAG_VALUES: Final = {
    **dict.fromkeys(("1", "t", "true", "yes", "on"), True),
    **dict.fromkeys(("0", "f", "false", "no", "off"), False),
}

_GAP: Final = re.compile('"…"|…')
_SYNTAX: Final = re.compile(r"[\\^$.|?*+()\[\]{}]")


class HttpError(RegistryError):
    """Makes the API respond with this status, text and headers."""

    def __init__(self, status: int, text: str, headers: tuple[tuple[str, str], ...] = ()) -> None:
        self.status = status
        self.text = text
        self.headers = headers
        super().__init__(text)


class ErrorResponse(msgspec.Struct, frozen=True):
    """An error response: status and text. Without text it has no body."""

    status: int
    text: str = ""

    def error(self, *details: Any, headers: Iterable[tuple[str, str]] = ()) -> HttpError:
        """Return the error to raise, with each "…" in the text replaced by the next of `details`.

        Where the placeholder stands in double quotes, its replacement is escaped.
        """
        left = iter(details)
        text = _GAP.sub(lambda gap: (str if gap[0] == "…" else quote)(next(left)), self.text)
        return HttpError(self.status, text, tuple(headers))

    def pattern(self) -> str:
        """Return the text as an unanchored regular expression in the dialect of JSON Schema."""
        return r"[\s\S]*".join(_SYNTAX.sub(r"\\\g<0>", part) for part in self.text.split("…"))


ACL_DISABLED: Final = ErrorResponse(401, "ACL support disabled")
_UNCLEAR_FLAG: Final = ErrorResponse(400, "Invalid value for ?…: it has to be either true or false")


def rejections(*texts: str) -> tuple[ErrorResponse, ...]:
    """Describe errors that a lower layer raises: one response with status 500 for each text."""
    return tuple(ErrorResponse(500, text) for text in texts)


class RequestValues(Protocol):
    """The parts of a request that can contain a parameter."""

    @property
    def argument(self) -> str: ...
    @property
    def query(self) -> Parameters: ...
    @property
    def headers(self) -> Mapping[str, str]: ...


class Parameter(msgspec.Struct, frozen=True, eq=False):
    """A string parameter in the query, a header or the path. Subclasses parse other types."""

    name: str
    about: str
    schema: Schema = msgspec.field(default_factory=lambda: TEXT)
    location: Literal["query", "path", "header"] = "query"
    repeated: bool = False
    required: bool = False
    errors: tuple[ErrorResponse, ...] = ()
    #: The error if the request has no value. It makes the parameter required.
    missing: ErrorResponse | None = None

    def of(self, request: RequestValues) -> Any:
        """Return the first value or "", or the list of all values if it may be repeated."""
        value = request.query.get_all(self.name) if self.repeated else self.text_of(request)
        if not value and self.missing:
            raise self.missing.error()
        return value

    def is_in(self, request: RequestValues) -> bool:
        """Whether the query string has the parameter, even without a value."""
        return self.name in request.query.names

    def text_of(self, request: RequestValues) -> str:
        if self.location == "query":
            return request.query.get(self.name)
        if self.location == "header":
            return request.headers.get(self.name.lower(), "")
        return valid_text(request.argument)

    def bytes_of(self, request: RequestValues) -> bytes:
        """Return the value as the client sent it, which may be invalid UTF-8."""
        if self.location == "path":
            return request.argument.encode("utf-8", "surrogateescape")
        return request.query.get_bytes(self.name)

    def all_errors(self) -> tuple[ErrorResponse, ...]:
        return (self.missing, *self.errors) if self.missing else self.errors


def parse_bool(text: str) -> bool:
    """Parse a value such as `true`, `0` or `on`. Raise `ValueError` with Go's error text."""
    if (value := _FLAG_VALUES.get(text.lower())) is None:
        raise ValueError("invalid syntax")
    return value


class QueryFlag(Parameter, frozen=True):
    """A query parameter that is on if it is present, unless its value is false, such as `0`."""

    schema: Schema = msgspec.field(default_factory=lambda: FLAG)
    #: Whether a value that is neither true nor false is refused. Otherwise such a value counts as
    #: true, as in Consul. Set it for each flag that decides what a request changes.
    is_strict: bool = False

    @override
    def of(self, request: RequestValues) -> bool:
        return self.name in request.query.names and self._value(request.query.get_all(self.name))

    def _value(self, texts: list[str]) -> bool:
        try:
            (value,) = {parse_bool(text or "true") for text in texts}
        except ValueError:  # also raised if repeated values contradict each other
            if self.is_strict:
                raise _UNCLEAR_FLAG.error(self.name) from None
            return True
        return value

    @override
    def all_errors(self) -> tuple[ErrorResponse, ...]:
        return (*self.errors, _UNCLEAR_FLAG) if self.is_strict else self.errors


class Parsed[T](Parameter, frozen=True, kw_only=True):
    """A query parameter whose text `parse` converts."""

    parse: Callable[[str], T]
    #: The error if `parse` raises `ValueError`. In its text, "…" in quotes is replaced by the
    #: value, and … without quotes by the reason.
    invalid: ErrorResponse
    #: Whether an empty value is parsed, too. Otherwise it counts as missing.
    parses_empty: bool = False

    @override
    def of(self, request: RequestValues) -> T | None:
        """Return the value, or None if it is missing."""
        query = request.query
        if self.name in query.names and ((text := query.get(self.name)) or self.parses_empty):
            try:
                return self.parse(text)
            except ValueError as error:
                details = (text, error) if '"…"' in self.invalid.text else (error,)
                raise self.invalid.error(*details) from None
        if self.missing:
            raise self.missing.error()
        return None

    @override
    def all_errors(self) -> tuple[ErrorResponse, ...]:
        return (*super().all_errors(), self.invalid)


def argument(name: str, about: str, missing: str = "", schema: Schema = TEXT) -> Parameter:
    """Return a parameter in the path. `missing` is the error text if it is empty."""
    error = ErrorResponse(400, missing) if missing else None
    return Parameter(name, about, schema, "path", required=True, missing=error)


def valid_text(text: str) -> str:
    """Replace invalid UTF-8 by U+FFFD, as in JSON, so that the text can be stored."""
    if text.isascii():
        return text
    return text.encode("utf-8", "surrogateescape").decode("utf-8", "replace")


class Body(msgspec.Struct, frozen=True):
    """A request body. `shape` is a type or a JSON schema."""

    shape: Any
    about: str = ""
    media: str = JSON_MEDIA
    required: bool = True
    errors: tuple[ErrorResponse, ...] = ()


class SuccessResponse(msgspec.Struct, frozen=True):
    """A successful response. `shape` is a type or a JSON schema, the same for each media type."""

    shape: Any = NOTHING
    about: str = "OK"
    status: int = 200
    media: tuple[str, ...] = (JSON_MEDIA,)
    headers: tuple[str, ...] = ()


PLAIN_TEXT: Final = SuccessResponse(TEXT, media=(TEXT_MEDIA,))


def indexed(shape: Any, about: str = "OK", media: str = JSON_MEDIA) -> SuccessResponse:
    """Describe a response with the index headers of a read."""
    return SuccessResponse(shape, about, media=(media,), headers=INDEX_HEADERS)


#: Placeholders for the name in a `Requires`. `OWN_NODE` is the agent's node, and `ARGUMENT` the
#: name in the path. With `EACH`, the handler checks each object that the request touches.
OWN_NODE, ARGUMENT, EACH = "{node}", "{argument}", "{each}"


class Requires(msgspec.Struct, frozen=True):
    """The permission that an operation needs, if the agent checks it and not a server.

    It is validated before the handler runs. A streamed response ends when the permissions change.
    """

    resource: Resource
    name: str
    access: Access
    #: The error in place of "Permission denied".
    denial: ErrorResponse | None = None

    def validate(self, permissions: Permissions, *, node: str, argument: str) -> None:
        """Raise `PermissionDenied` or the `denial`, unless the permissions include this one."""
        if self.name != EACH:
            names = {OWN_NODE: node, ARGUMENT: argument}
            try:
                permissions.validate(self.resource, names.get(self.name, self.name), self.access)
            except PermissionDenied as denied:
                if self.denial is None:
                    raise
                raise self.denial.error() from denied


class AnyToken:
    """Takes the place of `Requires` in an operation that needs no permission.

    A request without a token is served. An unknown token is still rejected.
    """


ANY_TOKEN: Final = AnyToken()


class Operation(msgspec.Struct, frozen=True, kw_only=True):
    """Describes one form of a route: its path, parameters, body, responses and errors.

    If the route's pattern ends in "/", `path` lists the rest: parameters and fixed text.
    """

    summary: str
    path: tuple[Parameter | str, ...] = ()
    parameters: tuple[Parameter, ...] = ()
    body: Body | None = None
    responses: tuple[SuccessResponse, ...] = (SuccessResponse(about="Done"),)
    errors: tuple[ErrorResponse, ...] = ()
    about: str = ""
    #: Parameters that apply only with certain bodies, such as `?stale` for a read-only transaction.
    #: The handler evaluates them, not the pipeline.
    conditional: tuple[Parameter, ...] = ()
    requires: Requires | AnyToken | None = None
    #: Whether Consul scopes this data by namespace, partition or peer. If so, a request that names
    #: such a scope is rejected.
    is_namespaced: bool = False
    #: Whether an id in the path may be a credential, which logs must not show in full.
    has_secret_ids: bool = False
    #: Whether this route's path lies inside the prefix of another route. Requests with a method
    #: that this route lacks then go to the other route.
    is_overlay: bool = False

    def path_template(self) -> str:
        return "".join(part if isinstance(part, str) else f"{{{part.name}}}" for part in self.path)

    def all_parameters(self) -> list[Parameter]:
        """Return the parameters of the path, then the others."""
        in_path = [part for part in self.path if isinstance(part, Parameter)]
        return [*in_path, *self.parameters, *self.conditional]

    def all_errors(self) -> list[ErrorResponse]:
        """Return the distinct errors of the operation, its parameters and its body."""
        found = list(self.errors)
        for parameter in self.all_parameters():
            found.extend(parameter.all_errors())
        if self.body is not None:
            found.extend(self.body.errors)
        if isinstance(self.requires, Requires) and self.requires.denial is not None:
            found.append(self.requires.denial)
        return list(dict.fromkeys(found))


def matches(errors: Iterable[ErrorResponse], status: int, text: str) -> bool:
    """Whether a response has the status and text of one of the errors."""
    return any(each.status == status and re.fullmatch(each.pattern(), text) for each in errors)

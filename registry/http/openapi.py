"""`/v1/openapi.json`: the OpenAPI 3.1 document of the API, made from the routes.

Each route describes itself (`registry.http.operations`). This module adds what applies to all
requests: general errors and authentication. A plugin route without a description is listed with the
first line of its handler's docstring. A core route without a description is not listed, because it
only returns errors.
"""

import asyncio
import inspect
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import count, groupby
from operator import attrgetter
from typing import Any, Final, get_args, get_type_hints

import msgspec
from msgspec import UnsetType

from registry import COMPATIBLE_VERSION
from registry.http.api import JSON_TYPE, ApiRequest, ApiResponse, Routes
from registry.http.dispatch.pipeline import RESTRICTED
from registry.http.dispatch.routing import RoutedPattern, Router
from registry.http.operations import (
    FILTERED_HEADER,
    MAYBE_FILTERED_HEADER,
    NOTHING,
    TEXT_MEDIA,
    ErrorResponse,
    Operation,
    Parameter,
    SuccessResponse,
    argument,
)
from registry.http.requests.params import ABSENT, DATACENTER, PRETTY
from registry.http.subjects import BLOCKED

PATH: Final = "/v1/openapi.json"

#: Methods in the document. OPTIONS and errors for other methods are the same everywhere.
_METHODS: Final = ("GET", "PUT", "POST", "DELETE")

_DESCRIPTION: Final = """\
Errors are plain text. A parameter without a value counts as set. An argument in the path may \
contain any character if it is escaped, even a slash. Many client errors have status 500, as \
clients of this API expect; the texts are listed with each operation."""

_HEADERS: Final[Mapping[str, tuple[str, Mapping[str, Any]]]] = {
    "X-Consul-Index": (
        "Index of the state that the response shows.",
        {"type": "integer", "minimum": 0},
    ),
    "X-Consul-KnownLeader": ("Whether there is a leader.", {"enum": ["true", "false"]}),
    "X-Consul-LastContact": (
        "Milliseconds since the last contact with the leader.",
        {"type": "integer"},
    ),
    FILTERED_HEADER: ("Only if the token's rules hide a part of the response.", {"enum": ["true"]}),
    MAYBE_FILTERED_HEADER: (
        "Only without a token: the anonymous rules do not cover all that the request asks for.",
        {"enum": ["true"]},
    ),
    "X-Consul-ContentHash": ("For the next request's `hash`.", {"type": "string"}),
    "X-Consul-Reason": ("The health that the status code stands for.", {"type": "string"}),
}

#: Errors that the pipeline may return for any request.
_BY_PIPELINE: Final = (
    ErrorResponse(400, "…"),
    ErrorResponse(403, BLOCKED),
    ErrorResponse(403, RESTRICTED),
    ErrorResponse(413, "Too large: …"),
    ErrorResponse(414, "Too large: …"),
    ErrorResponse(429, "Too many connections from this address: …"),
    ErrorResponse(431, "…"),
)
_BY_ROUTER: Final = (ErrorResponse(301), ErrorResponse(400))

_STATUS_NAMES: Final = {
    301: "Redirect to the normalized path",
    400: "Invalid request",
    401: "Not supported",
    403: "Not allowed here",
    404: "Not found",
    409: "Conflict with another change",
    413: "Too large",
    414: "URL too long",
    415: "Not available in this form",
    429: "Too many connections",
    431: "Headers too large",
    500: "Rejected",
}


def routes_of(router: Router) -> Routes:
    """Return the route of `/v1/openapi.json`, which describes the endpoints of `router`."""
    routes = Routes()
    made: list[bytes] = []

    @routes.get(PATH, SuccessResponse({"type": "object"}, "An OpenAPI 3.1 document"))
    async def openapi(request: ApiRequest) -> ApiResponse:
        """Describe this API."""
        if not made:
            made.append(await asyncio.to_thread(_encoded, router.endpoints()))
        return ApiResponse(200, made[0], JSON_TYPE, is_json=True)

    return routes


def _encoded(endpoints: Iterable[RoutedPattern]) -> bytes:
    return json.dumps(document(endpoints), separators=(",", ":")).encode()


def document(endpoints: Iterable[RoutedPattern]) -> dict[str, Any]:
    """Return the OpenAPI document for these endpoints."""
    forms = sorted(forms_of(endpoints), key=lambda item: (item[0], _METHODS.index(item[1])))
    shared = _Components([form for _, _, form in forms])
    paths = {
        path: {method.lower(): _operation(path, method, form, shared) for _, method, form in group}
        for path, group in groupby(forms, key=lambda item: item[0])
    }
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "registry",
            "version": COMPATIBLE_VERSION,
            "description": _DESCRIPTION,
        },
        "servers": [{"url": ".."}],  # relative to `PATH`, so it holds under a proxy's prefix
        "security": [{}, {"token": []}, {"bearer": []}],
        "tags": [{"name": tag} for tag in sorted({_tag(path) for path in paths})],
        "paths": paths,
        "components": {
            **shared.sections,
            "headers": {
                name: {"description": about, "schema": dict(schema)}
                for name, (about, schema) in _HEADERS.items()
            },
            "securitySchemes": {
                "token": {"type": "apiKey", "in": "header", "name": "X-Consul-Token"},
                "bearer": {"type": "http", "scheme": "bearer"},
            },
        },
    }


class _Components:
    """The `components` of the OpenAPI document: types, parameters and errors that are shared."""

    def __init__(self, forms: list[Operation]) -> None:
        shapes = (part.shape for form in forms for part in (*form.responses, form.body) if part)
        self._types = [shape for shape in shapes if not isinstance(shape, Mapping | None)]
        self._schemas, named = msgspec.json.schema_components(
            self._types, ref_template="#/components/schemas/{name}"
        )
        for struct in _structs(msgspec.inspect.multi_type_info(self._types)):
            _release_unset(named[struct.__name__], struct)
        self.sections = {"schemas": named, "parameters": {}, "responses": {}}

    def schema(self, shape: Any) -> dict[str, Any]:
        """Return the JSON schema of `shape`, which is a type or already a schema."""
        is_type = not isinstance(shape, Mapping)
        return dict(self._schemas[self._types.index(shape)] if is_type else shape)

    def refer(self, section: str, name: str, value: dict[str, Any]) -> dict[str, Any]:
        """Return a `$ref` to `value`. If `name` is taken, append a number, as in `name-1`."""
        known = self.sections[section]
        names = (f"{name}-{number}" if number else name for number in count())
        free = next(each for each in names if known.get(each, value) == value)
        known[free] = value
        return {"$ref": f"#/components/{section}/{free}"}


def forms_of(endpoints: Iterable[RoutedPattern]) -> Iterator[tuple[str, str, Operation]]:
    """Yield path, method and operation, with the parameters and errors common to all operations."""
    for endpoint in endpoints:
        for method in _METHODS:
            for form in endpoint.operations.get(method, ()):
                completed = _completed(form)
                yield endpoint.pattern + form.path_template(), method, completed


def default_operation(path: str, endpoint: object, *, takes_datacenter: bool) -> Operation:
    """Describe a plugin's route by its docstring. `path` is like `/things/{name}`."""
    about = inspect.getdoc(endpoint) or f"Served by a plugin at {path}"
    parts = re.split(r"\{(\w+)\}", path)[1:]  # parameter names alternate with fixed text
    rest = [text if at % 2 else argument(text, "Any text.") for at, text in enumerate(parts)]
    return Operation(
        summary=about.partition("\n")[0],
        about=about.partition("\n")[2].strip(),
        errors=tuple(ErrorResponse(status, "…") for status in (400, 403, 404, 500)),
        path=tuple(part for part in rest if part != ""),
        parameters=(DATACENTER,) if takes_datacenter else (),
        responses=(SuccessResponse({}, media=("*/*",)),),
    )


def _completed(form: Operation) -> Operation:
    parameters = [*form.parameters, PRETTY]
    errors = list(_BY_PIPELINE)
    if form.is_namespaced:
        parameters.extend(ABSENT)
    if form.path:
        errors.extend(_BY_ROUTER)
    return msgspec.structs.replace(
        form, parameters=tuple(parameters), errors=(*form.errors, *errors)
    )


def _tag(path: str) -> str:
    parts = path.split("/")
    return parts[2] if path.startswith("/v1/") and len(parts) > 2 else "root"


def _operation(path: str, method: str, form: Operation, shared: _Components) -> dict[str, Any]:
    words = [part.strip("{}") for part in path.split("/")]
    rendered: dict[str, Any] = {
        "operationId": "_".join([method.lower(), *(word for word in words if word)]),
        "summary": form.summary,
        "tags": [_tag(path)],
        "parameters": [_parameter(each, shared) for each in form.all_parameters()],
        "responses": _responses(form, shared),
    }
    if form.about:
        rendered["description"] = form.about
    if form.body is not None:
        rendered["requestBody"] = {
            "description": form.body.about,
            "required": form.body.required,
            "content": {form.body.media: {"schema": shared.schema(form.body.shape)}},
        }
    return rendered


def _parameter(parameter: Parameter, shared: _Components) -> dict[str, Any]:
    schema = dict(parameter.schema)
    rendered = {
        "name": parameter.name,
        "in": parameter.location,
        "description": parameter.about,
        "required": parameter.required or parameter.missing is not None,
        "schema": {"type": "array", "items": schema} if parameter.repeated else schema,
    }
    if parameter.location == "query" and "" in schema.get("enum", ()):
        rendered["allowEmptyValue"] = True
    return shared.refer("parameters", parameter.name, rendered)


def _responses(form: Operation, shared: _Components) -> dict[str, Any]:
    found: dict[str, dict[str, Any]] = {}
    for response in form.responses:
        rendered = found.setdefault(str(response.status), {"description": response.about})
        if response.headers:
            rendered["headers"] = {name: _header(name) for name in response.headers}
        if response.shape is not NOTHING:
            content = rendered.setdefault("content", {})
            for media in response.media:
                schema = shared.schema(response.shape)
                known = content.get(media)
                content[media] = {
                    "schema": {"anyOf": [known["schema"], schema]} if known else schema
                }
    status_of = attrgetter("status")
    for status, errors in groupby(sorted(form.all_errors(), key=status_of), status_of):
        name = str(status)
        rendered = found.get(name, {})
        _add_errors(rendered, status, list(errors))
        if name not in found:
            found[name] = shared.refer("responses", name, rendered)
    return dict(sorted(found.items()))


def _add_errors(rendered: dict[str, Any], status: int, errors: list[ErrorResponse]) -> None:
    """Add the error texts to the OpenAPI description of a status.

    For a status of 500 or more no other texts can occur, so they also become the schema's pattern.
    """
    texts = [each.text for each in errors if each.text not in ("", "…")]
    listed = "".join(f"\n- `{text}`" for text in texts)
    rendered.setdefault("description", _STATUS_NAMES.get(status, "Rejected"))
    rendered["description"] += listed and f":\n{listed}"
    if any(each.text for each in errors):
        schema: dict[str, Any] = {"type": "string"}
        if status >= 500:
            patterns = "|".join(dict.fromkeys(each.pattern() for each in errors))
            schema["pattern"] = f"^({patterns})$"
        rendered.setdefault("content", {}).setdefault(TEXT_MEDIA, {"schema": schema})


def _structs(info: Any) -> set[type[msgspec.Struct]]:
    """Return all structs in a type description or a sequence of them."""
    found: set[type[msgspec.Struct]] = set()
    left = [info]
    while left:
        item = left.pop()
        if isinstance(item, msgspec.inspect.StructType):
            if item.cls in found:
                continue
            found.add(item.cls)
        if isinstance(item, (list, tuple)):
            left.extend(item)
        elif isinstance(item, msgspec.Struct):
            left.extend(getattr(item, name) for name in item.__struct_fields__)
    return found


def _release_unset(schema: dict[str, Any], struct: type[msgspec.Struct]) -> None:
    """Mark fields that may be UNSET as optional, although they have no default."""
    hints = get_type_hints(struct)
    names = zip(struct.__struct_fields__, struct.__struct_encode_fields__, strict=True)
    free = {api_name for name, api_name in names if UnsetType in get_args(hints[name])}
    schema["required"] = [name for name in schema.get("required", ()) if name not in free]


def _header(name: str) -> dict[str, Any]:
    """Describe a response header: by reference if the core defines it, else as a plain string."""
    if name in _HEADERS:
        return {"$ref": f"#/components/headers/{name}"}
    return {"schema": {"type": "string"}}

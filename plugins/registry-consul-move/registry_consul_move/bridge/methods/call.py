"""`Call`: makes the requests to the HTTP API that answer one call of a client agent.

Query options, result metadata and errors are the same for all methods, so they are translated here.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final
from urllib.parse import quote

import msgspec

from registry.hooks import PluginContext
from registry.plugin_api import RelayedRequest, RelayedResponse

from .. import codec
from ..caller import ConsulClient
from ..messages import RATE_LIMITED
from .rows import Change, Rows, encode_rows, rows_of, unchanged

Parameters = Iterable[tuple[str, str]]

_decode_json = msgspec.json.decode

#: RPC argument -> the query parameter of the HTTP API that it becomes.
_TEXT_OPTIONS: Final = {"Datacenter": "dc", "Filter": "filter"}

#: Arguments for features that we lack. They are passed on, so that the API's error names them.
_SCOPES: Final = {
    "Namespace": "ns",
    "Partition": "partition",
    "PeerName": "peer",
    "SamenessGroup": "sameness-group",
}

#: A client agent derives its HTTP status from these phrases in an error. If our error has none of
#: the phrases for its status, the first phrase is added.
_ERROR_MARKS: Final = {
    403: ("Permission denied", "ACL not found"),
    429: (RATE_LIMITED,),
}


class CallError(Exception):
    """A call has failed. The client agent gets the text, and decides by it whether to retry."""

    def __init__(self, text: str, status: int = 500) -> None:
        super().__init__(text)
        self.status = status  # an HTTP status; only gRPC calls pass it on


@dataclass(frozen=True, slots=True)
class Reply:
    """A response of the HTTP API."""

    response: RelayedResponse

    @property
    def is_found(self) -> bool:
        return self.response.status != 404

    @property
    def meta(self) -> dict[str, Any]:
        """The fields of Consul's `QueryMeta`."""
        headers = self.response.headers
        return {
            "Index": int(headers.get("x-consul-index", 0)),
            "LastContact": int(headers.get("x-consul-lastcontact", 0)) * 1_000_000,
            "KnownLeader": headers.get("x-consul-knownleader") == "true",
            "ConsistencyLevel": headers.get("x-consul-effective-consistency", ""),
            "ResultsFilteredByACLs": "x-consul-results-filtered-by-acls" in headers,
        }

    def value(self) -> Any:
        """Return the JSON body converted to its RPC form, or None for an empty body or a 404."""
        body = self.response.body if self.is_found else b""
        return codec.from_json(msgspec.json.decode(body)) if body else None

    async def rows(self, change: Change = unchanged) -> Rows | None:
        """Encode the body, a JSON list, without blocking the event loop. Returns None for a 404.

        `change` gets each item in its RPC form, and returns the item to send, or None to omit it.
        """
        return await rows_of(self.response, change) if self.is_found else None

    async def struct(self, field: str, change: Change = unchanged) -> dict[str, Any]:
        """Convert the body, a JSON object. Its list in `field` is encoded as in `rows`."""
        fields = msgspec.json.decode(self.response.body, type=dict[str, msgspec.Raw])
        items = msgspec.json.decode(fields.pop(field), type=list[msgspec.Raw] | None)
        rows = None if items is None else await encode_rows(map(_decode_json, items), change)
        return {
            **codec.from_json({name: _decode_json(fields[name]) for name in fields}),
            field: rows,
        }

    async def listing(self, field: str) -> dict[str, Any]:
        """Return the usual reply to a query: the list in `field`, and `meta`."""
        return {field: await self.rows(), **self.meta}


@dataclass(frozen=True, slots=True)
class Call:
    """One RPC call of a client agent.

    `arguments` is its struct, with embedded structs flattened.
    """

    context: PluginContext
    caller: ConsulClient
    arguments: Mapping[str, Any]

    @classmethod
    def decoded(cls, context: PluginContext, caller: ConsulClient, arguments: bytes) -> Call:
        """Create a call from encoded arguments. Raises `CallError` if they are not a struct."""
        try:
            given = codec.decode(arguments)
            if isinstance(given, str):  # writes of configuration entries are encoded twice
                given = codec.decode_with_kind(codec.as_bytes(given))
            if not isinstance(given, dict | None):
                raise ValueError("not a struct")
        except ValueError as error:
            raise CallError(f"invalid arguments: {error}") from None
        return cls(context, caller, given or {})

    def having(self, **arguments: Any) -> Call:
        """Return the call with these arguments replaced."""
        return replace(self, arguments={**self.arguments, **arguments})

    def text(self, path: str) -> str:
        return self.argument(path, str)

    def argument[T](self, path: str, kind: type[T]) -> T:
        """Return a field such as "DirEnt.Flags", or the zero value of `kind` if it is not set.

        Raises `CallError` if it has another type.
        """
        value: Any = self.arguments
        for name in path.split("."):
            value = value.get(name) if isinstance(value, dict) else None
        try:
            return kind() if value is None else msgspec.convert(value, kind)
        except ValueError as error:
            raise CallError(f"invalid argument {path}: {error}") from None

    def body(self, path: str) -> Any:
        """Return the struct argument at `path`, converted to JSON for the HTTP API."""
        return self.to_json(self.argument(path, dict), path.rpartition(".")[2])

    def whole_body(self) -> Any:
        """Return all arguments but the token in the form of the HTTP API."""
        return self.to_json({**self.arguments, "Token": None})

    def to_json(self, value: Any, holder: str = "") -> Any:
        """Like `codec.to_json`, but raises `CallError`."""
        try:
            return codec.to_json(value, holder)
        except (ValueError, TypeError) as error:
            raise CallError(f"invalid arguments: {error}") from None

    async def get(self, path: str, name: str = "", parameters: Parameters = ()) -> Reply:
        """GET `path` + `name`. A 404 with an index header is an empty result, not an error."""
        response = await self.fetch(self.request("GET", path, name, parameters))
        is_empty = response.status == 404 and "x-consul-index" in response.headers
        return Reply(response if is_empty else validated(response))

    async def send(
        self,
        method: str,
        path: str,
        name: str = "",
        parameters: Parameters = (),
        *,
        body: Any = b"",
        accept: int = 200,
    ) -> Reply:
        """Make any request. Raises `CallError` unless the status is 200 or `accept`."""
        response = await self.fetch(self.request(method, path, name, parameters, body))
        return Reply(response if response.status == accept else validated(response))

    async def fetch(self, request: RelayedRequest) -> RelayedResponse:
        """Return the response, whatever its status. It counts towards the caller's memory."""
        return await self.caller.memory.receive(self.context.http.send(request))

    def request(
        self, method: str, path: str, name: str = "", parameters: Parameters = (), body: Any = b""
    ) -> RelayedRequest:
        """Return a request with the token and the options of the call.

        `name` is escaped and appended to the path. A list or dictionary as `body` is sent as JSON.
        """
        try:
            content = codec.json_bytes(body) if isinstance(body, dict | list) else body
        except (TypeError, RecursionError) as error:
            raise CallError(f"invalid arguments: {error}") from None
        return RelayedRequest(
            method,
            path + quote(codec.as_bytes(name), safe=""),
            [
                *parameters,
                *self._options(is_read=method == "GET" or "AllowStale" in self.arguments),
            ],
            content,
            token=self.text("Token"),
            client=self.caller.address,
            is_from_agent=True,
        )

    def scope(self, struct: str = "") -> Iterator[tuple[str, str]]:
        """Yield the parameters for namespace, partition and peer, of the call or of a struct."""
        for field, parameter in _SCOPES.items():
            # Omit the wildcard "*": only the default namespace and partition exist here.
            if (text := self.text(f"{struct}.{field}" if struct else field)) not in ("", "*"):
                yield parameter, text

    def _options(self, *, is_read: bool) -> Iterator[tuple[str, str]]:
        for field, parameter in _TEXT_OPTIONS.items():
            if text := self.text(field):
                yield parameter, text
        yield from self.scope()
        if not is_read:
            return
        yield self._consistency()
        if index := self.argument("MinQueryIndex", int):
            yield "index", str(index)
            yield "wait", f"{self.argument('MaxQueryTime', int)}ns"
        for key, value in self.argument("NodeMetaFilters", dict[str, str]).items():
            yield "node-meta", f"{key}:{value}"
        # Coordinates of different datacenters cannot be compared.
        is_home = self.text("Datacenter") in ("", self.text("Source.Datacenter"))
        if is_home and (near := self.text("Source.Node")):
            yield "near", near

    def _consistency(self) -> tuple[str, str]:
        if self.argument("RequireConsistent", bool):
            return "consistent", ""
        if not self.argument("AllowStale", bool):
            # Force a leader read: the client has already applied its own `discovery_max_stale`.
            return "leader", ""
        age_ns = self.argument("MaxStaleDuration", int)
        return ("max_stale", f"{age_ns}ns") if age_ns > 0 else ("stale", "")


def validated(response: RelayedResponse) -> RelayedResponse:
    """Return the response if its status is 2xx. Otherwise raise `CallError` with its body."""
    if 200 <= response.status < 300:
        return response
    text = response.body.decode("utf-8", "replace").strip() or f"HTTP status {response.status}"
    marks = _ERROR_MARKS.get(response.status)
    if marks and not any(mark in text for mark in marks):
        text = f"{marks[0]}: {text}"
    raise CallError(text, response.status)


Method = Callable[[Call], Awaitable[Any]]


class Methods(dict[str, Method]):
    """The methods of one module, by name. A method returns its reply as a plain value."""

    def add(self, *names: str) -> Callable[[Method], Method]:
        def register(method: Method) -> Method:
            self.update(dict.fromkeys(names, method))
            return method

        return register

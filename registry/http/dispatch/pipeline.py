"""The request pipeline: rules that apply to every request before its handler and to every response.

`RequestPipeline` applies Consul's rules for all endpoints, in the order that clients can
observe: unprintable paths, redirects, unknown paths, invalid query strings, blocked endpoints,
OPTIONS, methods, restricted writers, then the handler.

`RequestPipeline.cached_response` is a shortcut that skips these rules. A response is only cached
after its request has passed all rules, and a new configuration drops it. So a request with the same
path, parameters and token would pass them too, unless a rule looks at one of its headers.
"""

import asyncio
import base64
import ipaddress
import logging
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache, partial
from typing import Any, Protocol
from urllib.parse import unquote

import msgspec
from starlette.types import Receive

from registry.acl.denials import explained
from registry.agent.acl.tokens import AgentTokens
from registry.agent.caller import Caller
from registry.agent.facade import AgentFacade
from registry.agent.telemetry.metrics import Metrics
from registry.config.web_ui import serves_ui, ui_path
from registry.errors import PermissionDenied, TooLarge, WaitedTooLong
from registry.http.api import (
    ApiRequest,
    ApiResponse,
    HttpError,
    decode_path,
    text_response,
)
from registry.http.cache.responder import ReadResponder
from registry.http.cache.responses import ResponseCache
from registry.http.cache.table import cache_key
from registry.http.dispatch.allowed_hosts import READING, AllowedHosts
from registry.http.dispatch.request_metrics import TIMERS_MAX, request_timer
from registry.http.dispatch.routing import (
    USUAL_SOURCES,
    Match,
    RoutedPattern,
    Router,
    TokenSources,
    is_printable,
    location,
    redirection,
)
from registry.http.reads import NOTHING_READ
from registry.http.requests.params import PRETTY, STALE
from registry.http.requests.query_string import NO_PARAMETERS, Parameters, parse_query
from registry.http.requests.targets import TARGET_HEADERS, resolve
from registry.http.responses.encoder import accepts_gzip, encode_head, format_body
from registry.http.responses.errors import ERROR_HEADER, to_response
from registry.http.subjects import Subject, Subjects
from registry.membership.addresses import format_address
from registry.redaction import redact_url
from registry.runtime.log_limiter import LogLimiter
from registry.runtime.single_flight import SingleFlight
from registry.runtime.write_outcome import error_for_caller, has_written
from registry.state.base import ReadOptions
from registry.values.sizes import limits
from registry.values.telemetry.log_fields import LogFields
from registry.values.text.durations import format_duration

logger = logging.getLogger("registry.http")

#: Most request errors that are logged per minute, so that clients cannot flood the log.
ERROR_LINES_MAX = 500

RESTRICTED = "Access is restricted"
NOT_REDIRECTED = (
    "A write is never redirected: remove the doubled slash or the dots from the path of the "
    "endpoint, or add its final slash"
)

#: A PUT to these paths creates a name from the rest of the path, such as a key. That name must be
#: printable.
_NEW_NAMES = ("/v1/kv/", "/v1/event/fire/", "/v1/agent/join/")

#: Endpoints at which Consul sends the index headers also with a denial.
_INDEXED_DENIALS = tuple(
    f"/v1/{name}" for name in ("acl", "catalog", "coordinate", "health", "query", "session")
)

_BAD_ESCAPE = re.compile(rb"%(?![0-9a-fA-F]{2})")


class IncomingRequest(msgspec.Struct, frozen=True):
    """A request as the server reads it from the connection."""

    method: str
    raw_path: bytes
    path: str  # decoded by `decode_path`
    query: bytes
    headers: Mapping[str, str]  # names in lower case
    receive: Receive
    #: The endpoint for the request. None if the request is redirected or not found.
    match: Match | None
    client: tuple[str, int] = ("", 0)
    #: The body, if a plugin has relayed it in one piece. Otherwise `receive` has it.
    body: bytes | None = None
    #: An ordered set of the data that the request accesses, as for the audit log. An interceptor
    #: that wants it sets an empty dict here, which the handler then fills.
    declared: dict[Subject, None] | None = None
    #: Set for requests that a plugin relays; see `registry.plugin_api.RelayedRequest`.
    is_relayed: bool = False
    is_from_agent: bool = False
    #: Whether the request's listener has a loopback address; see `AllowedHosts`.
    is_on_loopback: bool = False

    def default_token(self, tokens: AgentTokens) -> str:
        """Return the token that counts if the client has sent none."""
        return "" if self.is_relayed else tokens.default

    async def read_body(self, limit: int | None) -> bytes:
        """Return the whole body. Raise `HttpError` 413 beyond `limit` bytes."""
        limit = limits.BODY.maximum if limit is None else limit
        if self.body is not None and len(self.body) <= limit:
            return self.body
        body, more = await self._next_part(0, limit)
        if not more:
            return body
        rest = bytearray()  # a list would hold an object for each part, however short
        async for part in self.body_parts(limit, len(body)):
            rest += part
        return body + rest

    async def body_parts(self, limit: int, read_bytes: int = 0) -> AsyncIterator[bytes]:
        """Yield the parts of the body as they arrive. Raises like `read_body`."""
        more = True
        while more:
            part, more = await self._next_part(read_bytes, limit)
            read_bytes += len(part)
            yield part

    async def _next_part(self, read_bytes: int, limit: int) -> tuple[bytes, bool]:
        """Return the next part of the body, and whether more follow.

        If `Content-Length` exceeds `limit`, raise `HttpError` 413 without reading anything.
        """
        size = int(self.headers.get("content-length") or 0)
        if self.body is not None:
            if (size := len(self.body)) <= limit:
                return self.body, False
        elif size <= limit:
            message = await self.receive()
            if message["type"] == "http.disconnect":
                raise HttpError(400, "The client disconnected before it had sent the whole body")
            size = read_bytes + len(message["body"])
            if size <= limit:
                return message["body"], message.get("more_body", False)
        text = (
            f"Request body({size} bytes) too large, max size: {limit} bytes. "
            "Send less; `registry docs limits` lists the limits."
        )
        raise HttpError(413, text)


CallNext = Callable[[IncomingRequest], Awaitable[ApiResponse]]


class Interceptor(Protocol):
    """Runs around the whole pipeline. It sees every request that it `wants`, also one that a rule
    rejects or that the response cache can answer."""

    def wants(self, method: str, path: str) -> bool:
        """Whether a request for this decoded path must pass `intercept`. Other requests may too."""
        ...

    async def open(self) -> None:
        """Called before the first request. May raise `ConfigError`."""
        ...

    async def close(self) -> None:
        """Called after the last request, and also if the start has failed."""
        ...

    async def intercept(
        self, incoming: IncomingRequest, router: Router, call_next: CallNext
    ) -> ApiResponse:
        """Return the response of `call_next` unchanged, or another one without calling it."""
        ...


class RequestPipeline:
    """The request pipeline of one agent. The first of the `interceptors` is the outermost."""

    def __init__(
        self, agent: AgentFacade, router: Router, interceptors: Sequence[Interceptor] = ()
    ) -> None:
        self.agent = agent
        self._interceptors = interceptors
        self._response_cache: ResponseCache | None = None
        self._log_limiter = LogLimiter(ERROR_LINES_MAX, report=_log_left_out)
        #: Tasks that send endless responses.
        self.endless: set[asyncio.Task[Any]] = set()
        self._timer = lru_cache(TIMERS_MAX)(partial(request_timer, agent))
        self.install(router)
        self.configure(agent)
        agent.acl.tokens.listeners.append(self._reset_cache)
        agent.metrics.collectors.append(self._set_gauges)

    def install(self, router: Router) -> None:
        """Use this router from the next request on."""
        self.router = router
        #: The value of `plugins.generation` for which the router was built.
        self.plugin_generation = self.agent.plugins.generation
        self._reset_cache()

    def configure(self, agent: AgentFacade) -> None:
        """Apply the agent's configuration. Called again after a reload."""
        config = agent.config
        self.agent = agent
        self._anonymous = Caller.of(agent, "")
        self._has_acl = config.acl.enabled
        self._pretty_by_default = config.dev_mode
        self._usual_options = ReadOptions(datacenter=agent.config.datacenter)
        self._filter_unprintable = not config.disable_http_unprintable_char_filter
        blocked = config.http_config.block_endpoints
        self._blocked = {*blocked, *map(unquote, blocked)}  # the setting may have escaped paths
        self._writers = tuple(
            ipaddress.ip_network(network, strict=False)
            for network in config.http_config.allow_write_http_from
        )
        self._allowed_hosts = AllowedHosts(config)
        self._extra_headers = list(config.http_config.response_headers.items())
        self._default_policy = ("X-Consul-Default-ACL-Policy", config.acl.default_policy)
        if config.translate_wan_addrs:
            self._extra_headers.append(("X-Consul-Translate-Addresses", "true"))
        self.waited_too_long = self._with_head(to_response(WaitedTooLong()))
        self._reset_cache()

    def _reset_cache(self) -> None:
        """Drop the cached responses: they depend on settings, plugins and the default token."""
        if self._response_cache is not None:
            self._response_cache.close()
        config = self.agent.config
        self._response_cache = None
        # No cache if reads are rate limited, because cache hits would bypass the limit.
        limits_reads = config.server and config.limits.request_limits.limits_reads
        if config.performance.response_cache_mb and config.limits.rpc_rate < 0 and not limits_reads:
            self._response_cache = ResponseCache(self.agent)
        self._responder = ReadResponder(self._response_cache).respond
        self._shared = SingleFlight()  # new reads must not share those with the old settings

    def _set_gauges(self, metrics: Metrics) -> None:
        if self._response_cache is not None:
            self._response_cache.set_gauges(metrics)

    async def open(self) -> None:
        """Call this before the first request. Raises `ConfigError`."""
        for interceptor in self._interceptors:
            await interceptor.open()

    async def close(self) -> None:
        """Call this after the last request."""
        for interceptor in reversed(self._interceptors):
            await interceptor.close()

    def cached_response(
        self,
        method: str,
        raw_path: bytes,
        query: bytes,
        headers: Mapping[str, str],
        is_on_loopback: bool,
    ) -> ApiResponse | None:
        """Return the finished response from the cache, or None if the request needs `respond`."""
        if (cache := self._response_cache) is None or method != "GET":
            return None
        token = ""
        if self._has_acl:
            try:
                token = _token_in(parse_query(query), headers) or self.agent.acl.tokens.default
            except TooLarge, ValueError:
                return None
        # Cache keys never contain `index` or `wait`, so a blocking read finds nothing.
        if (key := cache_key(raw_path, query, token, headers)) not in cache.keys:
            return None
        for interceptor in self._interceptors:
            if interceptor.wants(method, decode_path(raw_path)):
                return None
        if not self._allowed_hosts.is_known(headers, is_on_loopback):
            return None
        if not TARGET_HEADERS.isdisjoint(headers) or logger.isEnabledFor(logging.DEBUG):
            return None
        started_s = time.perf_counter()
        if (cached := cache.find(key)) is None:
            return None
        self._timer(method, cached.pattern, True)((time.perf_counter() - started_s) * 1000)
        return cached.response

    def respond(self, incoming: IncomingRequest) -> Awaitable[ApiResponse]:
        """Return the finished response. Errors of handlers become responses, too."""
        call_next: CallNext = self._serve
        for interceptor in reversed(self._interceptors):
            call_next = partial(self._intercept, interceptor, call_next)
        return call_next(incoming)

    async def _intercept(
        self, interceptor: Interceptor, call_next: CallNext, incoming: IncomingRequest
    ) -> ApiResponse:
        response = await interceptor.intercept(incoming, self.router, call_next)
        return response if response.head else self._with_head(response)

    def _without_handler(self, incoming: IncomingRequest) -> ApiResponse:
        """Return a redirect or a 404, for a path that has no endpoint."""
        if (target := self.router.redirect(incoming.raw_path)) is not None:
            if incoming.method not in READING:
                return text_response(NOT_REDIRECTED, 400)
            moved = location(target, incoming.query)
            return redirection(incoming.method, incoming.headers, incoming.raw_path, moved)
        config = self.agent.config
        disabled = self.agent.plugins.disabled_features()
        is_for_ui = f"{incoming.path}/".startswith(ui_path(config))
        if is_for_ui and not serves_ui(config) and "console" not in disabled:
            text = "The web UI is off: start this agent with -ui, or set ui_config.enabled"
            return text_response(text, 404)
        if names := ", ".join(disabled):
            text = f"Unknown path. This agent's plugins.disable turns off these features: {names}"
            response = text_response(text, 404)
            response.headers.append((ERROR_HEADER, "feature-off"))
            return response
        return text_response("Invalid URL path: not a recognized HTTP API endpoint", 404)

    @contextmanager
    def sending(self, response: ApiResponse) -> Iterator[None]:
        """Register the task that sends an endless stream, so that a stopping server can cancel it.

        The cancellation is the stream's normal end, and is suppressed.
        """
        task = asyncio.current_task()
        if not response.is_endless or task is None:
            yield
            return
        self.endless.add(task)
        try:
            with suppress(asyncio.CancelledError):
                yield
        finally:
            self.endless.discard(task)

    def _path_error(self, incoming: IncomingRequest) -> ApiResponse | None:
        """Return the error response for an invalid path, or None.

        An unprintable name is refused only when it is created. If it was stored through a request
        body, clients must still be able to delete it.
        """
        path = incoming.path
        if not path.startswith("/"):  # the target of CONNECT, or `*`
            return text_response("Not Found", 404)
        if _BAD_ESCAPE.search(incoming.raw_path):
            return text_response("400 Bad Request", 400)
        is_new = incoming.method == "PUT" and path.startswith(_NEW_NAMES)
        is_filtered = is_new and self._filter_unprintable and not incoming.is_from_agent
        return ApiResponse(400) if is_filtered and not is_printable(path) else None

    async def _finish(self, request: ApiRequest, response: ApiResponse) -> None:
        is_chosen = PRETTY.name in request.query.names
        pretty = PRETTY.of(request) if is_chosen else self._pretty_by_default
        gzip = accepts_gzip(request.headers.get("accept-encoding", ""))
        await format_body(response, pretty, gzip)
        self._with_head(response)

    def _with_head(self, response: ApiResponse) -> ApiResponse:
        headers = response.headers
        if response.content_type:
            headers.append(("Content-Type", response.content_type))
        if response.stream is not None:
            headers.append(("X-Accel-Buffering", "no"))  # or nginx would buffer the stream
        if self._extra_headers:
            given = {name.lower() for name, _ in headers}
            headers.extend(item for item in self._extra_headers if item[0].lower() not in given)
        headers.append(self._default_policy)
        # These statuses have no body. If a plugin sent one, clients would read it as the next
        # response.
        if response.status in (204, 304):
            response.body = b""
            response.pieces = None
            response.stream = None
        response.head = encode_head(response)
        return response

    async def _serve(self, incoming: IncomingRequest) -> ApiResponse:
        method = incoming.method
        headers = incoming.headers
        match = incoming.match
        path = incoming.path
        if (refusal := self._path_error(incoming)) or match is None:
            return self._with_head(refusal or self._without_handler(incoming))
        started_s = time.perf_counter()
        has_written.set(False)  # reset a value inherited from an earlier request
        try:
            query = parse_query(incoming.query)
        except TooLarge as error:
            return self._with_head(text_response(str(error), 414))
        except ValueError as error:
            if self._log_limiter.allows():
                client = format_address(incoming.client)
                logger.error("Failed to decode query: from=%s error=%s", client, error)
            return self._with_head(ApiResponse(500, headers=[("Vary", "Accept-Encoding")]))
        agent = self.agent
        endpoint = match.endpoint
        caller = self._anonymous
        if self._has_acl:
            token = _token_in(query, headers, endpoint.token_sources)
            is_stale = STALE.name in query.names and method == "GET"
            token = token or incoming.default_token(agent.acl.tokens)
            caller = Caller.of(agent, token, accepts_stale=is_stale)
        is_known_host = self._allowed_hosts.is_known(headers, incoming.is_on_loopback)
        blocked = self._blocked
        responder = self._responder
        if blocked and incoming.is_from_agent:
            # Agents are exempt from `block_endpoints`. Do not cache their responses, or blocked
            # clients would get them from the cache.
            blocked = set()
            responder = ReadResponder(None).respond
        has_subjects = blocked or incoming.declared is not None
        request = ApiRequest(
            caller,
            method,
            path,
            match.argument,
            query,
            headers,
            incoming.read_body,
            incoming.client,
            endpoint.pattern,
            incoming.body_parts,
            self._usual_options,
            shared=self._shared,
            responder=responder,
            finish=self._finish,
            raw_target=(incoming.raw_path, incoming.query),
            subjects=Subjects(blocked, incoming.declared) if has_subjects else None,
        )
        try:
            if not is_known_host:
                await self._allowed_hosts.validate(method, headers)
            if method == "POST":
                self._allowed_hosts.validate_post(headers)
            if request.subjects is not None:
                request.subjects.validate([Subject(path)])
            if (handler := endpoint.handlers.get(method)) is None:
                response = _allowed_methods(method, endpoint)
            else:
                if self._writers and method not in READING and not incoming.is_from_agent:
                    self._validate_writer(incoming.client[0])
                response = await handler(resolve(request, endpoint.operations[method]))
        except Exception as error:  # every error gets a response
            response = self._error_response(request, error)
        took_ms = (time.perf_counter() - started_s) * 1000
        self._timer(method, endpoint.pattern, response.status < 400)(took_ms)
        if logger.isEnabledFor(logging.DEBUG):
            latency = format_duration(int(took_ms * 1_000_000))
            logger.debug("Request finished: %s latency=%s", _described(request), latency)
        if not response.head:
            await self._finish(request, response)
        return response

    def _validate_writer(self, address: str) -> None:
        """Raise `HttpError` 403 unless the client is in an allowed network.

        A client on a unix socket has no address, so it is always refused.
        """
        try:
            client = ipaddress.ip_address(address.partition("%")[0])
        except ValueError:
            raise HttpError(403, RESTRICTED) from None
        mapped = getattr(client, "ipv4_mapped", None) or client
        if not any(mapped in network for network in self._writers):
            raise HttpError(403, RESTRICTED)

    def _error_response(self, request: ApiRequest, error: Exception) -> ApiResponse:
        if isinstance(error := error_for_caller(error), WaitedTooLong):
            return self.waited_too_long  # not logged: under overload there are too many
        if self._log_limiter.allows():
            text = _quoted(limits.shortened(explained(error)))
            logger.error("Request error: %s error=%s", _described(request), text)
        response = to_response(error)
        is_denied_read = isinstance(error, PermissionDenied) and request.method == "GET"
        if is_denied_read and request.pattern.startswith(_INDEXED_DENIALS):
            response.headers.extend(NOTHING_READ)
        return response


def _allowed_methods(method: str, endpoint: RoutedPattern) -> ApiResponse:
    """Answer OPTIONS. Raise `HttpError` 405 for any other method that has no handler."""
    if method != "OPTIONS":
        raise HttpError(405, f"method {method} not allowed", (("Allow", endpoint.allow),))
    return ApiResponse(headers=[("Allow", endpoint.allow)])


def sent_token(query: Parameters, incoming: IncomingRequest) -> str:
    """Return the token in `?token=`, else in `X-Consul-Token`, else in `Authorization`, else ""."""
    sources = USUAL_SOURCES if incoming.match is None else incoming.match.endpoint.token_sources
    return _token_in(query, incoming.headers, sources)


def _token_in(
    query: Parameters, headers: Mapping[str, str], sources: TokenSources = USUAL_SOURCES
) -> str:
    if query is not NO_PARAMETERS and (token := query.get("token")):
        return token
    if token := headers.get("x-consul-token", ""):
        return token
    if sources.header and (token := headers.get(sources.header, "")):
        return token
    scheme, _, token = headers.get("authorization", "").partition(" ")
    if scheme.lower() == "basic" and sources.basic_auth:
        with suppress(ValueError):
            return base64.b64decode(token).decode().partition(":")[2]
    return token.strip() if scheme.lower() == "bearer" else ""


def _log_left_out(count: int) -> None:
    logger.error("Too many errors, some were not logged: left_out=%d", count)


def _described(request: ApiRequest) -> LogFields:
    """Describe a request for the log. Hide ACL tokens, in the query and in ACL paths."""
    path, query = request.raw_target
    url = path.decode("latin-1")
    if request.pattern.startswith("/v1/acl/") and request.argument:
        url = f"{request.pattern}<hidden>"
    if query:
        url += "?" + query.decode("latin-1").replace(";", "&")
    most = limits.QUOTED.maximum
    redacted = redact_url(url[:most], "<hidden>", ("text",))  # `?text=` may search for a secret
    if len(url) > most:
        redacted += f"…({len(url)} characters)"
    return LogFields(
        {"method": request.method, "url": redacted, "from": format_address(request.client)}
    )


def _quoted(text: str) -> str:
    if not text or any(letter in text for letter in ' ="\n'):
        return '"' + text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'
    return text

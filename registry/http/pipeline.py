"""The request pipeline: rules that apply to every request before its handler and to every response.

The Starlette application and the fast path of `registry.http.protocol` both pass an
`IncomingRequest` and get the finished response: status, headers and body. So the rules of
compatibility.md, section 1.1, are implemented once, in the order that clients can observe:
unprintable paths, redirects, unknown paths, invalid query strings, blocked endpoints, OPTIONS,
methods, restricted writers, then the handler.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass
from html import escape
from typing import Any

import msgspec

from registry.agent.facade import AgentFacade
from registry.agent.telemetry.metrics import Timer
from registry.http import compression, params
from registry.http.allowed_hosts import READING, AllowedHosts
from registry.http.api import ApiRequest, ApiResponse, HttpError, decode_path, text_response
from registry.http.caching import AnswerCache
from registry.http.errors import to_response
from registry.http.long_answers import finish_pieces
from registry.http.plugin_middleware import PluginMiddleware
from registry.http.routing import (
    Match,
    RoutedPattern,
    Router,
    has_bad_escape,
    is_printable,
    location,
)
from registry.http.shapes.json_text import INDENT, escape_json
from registry.http.shared_reads import SharedReads
from registry.values.durations import format_duration

logger = logging.getLogger("registry.http")

#: Longest URL in the log, in characters. Otherwise a few requests could fill the disk.
_SHOWN_URL_MAX = 2048

BLOCKED = "Endpoint is blocked by agent configuration"
RESTRICTED = "Access is restricted"

HTML_TYPE = "text/html; charset=utf-8"

#: Longer bodies are compressed in a thread: they take more than a millisecond.
LONG_BODY_BYTES = 32 * 1024

#: Endpoints that support namespaces in Consul, and here reject requests with one.
NAMESPACED = (
    "/v1/kv/",
    "/v1/session/",
    "/v1/catalog/",
    "/v1/health/",
    "/v1/agent/service",
    "/v1/agent/check",
    "/v1/agent/maintenance",
    "/v1/agent/health/",
    "/v1/config",
    "/v1/internal/ui/",
)


@dataclass(slots=True)
class IncomingRequest:
    """A request as the server reads it from the connection."""

    method: str
    raw_path: bytes
    query: bytes
    headers: Mapping[str, str]  # names in lower case
    read_body: Callable[[int | None], Awaitable[bytes]]
    client: tuple[str, int] = ("", 0)
    body_parts: Callable[[int], AsyncIterator[bytes]] | None = None


class RequestPipeline:
    """The request pipeline of one agent."""

    def __init__(
        self, agent: AgentFacade, router: Router, middleware: PluginMiddleware | None = None
    ) -> None:
        self.agent = agent
        self.install(router, middleware)
        self.cache = AnswerCache()
        self._shared = SharedReads()
        #: Tasks that send endless responses.
        self.endless: set[asyncio.Task[Any]] = set()
        self._timers: dict[tuple[str, str], Timer] = {}
        self.configure(agent)

    def install(self, router: Router, middleware: PluginMiddleware | None = None) -> None:
        """Use this router and these plugins from the next request on."""
        self.router = router
        # None if there are no plugins for requests, so that requests skip this step.
        self._middleware = middleware or None
        plugins = self.agent.plugins
        #: Version of the plugins' contributions in use.
        self.plugin_generation = plugins.generation if plugins is not None else 0

    def configure(self, agent: AgentFacade) -> None:
        """Apply the agent's configuration. Called again after a reload."""
        config = agent.config
        self.agent = agent
        self._pretty_always = config.dev_mode
        self._filter_unprintable = not config.disable_http_unprintable_char_filter
        self._blocked = tuple(config.http_config.block_endpoints)
        self._writers = tuple(
            ipaddress.ip_network(network, strict=False)
            for network in config.http_config.allow_write_http_from
        )
        self._allowed_hosts = AllowedHosts(config)
        self._extra_headers = list(config.http_config.response_headers.items())
        if config.translate_wan_addrs:
            self._extra_headers.append(("X-Consul-Translate-Addresses", "true"))

    async def answer(self, incoming: IncomingRequest) -> ApiResponse:
        """Return the finished response. Raises only `CancelledError`."""
        raw_path = incoming.raw_path
        if has_bad_escape(raw_path):
            return self._finish_unrouted(text_response("400 Bad Request", 400))
        path = raw_path.decode("ascii") if raw_path.isascii() and b"%" not in raw_path else ""
        path = path or decode_path(raw_path)
        if self._filter_unprintable and not is_printable(path):
            return self._finish_unrouted(ApiResponse(400))
        if (target := self.router.redirect(path)) is not None:
            return self._finish_unrouted(
                redirection(incoming.method, location(target, incoming.query))
            )
        match = self.router.find(path)
        if match is None:
            return self._finish_unrouted(ApiResponse(404))
        return await self._serve(incoming, path, match)

    async def _serve(self, incoming: IncomingRequest, path: str, match: Match) -> ApiResponse:
        started = time.perf_counter_ns()
        pretty = self._pretty_always
        try:
            query = params.parse_query(incoming.query)
        except ValueError as problem:
            logger.error("Failed to decode query: from=%s error=%s", _address(incoming), problem)
            return self._finish(ApiResponse(500), pretty=False, accept_encoding=None)
        pretty = pretty or "pretty" in query
        request = ApiRequest(
            agent=self.agent,
            method=incoming.method,
            path=path,
            argument=match.argument,
            query=query,
            headers=incoming.headers,
            read_body=incoming.read_body,
            read_parts=incoming.body_parts,
            client=incoming.client,
            pattern=match.endpoint.pattern,
            cache=self.cache,
            shared=self._shared,
        )
        try:
            await self._allowed_hosts.check(request.method, request.headers, request.client[0])
            if self._middleware is None:
                response = await self._handle(request, match.endpoint)
            else:
                response = await self._middleware.answer(
                    request,
                    incoming.query,
                    lambda request: self._handle_safely(request, incoming, match.endpoint),
                )
        except Exception as problem:  # every error gets a response
            self._log_error(request, incoming, problem)
            response = to_response(problem)
        took_ns = time.perf_counter_ns() - started
        self._timer(request).add(took_ns / 1_000_000)
        if logger.isEnabledFor(logging.DEBUG):
            self._log_finished(request, incoming, took_ns)
        accept_encoding = incoming.headers.get("accept-encoding")
        if response.pieces is None and len(response.body) <= LONG_BODY_BYTES:
            return self._finish(response, pretty, accept_encoding)
        return await self._finish_long(response, pretty, accept_encoding)

    async def _handle_safely(
        self, request: ApiRequest, incoming: IncomingRequest, endpoint: RoutedPattern
    ) -> ApiResponse:
        try:
            return await self._handle(request, endpoint)
        except Exception as problem:  # as in `_serve`
            self._log_error(request, incoming, problem)
            return to_response(problem)

    async def _handle(self, request: ApiRequest, endpoint: RoutedPattern) -> ApiResponse:
        if self._blocked and request.path.startswith(self._blocked):
            raise HttpError(403, BLOCKED)
        method = request.method
        handler = endpoint.handlers.get(method)
        if handler is None:
            if method == "OPTIONS":
                return ApiResponse(headers=[("Allow", endpoint.allow)])
            raise HttpError(405, f"method {method} not allowed", (("Allow", endpoint.allow),))
        if "cached" in request.query:
            self.cache.attach(request)
        if self._writers and method not in READING:
            self._check_writer(request.client[0])
        if request.pattern.startswith(NAMESPACED):
            params.refuse_namespace(request)
        return await handler(request)

    def _check_writer(self, address: str) -> None:
        """Raise `HttpError` 403 unless the client is in an allowed network.

        A client on a unix socket has no address, so it is in none.
        """
        try:
            client = ipaddress.ip_address(address.partition("%")[0])
        except ValueError:
            raise HttpError(403, RESTRICTED) from None
        mapped = getattr(client, "ipv4_mapped", None) or client
        if not any(mapped in network for network in self._writers):
            raise HttpError(403, RESTRICTED)

    def _finish_unrouted(self, response: ApiResponse) -> ApiResponse:
        """Finish a response that no endpoint made. It is the same for all accepted encodings."""
        if response.content_type:
            response.headers.append(("Content-Type", response.content_type))
        return self._with_extra_headers(response)

    def _finish(
        self, response: ApiResponse, pretty: bool, accept_encoding: str | None
    ) -> ApiResponse:
        """Format and compress the body, and add the common headers."""
        headers, body = response.headers, response.body
        if response.is_json and body:
            body = escape_json(body)
            if pretty:
                body = msgspec.json.format(body, indent=INDENT) + b"\n"
            response.is_json = False
        headers.append(("Vary", "Accept-Encoding"))
        if response.content_type:
            headers.append(("Content-Type", response.content_type))
        if body and accept_encoding and compression.accepts_gzip(accept_encoding):
            body = compression.compress(body, _gzip_level(response))
            headers.append(("Content-Encoding", "gzip"))
        response.body = body
        return self._with_extra_headers(response)

    async def _finish_long(
        self, response: ApiResponse, pretty: bool, accept_encoding: str | None
    ) -> ApiResponse:
        """The same for long bodies: process them in threads to keep the event loop free."""
        gzip = bool(accept_encoding) and compression.accepts_gzip(accept_encoding or "")
        pieces, response.pieces = response.pieces, None
        response = self._finish(response, pretty, None)
        if pieces is not None:
            response.pieces = await finish_pieces(pieces, pretty=pretty, gzip=gzip)
        elif gzip:
            level = _gzip_level(response)
            response.body = await asyncio.to_thread(compression.compress, response.body, level)
        if gzip:
            response.headers.append(("Content-Encoding", "gzip"))
        return response

    def _with_extra_headers(self, response: ApiResponse) -> ApiResponse:
        if self._extra_headers:
            headers = response.headers
            given = {name.lower() for name, _ in headers}
            headers.extend(item for item in self._extra_headers if item[0].lower() not in given)
        return response

    def _timer(self, request: ApiRequest) -> Timer:
        key = (request.method, request.pattern)
        timer = self._timers.get(key)
        if timer is None:
            timer = self._timers[key] = self.agent.metrics.timer(_metric_name(*key))
        return timer

    def _log_error(
        self, request: ApiRequest, incoming: IncomingRequest, problem: Exception
    ) -> None:
        logger.error(
            "Request error: method=%s url=%s from=%s error=%s",
            request.method,
            _shown_url(request, incoming),
            _address(incoming),
            _quoted(str(problem)),
        )

    def _log_finished(self, request: ApiRequest, incoming: IncomingRequest, took_ns: int) -> None:
        logger.debug(
            "Request finished: method=%s url=%s from=%s latency=%s",
            request.method,
            _shown_url(request, incoming),
            _address(incoming),
            format_duration(took_ns),
        )


def _gzip_level(response: ApiResponse) -> int:
    return compression.FILE_LEVEL if response.is_file else compression.LEVEL


def redirection(method: str, target: str) -> ApiResponse:
    response = ApiResponse(301, headers=[("Location", target)])
    if method in ("GET", "HEAD"):
        response.content_type = HTML_TYPE
    if method == "GET":
        response.body = f'<a href="{escape(target)}">Moved Permanently</a>.\n\n'.encode()
    return response


def _metric_name(method: str, pattern: str) -> str:
    """Return a name such as `http.GET.v1.kv._`. An underscore replaces the argument."""
    parts = [part or "_" for part in pattern[1:].split("/")]
    return ".".join(["http", method, *parts])


def _address(incoming: IncomingRequest) -> str:
    host, port = incoming.client
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _shown_url(request: ApiRequest, incoming: IncomingRequest) -> str:
    """Return the URL without ACL tokens, which occur in the query and in ACL paths."""
    url = incoming.raw_path.decode("latin-1")
    if incoming.query:
        url += "?" + incoming.query.decode("latin-1")
    for token in request.query.get_all("token"):
        url = url.replace(token, "<hidden>") if token else url + "<hidden>"
    if request.pattern.startswith("/v1/acl/") and request.argument:
        url = url.replace(request.argument.partition("/")[0], "<hidden>")
    if len(url) > _SHOWN_URL_MAX:
        url = f"{url[:_SHOWN_URL_MAX]}…({len(url)} characters)"
    return url


def _quoted(text: str) -> str:
    if not text or any(letter in text for letter in ' ="\n'):
        return '"' + text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'
    return text


def encode_headers(response: ApiResponse) -> list[tuple[bytes, bytes]]:
    """Encode names and values of headers. Line breaks in values become spaces."""
    return [(name.encode("ascii"), encode_value(value)) for name, value in response.headers]


def encode_value(value: Any) -> bytes:
    text = str(value)
    if "\n" in text or "\r" in text:
        text = " ".join(text.split())
    return text.encode("utf-8", "surrogateescape")

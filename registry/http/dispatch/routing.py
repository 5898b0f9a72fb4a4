"""Finds the endpoint for a path, with Consul's rules for paths.

A pattern is an exact path, or a prefix that ends in "/"; the longest match wins. In the API, the
rest of the path is a name and is never normalized: `a//b` and `a/../b` are names like any other.
A path that finds its endpoint only after normalization, or with a final slash, has a `redirect`.
"""

import posixpath
from collections.abc import Iterable, Mapping
from html import escape
from operator import attrgetter
from urllib.parse import quote

import msgspec

from registry import characters
from registry.http.api import HTML_TYPE, ApiResponse, Handler, Route, Routes, decode_path
from registry.http.operations import Operation
from registry.http.requests.undeclared import with_parameter_check
from registry.http.responses.public_paths import reference

#: Order of methods in `Allow`.
METHOD_ORDER = ("GET", "POST", "PUT", "PATCH", "DELETE")

#: Characters that are not escaped in a `Location` header. "%" is one of them, because the path is
#: already percent-encoded.
_SAFE_IN_PATH = "$&+,/:;=@~%"

#: Paths with this prefix may contain `//` and `..`. All other paths are meant for browsers, and are
#: redirected to their normalized form.
_API = "/v1/"


class TokenSources(msgspec.Struct, frozen=True):
    """Additional places in a request where a route accepts a token."""

    basic_auth: bool = False  # the password of basic authentication
    header: str = ""  # in lower case


USUAL_SOURCES = TokenSources()


class RoutedPattern(msgspec.Struct, frozen=True):
    """A path pattern with its handler and its documentation for each HTTP method."""

    pattern: str
    handlers: dict[str, Handler]
    operations: dict[str, tuple[Operation, ...]]
    token_sources: TokenSources = USUAL_SOURCES

    @property
    def is_overlay(self) -> bool:
        return any(each.is_overlay for some in self.operations.values() for each in some)

    @property
    def allow(self) -> str:
        return ",".join(["OPTIONS", *(name for name in METHOD_ORDER if name in self.handlers)])


class Match(msgspec.Struct, frozen=True):
    endpoint: RoutedPattern
    argument: str


class Router:
    """Finds endpoints in several route tables. Raises `ValueError` for a duplicate route."""

    def __init__(self, tables: Iterable[Routes] = ()) -> None:
        self._patterns: dict[str, RoutedPattern] = {}
        self._length_max = 0
        self._announced: list[RoutedPattern] = []
        for table in tables:
            self.include(table)

    def include(self, table: Routes) -> None:
        for pattern, routes in table.table.items():
            for method, route in routes.items():
                self.add(method, pattern, with_parameter_check(method, route))

    def add(self, method: str, pattern: str, route: Route) -> None:
        endpoint = self._patterns.setdefault(pattern, RoutedPattern(pattern, {}, {}))
        if method in endpoint.handlers:
            raise ValueError(f"{method} {pattern} is served twice")
        endpoint.handlers[method] = route.handler
        endpoint.operations[method] = route.operations
        self._length_max = max(self._length_max, len(pattern))

    def announce(self, endpoint: RoutedPattern) -> None:
        """Record a pattern that Starlette serves, for the API document and for `redirect`."""
        self._announced.append(endpoint)

    def endpoint(self, pattern: str) -> RoutedPattern | None:
        return self._patterns.get(pattern)

    def endpoints(self) -> list[RoutedPattern]:
        """Return all endpoints, sorted by pattern."""
        return sorted([*self._patterns.values(), *self._announced], key=attrgetter("pattern"))

    def find(self, path: str) -> Match | None:
        """Return the endpoint for a decoded path, with the rest of the path as argument."""
        if path in self._patterns:
            return Match(self._patterns[path], "")
        return self._find_prefix(path, self._length_max)

    def _find_prefix(self, path: str, length_max: int) -> Match | None:
        slash = length_max
        while (slash := path.rfind("/", 0, slash)) > 0:  # the pattern "/" matches only itself
            if endpoint := self._patterns.get(path[: slash + 1]):
                return Match(endpoint, path[slash + 1 :])
        return None

    def route(self, method: str, raw_path: bytes, path: str) -> Match | None:
        """Return the endpoint that answers a request, or None. `path` is `raw_path`, decoded."""
        match = self.find(path)
        if match is None or (not path.startswith(_API) and self.redirect(raw_path)):
            return None
        if method in match.endpoint.handlers:
            return match
        pattern = match.endpoint.pattern
        # Try a shorter pattern for this method, because an escaped name can look like another
        # endpoint: `/v1/agent/service/deregister%2Fx`.
        if match.endpoint.is_overlay or not raw_path.startswith(pattern.encode()):
            shorter = self._find_prefix(path, len(pattern) - 1)
            if shorter is not None and method in shorter.endpoint.handlers:
                return shorter
        return match if self.redirect(raw_path) is None else None

    def redirect(self, raw_path: bytes) -> bytes | None:
        """Return the normal form of an escaped path, or None if it has that form already."""
        clean = clean_path(raw_path.decode("latin-1")).encode("latin-1")
        path = decode_path(clean)
        if self._has(path + "/") and not self._has(path):
            return clean + b"/"
        return clean if clean != raw_path else None

    def _has(self, pattern: str) -> bool:
        return pattern in self._patterns or any(one.pattern == pattern for one in self._announced)


def clean_path(path: str) -> str:
    """Remove empty, "." and ".." parts from a path. Keep a final slash."""
    if not path.startswith("/"):
        path = "/" + path
    if "//" not in path and "/." not in path:
        return path
    clean = posixpath.normpath(path).replace("//", "/")
    return clean + "/" if path.endswith("/") and clean != "/" else clean


def is_printable(path: str) -> bool:
    """Whether a decoded path is printable. Invalid UTF-8 bytes count as printable."""
    if characters.is_printable(path):
        return True
    return characters.is_printable(path.encode(errors="surrogateescape").decode(errors="replace"))


def location(raw_path: bytes, query: bytes) -> str:
    """Return an escaped path and its query as the value of a Location header."""
    target = quote(raw_path, safe=_SAFE_IN_PATH)
    return f"{target}?{query.decode('latin-1')}" if query else target


def redirection(
    method: str, headers: Mapping[str, str], raw_path: bytes, target: str
) -> ApiResponse:
    """Return the response that sends a request for `raw_path` to `target`, a path of this agent."""
    target = reference(headers, raw_path, target)
    response = ApiResponse(301, headers=[("Location", target)])
    if method in ("GET", "HEAD"):
        response.content_type = HTML_TYPE
    if method == "GET":
        response.body = f'<a href="{escape(target)}">Moved Permanently</a>.\n\n'.encode()
    return response

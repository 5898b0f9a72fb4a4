"""The HTTP/1.1 client of health checks and watch handlers.

Each request has a new connection: a target that accepts no connections any more must not look
healthy. Proxies in the environment are ignored, and so is `Set-Cookie`. Only the end of a body
stays in memory. httptools parses the body: general clients need several times the CPU time.
"""

import asyncio
import re
import socket
import ssl
import zlib
from base64 import b64encode
from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from typing import override
from urllib.parse import quote, unquote_to_bytes, urljoin, urlsplit

import httptools
import msgspec

from registry.agent.outbound.check_tls import tls_error_text
from registry.agent.outbound.dialer import Dialer, os_error_text, tls_name
from registry.agent.outbound.output import OutputTail
from registry.agent.outbound.overload import raise_if_exhausted
from registry.agent.outbound.response_head import ResponseHead
from registry.redaction import INVALID_URL

REDIRECTS_MAX = 10
#: Limit for consecutive bytes of trailers or chunk extensions.
TRAILER_BYTES_MAX = 100 * 1024
#: The socket is paused when this many received bytes have not been processed.
UNREAD_BYTES_MAX = 64 * 1024
#: A compressed body is expanded in pieces of this size, one in each turn of the event loop.
PIECE_BYTES = 256 * 1024

#: A method, or the name of a header (RFC 9110, section 5.6.2).
TOKEN = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_HEADER_VALUE = re.compile(r"[^\x00\x0a-\x0d\ud800-\udfff]*")
_HOST = re.compile(r"[\w.~%:!$&'()*+,;=-]+")
#: The characters of a path or query that are sent as they are, besides letters and digits.
_UNESCAPED = "!$%&'()*+,/:;=?@[\\]^|"

_GZIP_BITS = zlib.MAX_WBITS | 16
_PORTS = {"http": 80, "https": 443}
_REDIRECTS = frozenset({301, 302, 303, 307, 308})
#: These headers are computed from the body. If the caller passes them, they are ignored.
_FRAMING = frozenset({"content-length", "transfer-encoding"})
#: OpenSSL's reasons if the server speaks plain HTTP.
_PLAIN_HTTP = frozenset({"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "RECORD_LAYER_FAILURE"})
_INVALID_HEADER = "net/http: invalid header field: look for a line end or a special character"

Headers = list[tuple[str, str]]


class RequestFailed(Exception):
    """A failed request. The message has Consul's wording, and contains no credentials."""


class ConnectionFailed(RequestFailed):
    """The connection could not be opened, or broke."""


class Url(msgspec.Struct, frozen=True):
    """The parts of a URL, in ASCII."""

    scheme: str
    host: str
    port: int
    target: str  # the path and the query

    @property
    def address(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def authority(self) -> str:
        return self.address.removesuffix(f":{_PORTS[self.scheme]}")


@dataclass(frozen=True)
class Request:
    """A valid request, from `make_request`. It can be sent many times."""

    method: str
    url: Url
    headers: Headers  # from a user's definition: only for the server that the user has named
    body: bytes
    defaults: Headers  # our own headers, for any server; `headers` override them

    @cached_property
    def encoded(self) -> bytes:
        given = {name.lower() for name, _ in self.headers}
        headers = self.headers + _without(self.defaults, given)
        if "host" not in given:
            headers = [("Host", self.url.authority), *headers]
        if self.body or self.method.upper() in ("POST", "PUT", "PATCH"):
            headers = [*headers, ("Content-Length", str(len(self.body)))]
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers)
        return f"{self.method} {self.url.target} HTTP/1.1\r\n{lines}\r\n".encode() + self.body


class Response(msgspec.Struct):
    """The response, as far as it has arrived. `code` is 0 until the headers are complete."""

    body: OutputTail
    code: int = 0
    phrase: str = ""
    #: Whether a connection was opened, so that a server may have received the request.
    was_requested: bool = False
    #: The server, as `scheme://host:port`, at which a redirect has dropped the user's headers.
    headers_withheld_from: str = ""


def make_request(
    method: str,
    url: str,
    headers: Headers,
    body: bytes,
    *,
    defaults: Sequence[tuple[str, str]] = (),
) -> Request:
    """Return a request; a user in the URL becomes basic authentication. Raises `RequestFailed`."""
    parsed = _parse_url(url)
    given = urlsplit(url)
    headers = [(name, value.strip(" \t")) for name, value in _without(headers, _FRAMING)]
    headers = [(name, value) for name, value in headers if value or name.lower() != "host"]
    if not TOKEN.fullmatch(method):
        raise RequestFailed("net/http: invalid method")
    if not all(TOKEN.fullmatch(name) and _HEADER_VALUE.fullmatch(value) for name, value in headers):
        raise RequestFailed(_INVALID_HEADER)
    if (given.username or given.password) and headers == _without(headers, {"authorization"}):
        user = b64encode(unquote_to_bytes(f"{given.username}:{given.password or ''}")).decode()
        headers = [*headers, ("Authorization", f"Basic {user}")]
    return Request(method, parsed, headers, body, list(defaults))


async def send(
    dialer: Dialer,
    request: Request,
    response: Response,
    *,
    verify: bool,
    server_name: str = "",
    follow: bool = True,
    needs_body: bool = False,
    is_check: bool = False,
    socket_path: str = "",
) -> None:
    """Send a request and fill in `response`, even if reading the response's body fails.

    Raises `RequestFailed`, or `Overloaded` like `Dialer`. The caller sets the time limit.
    With `needs_body`, a redirect that would drop the request's body is a failure.
    With `is_check`, TLS, redirects and early responses are treated as in Consul's checks.
    With `socket_path`, the request goes to that Unix socket instead of the URL's host.
    """
    for _ in range(REDIRECTS_MAX + 1):
        url = request.url
        tls = None
        try:
            if url.scheme == "https":
                tls = await dialer.tls_context(
                    verify=verify, protocol="http/1.1", is_check=is_check
                )
            factory = partial(_Exchange, request, follow)
            if socket_path:
                loop = asyncio.get_running_loop()
                transport, exchange = await loop.create_unix_connection(factory, socket_path)
            else:
                transport, exchange = await dialer.connect(factory, url.host, url.port)
        except (OSError, ValueError) as error:
            place = f"unix {socket_path}" if socket_path else f"tcp {url.address}"
            raise _failure(error, url, f"dial {place}: connect") from error
        try:
            if tls or not (is_check and transport.is_closing()):
                await exchange.send(tls, tls_name(server_name or url.host))
            response.was_requested = True
            await exchange.read_into(response.body)
        except (OSError, ValueError, zlib.error) as error:
            raise _failure(error, url, socket_path or url.address) from error
        finally:
            transport.abort()
            if exchange.location is None:
                response.code = exchange.code
                response.phrase = exchange.head.phrase.decode("utf-8", "replace")
        if exchange.location is None:
            return
        had_headers = bool(request.headers)
        request = _redirected(request, exchange.code, exchange.location, is_check)
        if needs_body and not request.body:
            raise RequestFailed(
                f"HTTP status {exchange.code} redirects to a GET without the data: "
                "write the final URL into the definition"
            )
        if had_headers and not request.headers:
            response.headers_withheld_from = f"{request.url.scheme}://{request.url.authority}"
    raise RequestFailed(f"stopped after {REDIRECTS_MAX} redirects")


def _parse_url(text: str, base: Url | None = None) -> Url:
    """Return the parts of a URL, which may be relative to `base`. Raises `RequestFailed`."""
    try:
        if base is not None:
            text = urljoin(f"{base.scheme}://{base.authority}{base.target}", text)
        parts = urlsplit(text)
        host = parts.hostname or (base.host if base else "localhost" if parts.port else "")
        host = host.replace("%25", "%", 1)  # the zone of an IPv6 address
        host = host if host.isascii() else host.encode("idna").decode()
        if parts.scheme not in _PORTS or not _HOST.fullmatch(host):
            raise RequestFailed(INVALID_URL)
        path = parts.path or "/"
        if (
            base and "/." in path
        ):  # as in Consul, only a redirect resolves the segments "." and ".."
            path = urlsplit(urljoin("http://h", f"/.{path}")).path
        target = quote(path, _UNESCAPED, errors="surrogateescape")
        if "?" in text.partition("#")[0]:
            target += "?" + quote(parts.query, _UNESCAPED + "`{}", errors="surrogateescape")
        port = _PORTS[parts.scheme] if parts.port is None else parts.port
    except ValueError:
        raise RequestFailed(INVALID_URL) from None  # the error may quote a password
    return Url(parts.scheme, host, port, target)


def _redirected(request: Request, code: int, location: bytes, is_check: bool) -> Request:
    """Return the request that follows a redirect.

    Another scheme, host or port is another server, except in an upgrade to HTTPS on the same host's
    default ports. Another server gets none of the user's headers. Raises `RequestFailed` if it
    would get the body, because a request without its body would mean something else.
    """
    old = request.url
    method = request.method
    body = request.body
    new = _parse_url(location.decode("utf-8", "surrogateescape"), old)
    # After 301, Consul turns any method into GET. A handler's PUT stays, or it would lose its data.
    becomes_get = code in (302, 303) or (code == 301 and (is_check or method == "POST"))
    if becomes_get and method not in ("GET", "HEAD"):
        method = "GET"
        body = b""
    is_upgrade = (old.scheme, old.port, new.scheme, new.port) == ("http", 80, "https", 443)
    if (new.scheme, new.address) == (old.scheme, old.address):
        headers = request.headers
    elif is_upgrade and new.host == old.host:
        headers = _without(request.headers, {"host"})
    elif body:
        raise RequestFailed(
            f"redirected to {new.scheme}://{new.authority}, but the body is not sent to another "
            "server: if you trust that server, write its URL into the definition"
        )
    else:
        headers = []
    return Request(method, new, headers, body, request.defaults)


def _without(headers: Headers, names: Container[str]) -> Headers:
    return [(name, value) for name, value in headers if name.lower() not in names]


def _failure(error: Exception, url: Url, place: str) -> ConnectionFailed:
    raise_if_exhausted(error)
    if isinstance(error, ssl.SSLError):
        if error.reason in _PLAIN_HTTP:
            return ConnectionFailed("http: server gave HTTP response to HTTPS client")
        return ConnectionFailed(tls_error_text(error))
    if isinstance(error, socket.gaierror | UnicodeError):
        return ConnectionFailed(f"dial tcp: lookup {url.host}: no such host")
    if isinstance(error, OSError) and error.errno:
        return ConnectionFailed(f"{place}: {os_error_text(error)}")
    return ConnectionFailed(str(error) or "EOF")


class _Exchange(asyncio.Protocol):
    """Sends one request and parses its response. httptools calls the methods `on_…`."""

    _transport: asyncio.Transport
    _encrypted: asyncio.Transport | None = None

    def __init__(self, request: Request, follow: bool) -> None:
        self.code = 0
        self.head = ResponseHead()
        #: The target of a redirect that we will follow. The redirect's body is not read.
        self.location: bytes | None = None
        self._request = request
        self._follow = follow
        self._trailer_bytes = self._unread_bytes = 0
        self._unread: list[bytes] = []
        self._is_complete = False
        self._error: Exception | None = None
        self._has_news = asyncio.Event()
        self._parser = httptools.HttpResponseParser(self)
        # Small health endpoints often break HTTP's rules. Lenient parsing is safe here, because the
        # strict rules protect reused connections, and we reuse none.
        self._parser.set_dangerous_leniencies(
            lenient_headers=True,
            lenient_chunked_length=True,
            lenient_optional_cr_before_lf=True,
            lenient_spaces_after_chunk_size=True,
        )

    async def send(self, tls: ssl.SSLContext | None, server_name: str) -> None:
        """Send the request. Raises `RequestFailed`, `OSError`, or `ValueError` for a bad name."""
        if self._transport.is_closing():
            raise self._error or ConnectionFailed("EOF")
        if tls is None:
            return self._transport.write(self._request.encoded)
        # Start TLS on the open connection, so that we can pause the plain transport underneath. A
        # paused TLS transport of uvloop loses the end of the response if the server closes the
        # connection meanwhile.
        self._encrypted = await asyncio.get_running_loop().start_tls(
            self._transport, self, tls, server_hostname=server_name
        )
        if self._encrypted is None:  # the server has closed the connection after the handshake
            raise self._error or ConnectionFailed("EOF")
        self._encrypted.write(self._request.encoded)

    async def read_into(self, body: OutputTail) -> None:
        """Read the response. Raises `RequestFailed`, `OSError` or `zlib.error`."""
        inflater = None
        while True:
            await self._has_news.wait()
            self._has_news.clear()
            data = b"".join(self._unread)
            is_complete = self._is_complete
            error = self._error
            self._unread = []
            self._unread_bytes = 0
            if data and (window_bits := _window_bits(self.head.headers, data)):
                inflater = inflater or _Inflater(window_bits)
                for piece in inflater.expand(data):
                    body.write(piece)
                    await asyncio.sleep(0)
            else:
                body.write(data)
            if is_complete:
                return
            if error is not None:
                raise error
            if not self._has_news.is_set():
                self._transport.resume_reading()

    @override
    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self._transport = transport

    @override
    def data_received(self, data: bytes) -> None:
        if self._is_complete or self._error is not None:
            return
        self._unread_bytes += len(data)
        try:
            self._parse(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            self._error = RequestFailed(f"malformed HTTP response: {error}")
        except ValueError as error:
            self._error = RequestFailed(str(error))
        if self._unread_bytes > UNREAD_BYTES_MAX:
            self._transport.pause_reading()
        self._has_news.set()

    def _parse(self, data: bytes) -> None:
        if not self.code:
            data = self.head.feed(data)
            if not self.head.is_complete:
                return
            # httptools rejects heads that Consul accepts, so it gets only what the body needs.
            self._parser.feed_data(b"HTTP/1.1 200 OK\r\n%b\r\n" % self.head.framing())
        self._trailer_bytes += len(data)
        self._parser.feed_data(data)
        if self._trailer_bytes > TRAILER_BYTES_MAX:
            raise ValueError(f"server response headers exceeded {TRAILER_BYTES_MAX} bytes")

    @override
    def connection_lost(self, error: Exception | None) -> None:
        if self._error is None and not self._is_complete:
            self._is_complete = bool(self.code) and not self.head.framing() and error is None
            self._error = error or ConnectionFailed("EOF")
        self._has_news.set()
        del self._parser  # break the reference cycle between the parser and this object

    def on_headers_complete(self) -> None:
        if self.code:  # whatever follows the response is ignored
            return
        code = self.code = self.head.code
        if self._follow and code in _REDIRECTS:
            self.location = self.head.headers.get(b"location") or None
        has_no_body = self._request.method == "HEAD" or code in (101, 204, 304)
        self._is_complete = has_no_body or self.location is not None

    def on_body(self, data: bytes) -> None:
        self._trailer_bytes = 0
        if not self._is_complete:
            self._unread.append(data)

    def on_message_complete(self) -> None:
        self._is_complete = bool(self.code)


def _window_bits(headers: dict[bytes, bytes], start: bytes) -> int:
    """Return zlib's `wbits` for a body that begins with `start`, or 0 if it is not compressed."""
    encoding = headers.get(b"content-encoding", b"").lower()
    if encoding == b"deflate":  # some servers omit zlib's header
        return zlib.MAX_WBITS if start[0] & 0x8F == 8 else -zlib.MAX_WBITS
    return _GZIP_BITS if encoding == b"gzip" else 0


class _Inflater:
    """Decompresses a body. A gzip body may be several concatenated streams (RFC 1952, 2.2)."""

    def __init__(self, window_bits: int) -> None:
        self._window_bits = window_bits
        self._stream = zlib.decompressobj(window_bits)

    def expand(self, data: bytes) -> Iterator[bytes]:
        """Yield the next part of the body in pieces. Raises `zlib.error`."""
        while True:
            if self._stream.eof:
                if not data or self._window_bits != _GZIP_BITS:
                    return  # ignore data after the end, which zlib would buffer without limit
                self._stream = zlib.decompressobj(_GZIP_BITS)
            stream = self._stream
            piece = stream.decompress(data, PIECE_BYTES)
            if not piece and not stream.eof:
                return
            yield piece
            data = stream.unused_data if stream.eof else stream.unconsumed_tail

"""The rules for the head of a request that uvicorn lacks, and the response to a rejected head."""

import re
from contextlib import suppress
from typing import Final

import httptools

from registry.http.api import Head, HeaderName, HttpError
from registry.http.dispatch.host_header import host_of
from registry.http.responses.encoder import STATUS_LINES
from registry.values.sizes import limits

Headers = list[tuple[bytes, bytes]]

#: Every response has this header. Without it, a page of any site could include a response as a
#: script, and so learn its values: TOML and `.env` files are often valid JavaScript.
#: Source: https://fetch.spec.whatwg.org/#x-content-type-options-header
NOSNIFF: Final = HeaderName("X-Content-Type-Options"), b"nosniff"


def closing_response(status: int, head: Head, body: bytes) -> bytes:
    """Return the bytes of a response that bypasses uvicorn, and ends its connection."""
    headers = dict.fromkeys((*head, NOSNIFF))
    lines = b"".join(b"\r%b %b" % (name.as_spelled, value) for name, value in headers)
    return b"%b%b\r\nConnection: close\r\n\r\n%b" % (STATUS_LINES[status], lines, body)


def last_response(status: int, text: str) -> bytes:
    """Return an error response that ends its connection."""
    body = text.encode()
    head = (
        (HeaderName("Content-Type"), b"text/plain; charset=utf-8"),
        *([(HeaderName("Retry-After"), b"1")] if status == 429 else []),
        (HeaderName("Content-Length"), b"%d" % len(body)),
    )
    return closing_response(status, head, body)


def rejection_of(error: Exception) -> tuple[int, str]:
    """Return the status and the text for an error of the parser, or of one of its callbacks."""
    cause = error.__context__ if isinstance(error, httptools.HttpParserCallbackError) else error
    if isinstance(cause, HttpError):
        return cause.status, cause.text
    if isinstance(cause, httptools.HttpParserInvalidURLError):
        return 400, "400 Bad Request: invalid URL; percent-encode its special characters"
    if re.search("expected CR", str(cause), re.IGNORECASE):
        return 400, "400 Bad Request: end each line with CRLF"
    return 400, "400 Bad Request"


def validate_size(target: bytes, headers: Headers, head_bytes: int, limit: limits.Limit) -> None:
    """Raise `HttpError` if a head, or the part of it that has arrived, is too large."""
    if len(target) > limits.URL.maximum:
        raise HttpError(414, str(limits.URL.error()))
    if len(headers) > limits.HEADERS.maximum:
        raise HttpError(431, str(limits.HEADERS.error()))
    if head_bytes > limit.maximum:
        raise HttpError(431, str(limit.error()))


def normalize_headers(target: bytes, version: str, headers: Headers, *, is_unix: bool) -> int:
    """Set `Host` from an absolute target, and return `Content-Length`, or 0 if there is none.

    Raises `HttpError` 400 if the host is missing or invalid.
    """
    hosts = []
    length = b"0"
    for position, (name, value) in enumerate(headers):
        if name == b"host":
            hosts.append(value.rstrip(b" \t").decode("latin-1"))
        elif name == b"content-length":
            # Strip leading zeros, because `int` rejects a text with very many digits.
            length = value.strip().lstrip(b"0") or b"0"
            headers[position] = name, length
    try:
        host = host_of(target, version, hosts, is_unix=is_unix)
    except ValueError as error:
        raise HttpError(400, f"400 Bad Request: {error}") from error
    if host and not target.startswith(b"/"):
        headers[:] = [each for each in headers if each[0] != b"host"]
        headers.append((b"host", host.encode("latin-1")))
    return int(length)


def split_target(target: bytes) -> tuple[bytes, bytes]:
    """Split a request target, which may be a full URL (RFC 9112, 3.2.2), into path and query.

    Clients send no fragment, so "#" is part of a name. uvicorn would cut the target there, and
    `DELETE /v1/kv/a#b?cas=3` would delete `a`.
    """
    if not target.startswith(b"/"):
        with suppress(httptools.HttpParserInvalidURLError):
            url = httptools.parse_url(target.replace(b"#", b"%23"))
            return url.path or b"/", url.query or b""
    path, _, query = target.partition(b"?")
    return path, query


def without_upgrade(parser: httptools.HttpRequestParser, target: bytes, headers: Headers) -> bytes:
    """Return the head that `parser` has just read, without its `Upgrade` header."""
    lines = [b"%s %s HTTP/%s" % (parser.get_method(), target, parser.get_http_version().encode())]
    lines += [b": ".join(header) for header in headers if header[0] != b"upgrade"]
    return b"\r\n".join(lines) + b"\r\n\r\n"

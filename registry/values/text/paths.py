"""Builds the URL paths of API requests. Always use `key_path` to put a name into a path."""

from urllib.parse import quote

_DOTS = (".", "..")


def key_path(endpoint: str, *names: str | bytes) -> str:
    """Return the path of an endpoint, followed by escaped names: `key_path("/v1/kv", key)`.

    HTTP libraries, browsers and proxies remove empty segments, `.` and `..`, even as `%2E%2E`. So
    the slashes around such a segment are escaped; the agent decodes a path before it reads it.
    Surrogates in a name stand for bytes that are not UTF-8.
    """
    path = quote(endpoint.removesuffix("/"))
    for name in names:
        raw = name if isinstance(name, bytes) else name.encode("utf-8", "surrogateescape")
        escaped = quote(raw, safe="/")
        *folders, last = escaped.split("/")
        if last in _DOTS or any(each in ("", *_DOTS) for each in folders):
            escaped = escaped.replace("/", "%2F")
        path += ("%2F" if escaped in _DOTS else "/") + escaped
    return path

"""Builds links to the agent's own paths that also work behind a reverse proxy.

A proxy may serve the agent under a path prefix, which it removes from each request. The agent needs
no setting for this: its links are relative, or use the proxy's `X-Forwarded-Prefix`.
"""

import re
from collections.abc import Mapping

#: A valid `X-Forwarded-Prefix`. Any client can send the header, so it must not be able to name
#: another host or break out of an HTML attribute.
_PREFIX = re.compile(r"(?:/[\w~%@:+=-][\w.~%@:+=-]*+)++", re.ASCII)

_PROXY_HEADERS = (
    *("forwarded", "via", "x-real-ip"),
    *(f"x-forwarded-{name}" for name in ("for", "host", "prefix", "proto")),
)


def named_prefix(headers: Mapping[str, str], target: str) -> str:
    """Return `X-Forwarded-Prefix`, or "" if it is invalid or `target` already starts with it."""
    prefix = headers.get("x-forwarded-prefix", "").rstrip("/")
    return prefix if _PREFIX.fullmatch(prefix) and not target.startswith(f"{prefix}/") else ""


def reference(headers: Mapping[str, str], raw_path: bytes, target: str) -> str:
    """Return a link from the request at `raw_path` to `target` that works behind a proxy."""
    if prefix := named_prefix(headers, target):
        return prefix + target
    # Like Consul, give API clients an absolute path, unless a header reveals a proxy.
    if target.startswith("/v1/") and not any(name in headers for name in _PROXY_HEADERS):
        return target
    # Always link through the root, as in `../../ui/`, because clients disagree on whether an empty
    # path segment is a level.
    return way_up(raw_path.count(b"/") - 1) + target[1:]


def way_up(levels: int) -> str:
    """Return the relative reference to the directory this many levels above the current one."""
    return "../" * levels or "./"

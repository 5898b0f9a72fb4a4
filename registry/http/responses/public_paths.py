"""References to the agent's own paths that also hold behind a reverse proxy.

A proxy may serve the agent under a prefix, which it removes from each request. The agent needs no
setting for that: it writes relative references, or uses the prefix that the proxy names.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

#: Any client can send the header, so it must not name another host or break out of an attribute.
_PREFIX = re.compile(r"(?:/[\w~%@:+=-][\w.~%@:+=-]*+)++", re.ASCII)

_PROXY_HEADERS = (
    *("forwarded", "via", "x-real-ip"),
    *(f"x-forwarded-{name}" for name in ("for", "host", "prefix", "proto")),
)


def named_prefix(headers: Mapping[str, str], target: str) -> str:
    """Return the `X-Forwarded-Prefix` that the path `target` lacks, or ""."""
    prefix = headers.get("x-forwarded-prefix", "").rstrip("/")
    return prefix if _PREFIX.fullmatch(prefix) and not target.startswith(f"{prefix}/") else ""


def reference(headers: Mapping[str, str], raw_path: bytes, target: str) -> str:
    """Return how the response to a request for `raw_path` refers to the path `target`."""
    if prefix := named_prefix(headers, target):
        return prefix + target
    # Clients of the API get Consul's absolute paths, unless a proxy shows itself.
    if target.startswith("/v1/") and not any(name in headers for name in _PROXY_HEADERS):
        return target
    # Always by way of the root: clients disagree on whether an empty segment is a level.
    return way_up(raw_path.count(b"/") - 1) + target[1:]


def way_up(levels: int) -> str:
    """Return the relative reference to the directory this many levels above the current one."""
    return "../" * levels or "./"

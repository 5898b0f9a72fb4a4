"""Protects the listeners on loopback addresses from malicious web pages.

A listener on such an address trusts all programs on its machine. One of them is the browser, which
runs the pages of other people. Such a page can reach the agent in two ways:

- It sends a request to `127.0.0.1`. The browser then adds the page's own address as `Origin`.
- Its owner makes a name like `evil.example` resolve to `127.0.0.1` (DNS rebinding). The browser
  then treats page and agent as one site, so the page can read responses, too. The browser sends
  that name as `Host`.

So the agent checks both headers. An attacker cannot rebind an IP address, a name that cannot exist
in public DNS, or a name that `/etc/hosts` of this machine defines. (A malicious resolver in the
local network could return any name; the agent does not defend against that.) All other names must
be in `http_config.allowed_hosts`. Requests over unix sockets are not checked, nor are requests to
listeners that also serve other machines.

A program may read with any `Host`, because reverse proxies pass on the names that their clients
use. A browser may not.

Every agent, also one in a network, rejects the form posts of web pages. They are the only writes
that a browser sends to another site without asking that site first.
"""

import asyncio
import ipaddress
import socket
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import urlsplit

from registry.config.values import AgentConfig
from registry.http.api import HttpError

SETTING = "http_config.allowed_hosts"

HOSTS_FILE = Path("/etc/hosts")

#: Methods without side effects.
READING = frozenset({"GET", "HEAD", "OPTIONS"})

#: Top-level domains that public DNS does not have. Containers reach their host as
#: `host.docker.internal`; systemd resolves `localhost.localdomain` without a line in `/etc/hosts`.
#: Sources: RFC 6761, section 6.3; ICANN board resolution 2024.07.29.06; nss-myhostname(8).
_PRIVATE_DOMAINS = ("localhost", "internal", "localdomain")

#: A browser adds at least one of these to every request, and a page cannot remove
#: `Accept-Language`. Source: https://fetch.spec.whatwg.org/#concept-fetch
_BROWSER_HEADERS = ("accept-language", "origin", "sec-fetch-mode")

#: The types of body that a page may post to any site.
#: Source: https://fetch.spec.whatwg.org/#cors-safelisted-request-header
_FORM_TYPES = ("", "application/x-www-form-urlencoded", "multipart/form-data", "text/plain")

FORM_POST = (
    "A web page is not allowed to post a form to this API; send Content-Type: application/json"
)

#: Most accepted `Host` values that are cached. Clients use only a few.
_KNOWN_MAX = 100

#: Error messages quote at most this much of a host name. It is the maximum length of a DNS name
#: (RFC 1035, section 2.3.4).
_SHOWN_MAX = 253


class AllowedHosts:
    """Checks the `Host` and `Origin` headers of requests to one agent."""

    def __init__(self, config: AgentConfig) -> None:
        allowed = [host.lower().rstrip(".") for host in config.http_config.allowed_hosts]
        self._is_on = "*" not in allowed
        self._names = frozenset([*allowed, socket.gethostname().lower()])
        domains = (*_PRIVATE_DOMAINS, config.domain, config.alt_domain)
        self._endings = (
            *(f".{domain.strip('.').lower()}" for domain in domains if domain.strip(".")),
            *(host for host in allowed if host.startswith(".")),
        )
        self._shared_with = _shared_with(config)
        #: Accepted values of `Host`. A request with one of them and no `Origin` is always valid.
        self._known: set[str] = {""}  # HTTP/1.0 allows a missing Host; browsers always send one

    def is_known(self, headers: Mapping[str, str], is_on_loopback: bool) -> bool:
        """A fast test of whether these headers are acceptable. If false, call `validate`.

        `is_on_loopback` says whether the request's listener has a loopback address.
        """
        if not (is_on_loopback and self._is_on):
            return True
        return headers.get("host") in self._known and "origin" not in headers

    async def validate(self, method: str, headers: Mapping[str, str]) -> None:
        """Raise `HttpError` 403 if a malicious web page may have sent the request."""
        host = headers.get("host", "")
        writes = method not in READING
        if host not in self._known and not await self._is_ours(host):
            if writes or _is_browser(headers):
                raise _unknown_host_error("Host", host, _name(host))
            return
        if writes and (origin := headers.get("origin")) and not self._may_write(origin, host):
            raise _unknown_host_error("Origin", origin, _name(origin.partition("://")[2]))

    def validate_post(self, headers: Mapping[str, str]) -> None:
        """Raise `HttpError` 403 if a POST comes from an HTML form, or from a script on another site
        that uses a form's content type.

        curl uses the same content types, but is allowed because it sends no `Origin` or `Referer`.
        """
        page = (headers.get("origin") or headers.get("referer", "")).lower()
        media = headers.get("content-type", "").partition(";")[0].strip().lower()
        if not page or media not in _FORM_TYPES:
            return
        is_trusted = (
            page.partition("://")[2].partition("/")[0] == headers.get("host", "?").lower()
            or headers.get("sec-fetch-site") == "same-origin"
            or not self._shared_with.isdisjoint(("*", page))
        )
        is_form = (
            "upgrade-insecure-requests" in headers or headers.get("sec-fetch-mode") == "navigate"
        )
        if is_form or not is_trusted:
            raise HttpError(403, FORM_POST)

    async def _is_ours(self, host: str) -> bool:
        name = _name(host)
        ours = (
            "." not in name  # a name without a dot cannot be a public domain
            or _address(name) is not None
            or name in self._names
            or name.endswith(self._endings)
            or name in await asyncio.to_thread(_names_in_hosts_file)
        )
        if ours and len(self._known) < _KNOWN_MAX and len(host) <= _SHOWN_MAX:
            self._known.add(host)
        return ours

    def _may_write(self, origin: str, host: str) -> bool:
        """Whether a web page from `origin` may write. It may if this agent or this machine serves
        the page, or if the configuration allows the origin.
        """
        if "*" in self._shared_with or origin.lower() in self._shared_with:
            return True
        try:
            name = urlsplit(origin).hostname or ""
        except ValueError:
            return False
        if not name:
            return False  # "null": a page without an origin
        address = _address(name)
        return (
            name in (_name(host), "localhost")
            or name in self._names
            or name.endswith((".localhost", *self._endings))
            or (address is not None and address.is_loopback)
        )


def _is_browser(headers: Mapping[str, str]) -> bool:
    """Whether a browser sent the request. Headless Chrome is recognized by its `User-Agent`."""
    is_chrome = "Chrome/" in headers.get("user-agent", "")
    return is_chrome or any(name in headers for name in _BROWSER_HEADERS)


def _shared_with(config: AgentConfig) -> frozenset[str]:
    """Return the origins in the configured `Access-Control-Allow-Origin` header."""
    headers = config.http_config.response_headers.items()
    return frozenset(
        value.strip().lower().rstrip("/")
        for name, value in headers
        if name.lower() == "access-control-allow-origin"
    )


def _name(host: str) -> str:
    """Return the name or address without the port, from `name:port` or `[address]:port`."""
    if host.startswith("["):
        return host[1:].partition("]")[0]
    name, _, port = host.rpartition(":")
    return (name if name and ":" not in name and port.isdigit() else host).lower().rstrip(".")


def _address(name: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(name)
    except ValueError:
        return None


def _names_in_hosts_file() -> frozenset[str]:
    """Return the names in `/etc/hosts`. They are not cached, so that a new name works at once."""
    try:
        text = HOSTS_FILE.read_text("utf-8", "replace")
    except OSError:
        return frozenset()
    lines = (line.partition("#")[0].split() for line in text.splitlines())
    return frozenset(name.lower().rstrip(".") for line in lines for name in line[1:])


def _unknown_host_error(header: str, value: str, name: str) -> HttpError:
    trusted = f"the name {name[:_SHOWN_MAX]!r}" if name else "the name"
    return HttpError(
        403,
        f"{header} {value[:_SHOWN_MAX]!r} is not known to this agent, so another website may have "
        f"sent the request. If you trust {trusted}, add it to {SETTING}.",
    )

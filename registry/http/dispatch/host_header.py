"""The rules for the `Host` header of a request. Source: RFC 9112, sections 3.2 and 3.2.2."""

import ipaddress
import re
from functools import lru_cache

#: `uri-host [ ":" port ]` (RFC 3986, section 3.2.2). An IPv6 address may have a zone.
_HOST = re.compile(
    r"(?:(?:[\w.~!$&'()*+,;=-]++|%[0-9A-Fa-f]{2})*+|\[([0-9A-Fa-f:.]++)(?:%[\w.~%-]++)?\])(?::\d*+)?",
    re.ASCII,
).fullmatch

#: Longest `Host` header: far more than a DNS name or the escaped path of a unix socket needs.
_CHARACTERS_MAX = 1024

_ABSOLUTE_TARGET = re.compile(rb"([A-Za-z][A-Za-z0-9+.-]*+)://([^/?#]*+)").match


def host_of(target: bytes, version: str, hosts: list[str], *, is_unix: bool = False) -> str | None:
    """Return the host that a request is for, or None if HTTP/1.0 names none.

    `hosts` has the values of the `Host` headers. If `target` is a full URL, its host overrides
    them. Raises `ValueError` with the text for a 400 response.
    """
    if len(hosts) > 1:
        raise ValueError("too many Host headers")
    if not hosts and version == "1.1":
        raise ValueError("missing required Host header")
    host = hosts[0] if hosts else None
    # On a unix socket, some clients send the socket's path as the host.
    if host and not (_is_valid(host) or (is_unix and "/" in host)):
        raise ValueError("malformed Host header")
    if target[:1] != b"/" and (url := _ABSOLUTE_TARGET(target)):
        host = url[2].decode("latin-1")
        if url[1].lower() not in (b"http", b"https") or host[:1] in ":" or not _is_valid(host):
            raise ValueError("the target must be a path, or an http URL with a host and no user")
    return host


def _is_valid(host: str) -> bool:
    return len(host) <= _CHARACTERS_MAX and _is_well_formed(host)


@lru_cache(maxsize=32)  # the same few host names come again and again
def _is_well_formed(host: str) -> bool:
    if not (found := _HOST(host)):
        return False
    try:
        return found[1] is None or bool(ipaddress.IPv6Address(found[1]))
    except ValueError:
        return False

"""The DNS names in certificates of agents."""

import re
from collections.abc import Collection

_LABEL = r"[A-Za-z0-9_-]{1,63}"
_NAME_LENGTH_MAX = 253


def server_name(datacenter: str, domain: str) -> str:
    """Return the name that only the certificates of a datacenter's servers have."""
    return f"server.{datacenter}.{domain.strip('.')}".lower()


def covers(names: Collection[str], host: str) -> bool:
    """Return whether a certificate with these names is for `host`; all are in lower case.

    A wildcard stands for the whole first label, and for nothing else (RFC 9525, section 6.3).
    """
    return host in names or f"*.{host.partition('.')[2]}" in names


def dns_name_error(name: str) -> str | None:
    """Return why a certificate cannot have this name, or None. It may begin with a wildcard."""
    if len(name) <= _NAME_LENGTH_MAX and re.fullmatch(rf"(\*\.)?{_LABEL}(\.{_LABEL})*", name):
        return None
    return f"{name[:_NAME_LENGTH_MAX]!r} is not a DNS name"


def client_name_error(name: str, domain: str) -> str | None:
    """Return why servers do not issue a certificate with this name to a client agent, or None."""
    if error := dns_name_error(name):
        return error
    if re.fullmatch(rf"(.*\.)?(server|\*)\.[^.]+\.{re.escape(domain.strip('.'))}", name, re.I):
        return f"{name!r} is reserved for servers"
    return None
